//! A machine that is prepared for kubeadm as docs/kubeadm.md describes: a container runtime, isopod's kubelet as a
//! service, and the images.

use super::images::Images;
use super::machine::{Machine, tool};
use crate::binary;
use anyhow::Result;
use isopod_testkit::{Host, until};
use serde_json::json;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

/// kubeadm's `--pod-network-cidr`.
pub(super) const POD_CIDR: &str = "10.244.0.0/16";
/// How long anything may take that is not a kubeadm command; generous, since the machine may be busy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// A node's container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Runtime {
    /// containerd with the systemd cgroup driver, which is kubeadm's default, and CNI plugins.
    Containerd,
    /// `isopod runtime` with the built-in pod network.
    BuiltIn,
}

pub(super) struct Node {
    machine: Machine,
    runtime: Runtime,
}

impl Node {
    /// Starts a machine and its runtime. It has no images of the control plane yet.
    pub(super) fn prepare(host: &Host, name: &str, runtime: Runtime, images: &Images) -> Result<Self> {
        let node = Self { machine: Machine::boot(host, name)?, runtime };
        node.install("kubelet", binary())?;
        node.write("/etc/systemd/system/kubelet.service", include_str!("kubelet.service"))?;
        node.run("systemctl enable kubelet")?;
        match runtime {
            Runtime::Containerd => node.start_containerd()?,
            Runtime::BuiltIn => node.start_built_in_runtime()?,
        }
        for archive in &images.others {
            node.run(&match runtime {
                Runtime::Containerd => format!("ctr -n k8s.io images import '{}'", archive.display()),
                Runtime::BuiltIn => format!("isopod image import '{}'", archive.display()),
            })?;
        }
        Ok(node)
    }

    fn start_containerd(&self) -> Result<()> {
        for name in ["containerd", "containerd-shim-runc-v2", "ctr"] {
            self.install(name, &tool(&format!("containerd-2.1/usr/bin/{name}"))?)?;
        }
        self.install("runc", &tool("runc/usr/sbin/runc")?)?;
        self.write("/etc/containerd/config.toml", include_str!("containerd.toml"))?;
        let plugins = tool("cni/usr/lib/cni")?;
        self.run(&format!(
            "mkdir -p /opt/cni/bin /etc/cni/net.d; mount --bind '{}' /opt/cni/bin
             systemd-run --unit containerd -p Type=notify -p Delegate=yes -p KillMode=process containerd",
            plugins.display()
        ))?;
        Ok(())
    }

    fn start_built_in_runtime(&self) -> Result<()> {
        let unit = include_str!("../../../../../../packaging/isopod-runtime.service");
        self.write("/etc/systemd/system/isopod-runtime.service", unit)?;
        let flags = format!("ISOPOD_RUNTIME_FLAGS=--cluster-cidr={POD_CIDR}\n");
        self.write("/etc/default/isopod-runtime", &flags)?;
        let binary = binary().display();
        self.run(&format!("ln -sf '{binary}' /usr/bin/isopod; systemctl enable --now isopod-runtime"))?;
        Ok(())
    }

    /// Imports the image `localhost/NAME:latest` under the names that kubeadm has for these components of a version.
    /// `components` is a regular expression.
    pub(super) fn import(&self, archive: &Path, name: &str, version: &str, components: &str) -> Result<()> {
        let archive = archive.display();
        let names =
            format!("kubeadm config images list --kubernetes-version {version} | grep -E '{components}'");
        self.run(&match self.runtime {
            Runtime::Containerd => format!(
                "ctr -n k8s.io images import '{archive}'
                 ctr -n k8s.io images tag --force localhost/{name}:latest $({names})"
            ),
            Runtime::BuiltIn => {
                format!("for name in $({names}); do isopod image import --name $name '{archive}'; done")
            }
        })?;
        Ok(())
    }

    /// Imports isopod's image as the control plane and kube-proxy of a version.
    pub(super) fn import_isopod(&self, images: &Images, version: &str) -> Result<()> {
        // kubeadm pulls CoreDNS even if it does not deploy it.
        self.import(&images.isopod, "isopod", version, "kube-|etcd|coredns")
    }

    /// Runs `kubeadm init`, `join` or `reset` on this node's runtime.
    pub(super) fn kubeadm(&self, arguments: &str) -> Result<String> {
        let socket = match self.runtime {
            Runtime::Containerd => "",
            Runtime::BuiltIn => "--cri-socket unix:///run/isopod/runtime.sock",
        };
        self.run(&format!("kubeadm {arguments} {socket}"))
    }

    /// Does what a network add-on does for containerd: gives it a CNI configuration for the node's pod CIDR.
    pub(super) fn add_network(&self, control_plane: &Node) -> Result<()> {
        if self.runtime == Runtime::BuiltIn {
            return Ok(());
        }
        let get = format!("kubectl get node {} -o jsonpath={{.spec.podCIDR}} | grep /", self.name);
        let cidr = control_plane.wait_for(&get)?;
        let list = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [{
            "type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": cidr.trim()},
        }]});
        self.write("/etc/cni/pods", &list.to_string())?;
        // containerd does not notice a file that is moved there.
        self.run("cp /etc/cni/pods /etc/cni/net.d/pods.conflist")?;
        control_plane.wait_for(&format!("kubectl wait --for=condition=Ready node/{}", self.name)).map(drop)
    }

    /// Repeats a shell command until it succeeds, and returns its output.
    pub(super) fn wait_for(&self, line: &str) -> Result<String> {
        // kubectl takes a good part of a core without the pause.
        until("a command succeeds", TIMEOUT, || self.run(&format!("{{ {line}; }} || ! sleep 0.5")))
    }
}

impl Deref for Node {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}
