//! Files that were deleted under a running server or agent, which works on until it needs them or restarts.

use crate::report::ProcessRole;
use isopod_installation::data_dir::RUNTIME;
use isopod_installation::directories::Directories;
use isopod_installation::role::{self, Role};
use isopod_installation::run_dir;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum LostFiles {
    /// The directory of the store.
    Store(PathBuf),
    /// The first missing key.
    Keys(PathBuf),
    RunDirectory(PathBuf),
}

impl LostFiles {
    pub(crate) fn of(directories: &Directories, role: &Role, has_node: bool) -> Vec<Self> {
        let (data_dir, run_dir) = (&directories.data_dir, run_dir::of(directories));
        let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
        let mut lost = Vec::new();
        if !matches!(role, Role::Agent(_)) {
            lost.extend(role::lacks_store(data_dir).then(|| Self::Store(data_dir.join("etcd"))));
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
        lost
    }

    pub(crate) fn problem(&self, role: ProcessRole) -> String {
        match self {
            Self::Store(path) => format!(
                "the files of {} were deleted: run `isopod snapshot save` while the server still has the data, and \
                 restore that snapshot",
                path.display()
            ),
            Self::Keys(path) => format!(
                "{} is missing, and the server cannot restart: copy it from a backup or another server",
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
