//! The deb and the rpm do the same on installation, upgrade and removal. dpkg and rpm install them into a root of
//! busybox, in which `systemctl` and `isopod` only log their arguments.

use super::{shell, write_stand_ins};
use anyhow::Result;

/// Packs a release candidate and then its release, which must count as an upgrade.
const PACK: &str = r#"
for version in 1.0.0-rc.1 1.0.0; do
    printf '#!/bin/sh\n[ "$1" != version ] || exec echo isopod %s\nexec "%s" "$@"\n' $version "$HOST_ISOPOD" > host
    chmod 755 host
    HOST_ISOPOD=$PWD/host "$SOURCE/scripts/$format" "$(dpkg --print-architecture)" $version > /dev/null
done
"#;

const LIFE_CYCLE: &str = r#"
export PATH=/sbin:/bin:/usr/sbin:/usr/bin
root=$PWD/root
mkdir -p root/bin root/sbin root/etc root/run/systemd/system root/var/lib/dpkg root/var/tmp
touch root/var/lib/dpkg/status
cp /bin/busybox root/bin/sh
for program in systemctl isopod; do
    printf '#!/bin/sh\necho %s "$@" >> /log\n' $program > root/sbin/$program
    chmod 755 root/sbin/$program
done
if [ $format = deb ]; then
    manager() { dpkg --root="$root" --log=/dev/null --refuse-downgrade "$@" >&2; }
    install=--install remove=--remove
else
    manager() { rpm --root="$root" --dbpath=/var/lib/rpm --nodeps "$@" >&2; }
    install=--upgrade remove=--erase
fi
step() {
    echo "== $1"
    shift
    : > root/log
    manager "$@"
    # The order of the old version's last script and the new version's differs.
    if [ "$1" = $remove ]; then cat root/log; else sort root/log; fi
}
step install $install 1.0.0-rc.1/*
mkdir root/var/lib/isopod
echo "node-name: kitchen" > root/etc/isopod.yaml
step upgrade $install 1.0.0/*
cat root/etc/isopod.yaml
step remove $remove isopod
cat root/etc/isopod.yaml*
find root -name '*isopod*' ! -path 'root/var/lib/dpkg/*' ! -path 'root/etc/*' ! -path root/sbin/isopod
"#;

const EXPECTED: &str = "\
== install
systemctl daemon-reload
== upgrade
systemctl daemon-reload
systemctl daemon-reload
systemctl try-restart isopod.service isopod-agent.service isopod-runtime.service
node-name: kitchen
== remove
systemctl disable --now isopod.service isopod-agent.service isopod-clusters.service isopod-runtime.service
isopod down
systemctl daemon-reload
node-name: kitchen
root/var/lib/isopod
";

#[test]
fn the_rpm_behaves_as_the_deb() -> Result<()> {
    for format in ["deb", "rpm"] {
        let directory = tempfile::tempdir()?;
        write_stand_ins(directory.path(), "[]")?;
        let log = shell(directory.path(), &format!("format={format}{PACK}{LIFE_CYCLE}"))?;
        assert_eq!(log, EXPECTED, "{format}");
    }
    Ok(())
}

#[test]
fn a_purge_says_that_it_keeps_a_data_directory_behind_a_symlink() -> Result<()> {
    let purge = r#"mkdir -p root/bin root/var/lib root/disk/pki
cp /bin/busybox root/bin/sh && ln -s sh root/bin/readlink && cp "$SOURCE/packaging/postrm" root
ln -s /disk root/var/lib/isopod
PATH=/bin:/usr/sbin chroot root /bin/sh /postrm purge 2>&1
ls root/disk"#;
    let log = shell(tempfile::tempdir()?.path(), purge)?;
    assert_eq!(log, "/var/lib/isopod is a symlink: delete the keys and volumes in /disk yourself\npki\n");
    Ok(())
}
