//! The directories of a snapshot, and what it keeps of a node.
//!
//! ```text
//! snapshots/NAME/                 clusters/NAME/
//!   snapshot.json                   images/
//!   images/                         nodes/NODE/root/
//!   nodes/NODE/root/                nodes/NODE/lower/, work/   only with overlays
//! ```

use std::ffi::OsStr;
use std::path::Path;

pub(crate) const MANIFEST: &str = "snapshot.json";
pub(crate) const IMAGES: &str = "images";
pub(crate) const NODES: &str = "nodes";
pub(crate) const ROOT: &str = "root";
pub(crate) const LOWER: &str = "lower";
pub(crate) const WORK: &str = "work";

/// A node's data directory. This and the following paths are relative to the node's root.
const DATA: &str = "var/lib/isopod";
/// One directory per container, named by its ID.
pub(crate) const CONTAINERS: &str = "var/lib/isopod/runtime/containers";
/// The files that tell the runtime how a container ended. The rest of its directory is its root filesystem.
const CONTAINER_RECORDS: [&str; 2] = ["record.json", "config.pb"];
/// Directories of logs, and of symlinks to logs.
const LOGS: [&str; 4] =
    ["var/log/pods", "var/log/containers", "var/lib/isopod/log/pods", "var/lib/isopod/log/audit"];
/// In the data directory. Rotation appends a number.
const NODE_LOG: &str = "server.log";
/// In the data directory. A copy has had none of the original's crashes.
const NODE_RUNS: &str = "runs.log";
/// The PersistentVolumes of the default storage class, and the `emptyDir` volumes.
const VOLUMES: [&str; 2] = ["var/lib/isopod/kubelet/local-volumes", "var/lib/isopod/kubelet/pods"];
/// Written from outside of the node, where no overlay is mounted.
const CONFIGURATION: &str = "etc";

/// Whether a path is of no use to a copy, which starts like a machine after a reboot.
pub(crate) fn is_transient(path: &Path) -> bool {
    let Some((parent, name)) = path.parent().zip(path.file_name().map(OsStr::to_string_lossy)) else {
        return false;
    };
    LOGS.iter().any(|logs| parent == Path::new(logs))
        || (parent == Path::new(DATA) && (name.starts_with(NODE_LOG) || name == NODE_RUNS))
        || (parent.parent() == Some(Path::new(CONTAINERS)) && !CONTAINER_RECORDS.contains(&&*name))
}

/// Whether a directory may be an overlay: it holds pods' volumes, or is an outermost directory without the node's own
/// state, which `hostPath` volumes use. The store and the runtime need the real filesystem.
pub(crate) fn is_volume(path: &Path) -> bool {
    let data = Path::new(DATA);
    let is_beside_data = !data.starts_with(path)
        && !path.starts_with(data)
        && path.parent().is_some_and(|parent| data.starts_with(parent));
    VOLUMES.iter().any(|volumes| path == Path::new(volumes))
        || (is_beside_data && path != Path::new(CONFIGURATION))
}

/// The volume that contains a path.
pub(crate) fn volume_of(path: &Path) -> Option<&Path> {
    path.ancestors().skip(1).find(|ancestor| is_volume(ancestor))
}

/// Whether commands on the host open paths through this one, so that it must be a real directory.
pub(crate) fn is_skeleton(path: &Path) -> bool {
    Path::new(CONTAINERS).starts_with(path) || path == Path::new(CONFIGURATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_node_is_never_in_an_overlay() {
        for (path, volume) in [
            ("var/lib/isopod/kubelet/local-volumes/pvc-1/data", Some("var/lib/isopod/kubelet/local-volumes")),
            ("var/lib/isopod/kubelet/pods/uid/volumes/x", Some("var/lib/isopod/kubelet/pods")),
            ("data/a/b", Some("data")),
            ("var/db/a", Some("var/db")),
            ("var/lib/isopod-other/a", Some("var/lib/isopod-other")),
            ("var/lib/isopod/etcd/wal/0.wal", None),
            ("var/lib/isopod/kubelet/client.pem", None),
            ("var/lib/file", None),
            ("etc/hosts", None),
            ("file", None),
        ] {
            assert_eq!(volume_of(Path::new(path)), volume.map(Path::new), "{path}");
        }
    }
}
