//! Files that were deleted or replaced under a running server or agent, which works on until it needs them or restarts.

use crate::report::ProcessRole;
use isopod_host::disk::Disk;
use isopod_installation::data_dir::RUNTIME;
use isopod_installation::directories::Directories;
use isopod_installation::role::{self, Role};
use isopod_installation::run_dir;
use isopod_rules::local_volumes::LOCAL_VOLUME_DIR;
use serde::Serialize;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LostFiles {
    /// The directory of the store.
    Store(PathBuf),
    /// The first missing key.
    Keys(PathBuf),
    /// What is wrong with a key.
    DamagedKey(String),
    /// The directory of the store, in which the WAL is not the one that the server writes, or has lost its start.
    ReplacedStore(PathBuf),
    RunDirectory(PathBuf),
    /// Which disk is not mounted.
    Disk(String),
}

/// Whether a process has segments of a WAL open, of which none is in the directory with its header.
fn has_other_wal(pid: i32, directory: &Path) -> bool {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let is_in_place = |descriptor: std::fs::DirEntry| {
        let name = std::fs::read_link(descriptor.path())
            .ok()?
            .file_name()?
            .to_str()
            .filter(|name| name.starts_with("wal-"))?
            .to_owned();
        let (open, mut header) = (std::fs::metadata(descriptor.path()).ok()?, [0; 8]);
        let named = std::fs::File::open(directory.join(name))
            .and_then(|mut file| file.read_exact(&mut header).and_then(|()| file.metadata()));
        Some(
            named.is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino()))
                && header != [0; 8],
        )
    };
    descriptors.filter_map(is_in_place).max() == Some(false)
}

impl LostFiles {
    pub(crate) fn of(directories: &Directories, role: &Role, pid: i32, has_node: bool) -> Vec<Self> {
        let (data_dir, run_dir) = (&directories.data_dir, run_dir::of(directories));
        let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
        let missing = [isopod_registry::DIRECTORY, LOCAL_VOLUME_DIR]
            .map(|entry| Disk::of(&data_dir.join(entry)).require());
        let mut lost = Vec::new();
        if !matches!(role, Role::Agent(_)) {
            lost.extend(role::lacks_store(data_dir).then(|| Self::Store(data_dir.join("etcd"))));
            if lost.is_empty() && has_other_wal(pid, &data_dir.join("etcd")) {
                lost.push(Self::ReplacedStore(data_dir.join("etcd")));
            }
            let damage = isopod_store_snapshot::check_keys(&data_dir.join("pki")).err();
            lost.extend(damage.map(|error| Self::DamagedKey(error.to_string())));
            lost.extend(isopod_pki::missing_keys(&data_dir.join("pki")).into_iter().next().map(Self::Keys));
        }
        // The shims' sockets were there. Without containers, nothing is lost.
        let has_sandboxes = || {
            std::fs::read_dir(data_dir.join(RUNTIME).join("sandboxes"))
                .is_ok_and(|mut all| all.next().is_some())
        };
        if has_node && is_missing(&run_dir.join(run_dir::OWNER_FILE)) && has_sandboxes() {
            lost.push(Self::RunDirectory(run_dir));
        }
        lost.extend(missing.into_iter().filter_map(Result::err).map(|error| Self::Disk(error.to_string())));
        lost
    }

    /// `has_peers` says that the store has other members, whose data a restore would discard.
    pub(crate) fn problem(&self, role: ProcessRole, has_peers: bool) -> String {
        match self {
            Self::Store(path) | Self::ReplacedStore(path) if has_peers => format!(
                "{} no longer has the WAL that the server writes: undo the change of that directory or its mount, or \
                 run `isopod rejoin`, which gets the data from the other servers",
                path.display()
            ),
            Self::Store(path) => format!(
                "the files of {} were deleted: run `isopod snapshot save` while the server still has the data, and \
                 restore that snapshot",
                path.display()
            ),
            Self::Keys(path) => format!(
                "{} is missing, and the server cannot restart: copy it from a backup or another server",
                path.display()
            ),
            Self::Disk(error) => error.clone(),
            Self::DamagedKey(error) => format!("the server cannot restart, and takes no snapshots: {error}"),
            Self::ReplacedStore(path) => format!(
                "{} no longer has the WAL that the server writes, so a restart would lose data: undo the change of that \
                 directory or its mount, or run `isopod snapshot save` now and restore that snapshot",
                path.display()
            ),
            Self::RunDirectory(path) => format!(
                "the files of {} were deleted, so containers cannot be reached or stopped: restart the {}, which \
                 restarts them",
                path.display(),
                role.name()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_store_is_restored_only_where_no_other_server_has_it() {
        for lost in [LostFiles::Store("/etcd".into()), LostFiles::ReplacedStore("/etcd".into())] {
            let [alone, with_peers] =
                [false, true].map(|has_peers| lost.problem(ProcessRole::Server, has_peers));
            assert!(alone.contains("snapshot save") && !alone.contains("rejoin"), "{alone}");
            assert!(with_peers.contains("isopod rejoin") && !with_peers.contains("restore"), "{with_peers}");
        }
    }
}
