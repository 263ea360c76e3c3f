//! Namespaces: those shared with the pod, and the container's mount and PID namespaces.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::StagedMount;

/// The namespaces that a container joins; `None` means the host's.
#[derive(Debug, Clone, Default)]
pub(crate) struct Namespaces {
    pub(crate) user: Option<PathBuf>,
    pub(crate) network: Option<PathBuf>,
    pub(crate) ipc: Option<PathBuf>,
    pub(crate) uts: Option<PathBuf>,
    pub(crate) pid: PidNamespace,
    /// Whether to create a cgroup namespace: on cgroup v2, unless privileged.
    pub(crate) new_cgroup: bool,
    /// The cgroup namespace to join instead, on a node without cgroups.
    pub(crate) cgroup: Option<PathBuf>,
}

/// The PID namespace of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum PidNamespace {
    /// A new one.
    #[default]
    New,
    /// The host's.
    Node,
    /// That of the process with this PID.
    OfProcess(i32),
}

impl Namespaces {
    /// The namespace list of the OCI spec. From inside a user namespace the other namespaces' host paths cannot be
    /// opened, so they are staged.
    pub(super) fn render(&self) -> (Vec<Value>, Vec<StagedMount>) {
        let pid = match self.pid {
            PidNamespace::OfProcess(pid) => Some(PathBuf::from(format!("/proc/{pid}/ns/pid"))),
            PidNamespace::New | PidNamespace::Node => None,
        };
        let (mut list, mut staged) = (vec![json!({"type": "mount"})], Vec::new());
        for (kind, path) in [
            ("user", &self.user),
            ("network", &self.network),
            ("ipc", &self.ipc),
            ("uts", &self.uts),
            ("pid", &pid),
            ("cgroup", &self.cgroup),
        ] {
            let Some(path) = path else { continue };
            let mut shown = path.clone();
            if self.user.is_some() {
                shown = Path::new("/ns").join(kind);
                staged.push(StagedMount::plain(path, &shown));
            }
            list.push(json!({"type": kind, "path": shown}));
        }
        if self.pid == PidNamespace::New {
            list.push(json!({"type": "pid"}));
        }
        if self.new_cgroup && self.cgroup.is_none() {
            list.push(json!({"type": "cgroup"}));
        }
        (list, staged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_paths_are_staged_only_with_a_user_namespace() {
        let mut namespaces = Namespaces { network: Some("/net".into()), ..Namespaces::default() };
        let (list, staged) = namespaces.render();
        assert_eq!(
            list,
            [json!({"type": "mount"}), json!({"type": "network", "path": "/net"}), json!({"type": "pid"})]
        );
        assert!(staged.is_empty());
        namespaces.user = Some("/user".into());
        namespaces.pid = PidNamespace::OfProcess(7);
        let (list, staged) = namespaces.render();
        let kinds: Vec<_> = list.iter().map(|n| (n["type"].as_str().unwrap(), n["path"].as_str())).collect();
        assert_eq!(
            kinds,
            [
                ("mount", None),
                ("user", Some("/ns/user")),
                ("network", Some("/ns/network")),
                ("pid", Some("/ns/pid"))
            ]
        );
        let sources: Vec<_> = staged.iter().map(|s| s.source.to_str().unwrap()).collect();
        assert_eq!(sources, ["/user", "/net", "/proc/7/ns/pid"]);
    }
}
