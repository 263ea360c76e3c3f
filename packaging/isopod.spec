# scripts/rpm builds this from files that it has installed below _topdir.

# The same files give the same package.
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _binary_payload w6.xzdio
# The binary stays as it is in the tarball.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: isopod
Version: %{isopod_version}
Release: 1
Summary: Kubernetes in one static binary
License: Apache-2.0
AutoReqProv: no

%description
A whole cluster of one node or of many: API server, scheduler, controllers,
etcd, kubelet, container runtime, network and kube-proxy.

%install
cp -a %{_topdir}/root/. %{buildroot}

# Each scriptlet is a maintainer script of the deb. Its argument, the number of versions that remain installed, is
# translated to dpkg's. rpm has no purge, so the data directory stays.
%post
if [ "$1" = 1 ]; then set -- configure ""; else set -- configure previous; fi
%include %{_topdir}/postinst

%preun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{_topdir}/prerm

%postun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{_topdir}/postrm

%files
%config(noreplace) /etc/isopod.yaml
%config(noreplace) /etc/default/isopod-agent
/usr/bin/isopod
/usr/lib/systemd/system/isopod.service
/usr/lib/systemd/system/isopod-agent.service
/usr/lib/systemd/system/isopod-clusters.service
/usr/lib/systemd/system/isopod-runtime.service
/usr/lib/systemd/user/isopod-clusters.service
/usr/share/bash-completion/completions/isopod
/usr/share/fish/vendor_completions.d/isopod.fish
/usr/share/zsh/site-functions/_isopod
/usr/share/man/man1/*
%dir /usr/share/doc/isopod
%license /usr/share/doc/isopod/THIRD-PARTY-NOTICES
%license /usr/share/licenses/isopod
