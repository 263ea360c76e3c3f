//! Ties a run directory to its data directory.
//!
//! The two are separate flags with separate defaults. Each directory records the other when a node starts, so that
//! `isopod down --data-dir OTHER` stops the containers of that node and not those in the default run directory.

use crate::directories::{Directories, RUN_DIR};
use anyhow::{Context, Result};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// File in the data directory with the path of the run directory.
pub const RUN_DIR_FILE: &str = "run-dir.path";
/// File in the run directory with the path of the data directory.
pub const OWNER_FILE: &str = "data-dir.path";

fn read_path(file: &Path) -> Option<PathBuf> {
    std::fs::read(file).ok().filter(|bytes| !bytes.is_empty()).map(|bytes| OsString::from_vec(bytes).into())
}

/// Creates the run directory and records each directory in the other.
pub fn claim(data_dir: &Path, run_dir: &Path) -> Result<()> {
    isopod_pki::make_directory(run_dir)?;
    crate::foreign_entries::refuse(run_dir)?;
    crate::foreign_entries::require_safe_place(run_dir, data_dir.join(RUN_DIR_FILE).exists())?;
    for (file, path) in [(data_dir.join(RUN_DIR_FILE), run_dir), (run_dir.join(OWNER_FILE), data_dir)] {
        let path = std::path::absolute(path)?;
        if read_path(&file).as_ref() != Some(&path) {
            std::fs::write(&file, path.as_os_str().as_bytes())
                .with_context(|| format!("failed to write {}", file.display()))?;
        }
    }
    Ok(())
}

/// The run directory to act on: `--run-dir` if it is not the default, else the one that the node last used.
pub fn of(directories: &Directories) -> PathBuf {
    let recorded = read_path(&directories.data_dir.join(RUN_DIR_FILE));
    recorded
        .filter(|_| directories.run_dir == Path::new(RUN_DIR))
        .unwrap_or_else(|| directories.run_dir.clone())
}

/// The data directory that the run directory belongs to, if it is not `data_dir` and still exists.
pub fn other_owner(data_dir: &Path, run_dir: &Path) -> Option<PathBuf> {
    let owner = read_path(&run_dir.join(OWNER_FILE))?.canonicalize().ok()?;
    (data_dir.canonicalize().ok().as_ref() != Some(&owner)).then_some(owner)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;

    #[test]
    fn data_and_run_directories_record_each_other() {
        let tmp = tempfile::tempdir().unwrap();
        let [data, run, other, link] =
            ["data", "run", "other", "link"].map(|name| tmp.path().canonicalize().unwrap().join(name));
        std::fs::create_dir(&data).unwrap();
        let directories = |run_dir: &Path| Directories { data_dir: data.clone(), run_dir: run_dir.into() };
        assert_eq!(of(&directories(Path::new(RUN_DIR))), Path::new(RUN_DIR));
        assert_eq!(other_owner(&other, &run), None);

        claim(&data, &run).unwrap();
        assert_eq!(of(&directories(Path::new(RUN_DIR))), run);
        assert_eq!(of(&directories(&other)), other);
        assert_eq!(other_owner(&other, &run), Some(data.clone()));
        std::os::unix::fs::symlink(&data, &link).unwrap();
        assert_eq!(other_owner(&link, &run), None);
        // A data directory that was moved still owns its containers.
        std::fs::rename(&data, &other).unwrap();
        assert_eq!(other_owner(&other, &run), None);
    }
}
