//! Finds what is left of a cluster that ran on this machine.
//!
//! Stopping a kubelet or k3s stops no container. A database that is still written would be copied in an inconsistent
//! state, its pod would run twice, and the old bridge would take the traffic of the new pods.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::Path;

/// Interfaces of the pod networks and of the kube-proxy that isopod replaces.
const INTERFACES: [&str; 6] = ["cni0", "flannel.1", "flannel-wg", "kube-bridge", "kube-ipvs0", "weave"];

/// What a process with this command line is, if it belongs to a cluster.
fn component(command_line: &str) -> Option<&'static str> {
    // k3s replaces its arguments by a title with spaces.
    let words: Vec<&str> = command_line.split(['\0', ' ']).collect();
    match words.first()?.rsplit('/').next()? {
        "kubelet" => Some("the kubelet"),
        "kube-apiserver" => Some("kube-apiserver"),
        "k3s" if words.contains(&"server") || words.contains(&"agent") => Some("k3s"),
        "k3s-server" | "k3s-agent" => Some("k3s"),
        shim if shim.starts_with("containerd-shim") && words.contains(&"k8s.io") => Some("containers"),
        "conmon" if command_line.contains("/crio") => Some("containers"),
        _ => None,
    }
}

/// Describes the processes and interfaces that remain. `datastore` is the source's.
pub(crate) fn leftovers(datastore: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    // A cluster in a container, such as kind's, is another one.
    let namespace = fs::read_link("/proc/self/ns/pid").ok();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path()) {
        if fs::read_link(process.join("ns/pid")).ok() == namespace
            && let Ok(command_line) = fs::read(process.join("cmdline"))
        {
            found.extend(component(&String::from_utf8_lossy(&command_line)).map(str::to_owned));
        }
    }
    let database = File::open(datastore.join("member/snap/db"));
    if database.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))) {
        found.insert("etcd".to_owned());
    }
    let devices = fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
    let names = devices.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
    found.extend(names.filter(|name| INTERFACES.contains(name)).map(|name| format!("the interface {name}")));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_processes_are_recognized_by_command_line() {
        for (command_line, want) in [
            ("/usr/bin/kubelet\0--config=/c\0", Some("the kubelet")),
            ("/usr/local/bin/k3s server\0\0", Some("k3s")),
            ("/usr/bin/containerd-shim-runc-v2\0-namespace\0k8s.io\0", Some("containers")),
            ("/usr/bin/containerd-shim-runc-v2\0-namespace\0moby\0", None),
            ("isopod\0import\0k3s\0", None),
            ("journalctl\0-u\0kubelet\0", None),
            ("", None),
        ] {
            assert_eq!(component(command_line), want, "{command_line:?}");
        }
    }
}
