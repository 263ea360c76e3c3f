//! `rootless` in the data directory: marks the cluster as rootless, and has the pid files of its helpers.

use crate::helper::HelperKind;
use anyhow::{Context, Result};
use isopod_installation::data_dir::{self, ROOTLESS};
use isopod_installation::process::Process;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory of one cluster.
pub(crate) struct StateDir {
    data_dir: PathBuf,
    path: PathBuf,
    /// The directories that this command has created, innermost first.
    created: Vec<PathBuf>,
}

impl StateDir {
    /// `None` unless the data directory is that of a rootless cluster.
    pub(super) fn open(data_dir: &Path) -> Option<Self> {
        let path = data_dir.join(ROOTLESS);
        path.is_dir().then(|| Self { data_dir: data_dir.to_owned(), path, created: Vec::new() })
    }

    pub(super) fn create(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(ROOTLESS);
        let created = path.ancestors().take_while(|path| !path.exists()).map(Path::to_owned).collect();
        data_dir::prepare(data_dir)?;
        isopod_pki::make_directory(&path)?;
        Ok(Self { data_dir: data_dir.to_owned(), path, created })
    }

    /// Undoes [`Self::create`], unless a server has written to the data directory. `even_if_used` is for a command that
    /// starts none.
    pub(super) fn remove_if_new(&self, even_if_used: bool) {
        let is_used = fs::read_dir(&self.data_dir).is_ok_and(|entries| entries.count() > 1);
        if let Some((own, parents)) = self.created.split_first()
            && (even_if_used || !is_used)
            && isopod_dir_tree::remove(own).is_ok()
        {
            // One that has other entries by now stays.
            let _ = parents.iter().try_for_each(fs::remove_dir);
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps other commands from starting or stopping helpers until the file is closed.
    pub(super) fn lock(&self) -> Result<File> {
        let locked = File::open(&self.path).and_then(|directory| directory.lock().map(|()| directory));
        locked.with_context(|| format!("failed to lock {}", self.path.display()))
    }

    pub(super) fn pid_file(&self, kind: HelperKind) -> PathBuf {
        self.path.join(match kind {
            HelperKind::Ports => "ports.pid",
            HelperKind::Pasta => "pasta.pid",
            HelperKind::Holder => "holder.pid",
        })
    }

    /// The content of a pid file. It names no process after a reboot, or in a copy of the directory.
    fn describe(&self, process: Process) -> String {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let inode = fs::metadata(&self.path).map_or(0, |metadata| metadata.ino());
        format!("{} {} {} {inode}\n", process.pid, process.start, boot.trim())
    }

    pub(super) fn record(&self, kind: HelperKind, process: Process) -> Result<()> {
        let file = self.pid_file(kind);
        isopod_pki::write_private(&file, self.describe(process).as_bytes())
            .with_context(|| format!("failed to write {}", file.display()))
    }

    /// The helper, if it runs.
    pub(super) fn helper(&self, kind: HelperKind) -> Option<Process> {
        let text = fs::read_to_string(self.pid_file(kind)).ok()?;
        let process = Process::with_pid(text.split(' ').next()?.parse().ok()?)?;
        (self.describe(process) == text).then_some(process)
    }

    /// The helpers that run, in the order in which to stop them.
    pub(super) fn helpers(&self) -> Vec<Process> {
        let kinds = [HelperKind::Ports, HelperKind::Pasta, HelperKind::Holder];
        kinds.into_iter().filter_map(|kind| self.helper(kind)).collect()
    }

    /// A process in the cluster's namespaces: the holder or, if that was killed, the server.
    pub(super) fn member(&self) -> Option<Process> {
        let server = || Process::of(&self.data_dir).filter(|_| self.pid_file(HelperKind::Holder).exists());
        self.helper(HelperKind::Holder).or_else(server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_pid_file_does_not_identify_a_running_helper() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let original = StateDir::create(&directory.path().join("original"))?;
        let copy = StateDir::create(&directory.path().join("copy"))?;
        let this = Process::with_pid(std::process::id().cast_signed()).context("this process")?;
        original.record(HelperKind::Holder, this)?;
        fs::copy(original.pid_file(HelperKind::Holder), copy.pid_file(HelperKind::Holder))?;
        assert_eq!((original.member(), copy.member()), (Some(this), None));
        Ok(())
    }

    #[test]
    fn cleanup_removes_only_directories_that_a_failed_start_created() -> Result<()> {
        let home = tempfile::tempdir()?;
        let data_dir = home.path().join(".local/share/isopod");
        StateDir::create(&data_dir)?.remove_if_new(false);
        assert_eq!(fs::read_dir(home.path())?.count(), 0);

        let state = StateDir::create(&data_dir)?;
        fs::write(data_dir.join("server.log"), "")?;
        state.remove_if_new(false);
        StateDir::create(&data_dir)?.remove_if_new(true);
        assert!(StateDir::open(&data_dir).is_some());
        Ok(())
    }
}
