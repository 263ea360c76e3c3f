//! Rotates the log of a server started by `isopod up`: at [`MIB_MAX`] or what its [`Budget`] allows,
//! keeping [`OLD_FILES_MAX`] old files.

use crate::log_budget::Budget;
use crate::process::Process;
use anyhow::{Context, Result};
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Size in MiB at which the log is rotated.
const MIB_MAX: u32 = 32;
/// Rotated files to keep; `server.log.1` is the newest.
const OLD_FILES_MAX: u32 = 2;
/// How often the size is checked.
const INTERVAL: Duration = Duration::from_secs(10);
/// Log lines to show when a server exits during startup.
const LOG_LINES: usize = 15;

/// Where the log is.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("server.log")
}

/// Opens the log to append to it.
pub fn open(path: &Path) -> Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("failed to open {}", path.display()))
}

/// Rotates the log while the server runs, if standard error is the log file; in the foreground or under a supervisor it
/// is not.
pub async fn keep_bounded(data_dir: PathBuf, shutdown: CancellationToken) {
    let path = path(&data_dir);
    if !is_stderr(&path) {
        return;
    }
    let bytes_max = u64::from(Budget::of_server_log(&data_dir).file_mib(MIB_MAX, OLD_FILES_MAX)) << 20;
    let mut turns = tokio::time::interval(INTERVAL);
    loop {
        tokio::select! {
            _ = turns.tick() => {}
            () = shutdown.cancelled() => return,
        }
        if let Err(error) = rotate(&path, bytes_max, redirect) {
            warn!(error = format!("{error:#}"), "failed to rotate the server log");
        }
    }
}

/// Whether the process writes to the log, as one that `isopod up` has started does. No supervisor starts it again.
pub fn is_output_of(process: Process, data_dir: &Path) -> bool {
    let stderr = Path::new(&format!("/proc/{}/fd/2", process.pid)).canonicalize();
    stderr.is_ok_and(|stderr| path(data_dir).canonicalize().is_ok_and(|log| log == stderr))
}

fn is_stderr(path: &Path) -> bool {
    let (Ok(log), Ok(stderr)) = (std::fs::metadata(path), nix::sys::stat::fstat(std::io::stderr())) else {
        return false;
    };
    log.is_file() && log.dev() == stderr.st_dev && log.ino() == stderr.st_ino
}

/// Redirects further output to the file.
fn redirect(log: &File) -> Result<()> {
    nix::unistd::dup2_stdout(log).context("failed to redirect standard output")?;
    nix::unistd::dup2_stderr(log).context("failed to redirect standard error")
}

/// Starts a new log if the current one has reached `bytes_max` or was deleted, and returns whether it did.
fn rotate(path: &Path, bytes_max: u64, redirect: impl Fn(&File) -> Result<()>) -> Result<bool> {
    match std::fs::metadata(path) {
        Ok(log) if log.len() < bytes_max => return Ok(false),
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return redirect(&open(path)?).map(|()| true),
        Err(error) => return Err(error).with_context(|| format!("failed to stat {}", path.display())),
    }
    let old = |n: u32| PathBuf::from(format!("{}.{n}", path.display()));
    for n in (1..OLD_FILES_MAX).rev() {
        // The older files do not exist during the first rotations.
        let _ = std::fs::rename(old(n), old(n + 1));
    }
    std::fs::rename(path, old(1)).with_context(|| format!("failed to rename {}", path.display()))?;
    redirect(&open(path)?)?;
    Ok(true)
}

/// The last lines of a log, of those after the offset `from`.
pub fn tail(path: &Path, from: u64) -> String {
    let mut text = String::new();
    if let Ok(mut file) = File::open(path)
        && file.seek(SeekFrom::Start(from)).is_ok()
    {
        // A log that is not UTF-8 is not shown.
        let _ = file.read_to_string(&mut text);
    }
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;
    use std::cell::RefCell;
    use std::io::Write;

    #[test]
    fn log_rotation_keeps_the_newest_files() {
        let tmp = tempfile::tempdir().unwrap();
        let path = path(tmp.path());
        let log = RefCell::new(open(&path).unwrap());
        let follow = |file: &File| {
            *log.borrow_mut() = file.try_clone()?;
            Ok(())
        };
        for n in 0..40 {
            writeln!(log.borrow_mut(), "line {n:02}").unwrap();
            rotate(&path, 80, follow).unwrap();
        }
        let mut names: Vec<_> = std::fs::read_dir(tmp.path())
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["server.log", "server.log.1", "server.log.2"]);
        // Ten lines fill a file; nothing is lost between files, and each is its owner's alone.
        let read = |suffix: &str| std::fs::read_to_string(format!("{}{suffix}", path.display())).unwrap();
        assert!(read(".2").starts_with("line 20\n") && read(".1").ends_with("line 39\n"));
        assert_eq!((read(".1").lines().count(), read("").as_str()), (10, ""));
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        std::fs::remove_file(&path).unwrap();
        rotate(&path, 80, follow).unwrap();
        writeln!(log.borrow_mut(), "after the deletion").unwrap();
        assert_eq!(read(""), "after the deletion\n");
    }

    #[test]
    fn a_log_file_that_is_not_stderr_is_not_mistaken_for_it() {
        let tmp = tempfile::tempdir().unwrap();
        drop(open(&path(tmp.path())).unwrap());
        assert!(!is_stderr(&path(tmp.path())));
    }
}
