//! The server as a process: its pid file, and whether it runs.
//!
//! The pid file holds the pid and the process's start time, so that a pid taken over by another process after a
//! crash is not mistaken for ours. The data directory must also be locked: a copy of the directory has the pid file too.

use crate::role::Role;
use crate::service::{Service, start_hint};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime};

/// Name of the pid file in the data directory.
const PID_FILE: &str = "server.pid";

static OWN_DATA_DIR: OnceLock<PathBuf> = OnceLock::new();

/// A process, identified by PID and start time so that PID reuse is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process ID.
    pub pid: i32,
    /// Ticks after boot.
    pub start: u64,
}

/// Ticks after boot at which a process started, unless it is gone or a zombie.
fn start_time(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command may contain anything, so count from its closing bracket.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?;
    if state == "Z" {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(PID_FILE)
}

fn is_locked(data_dir: &Path) -> bool {
    std::fs::File::open(data_dir.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

impl Process {
    /// This process.
    pub fn own() -> Result<Self> {
        let pid = i32::try_from(std::process::id()).context("pid is out of range")?;
        Self::with_pid(pid).context("failed to read /proc/self/stat")
    }

    fn alive(&self) -> bool {
        start_time(self.pid) == Some(self.start)
    }

    /// Whether the process was killed, and may still have its files. Its first thread becomes a zombie before the others end.
    fn is_dying(&self) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let pending = u64::from_str_radix(field("ShdPnd:"), 16).unwrap_or(0);
        let has_ended = field("State:").starts_with('Z') && field("Threads:") == "1";
        pending & 1 << (Signal::SIGKILL as u32 - 1) != 0 && !has_ended
    }

    /// The process that the pid file names.
    fn recorded(data_dir: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(path(data_dir)).ok()?;
        let (pid, start) = text.trim().split_once(' ')?;
        Some(Self { pid: pid.parse().ok()?, start: start.parse().ok()? })
    }

    /// The process that has this PID now.
    pub fn with_pid(pid: i32) -> Option<Self> {
        start_time(pid).map(|start| Self { pid, start })
    }

    /// The running server of a data directory.
    pub fn of(data_dir: &Path) -> Option<Self> {
        Self::recorded(data_dir).filter(|process| process.alive() && is_locked(data_dir))
    }

    /// The running server or agent, for a command that needs one.
    pub fn running(data_dir: &Path) -> Result<Self> {
        crate::data_dir::require_entry(data_dir)?;
        if Self::of(data_dir).is_none() {
            crate::data_dir::require_mounted(data_dir)?;
        }
        let (directory, start) = (data_dir.display(), || start_hint(data_dir));
        // A service that fails at every start looks the same.
        let log = || Service::of(data_dir).map(|service| format!("; its log is {}", service.log()));
        match (Self::of(data_dir), Role::of(data_dir)?) {
            (Some(process), _) => Ok(process),
            (None, Role::Agent(_)) => {
                bail!(
                    "the agent of {directory} is stopped: start it with {}{}",
                    start(),
                    log().unwrap_or_default()
                )
            }
            (None, _) => {
                bail!(
                    "no server is running on {directory}: start one with {}{}",
                    start(),
                    log().unwrap_or_default()
                )
            }
        }
    }

    /// The running server, for a command that an agent cannot serve.
    pub fn running_server(data_dir: &Path) -> Result<Self> {
        crate::data_dir::require_entry(data_dir)?;
        crate::role::refuse_agent(data_dir)?;
        Self::running(data_dir)
    }

    /// Its command line without the program's name; empty if it is gone.
    pub fn arguments(&self) -> Vec<OsString> {
        let line = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        let words = line.strip_suffix(b"\0").unwrap_or(&line).split(|byte| *byte == 0);
        words.skip(1).map(|word| OsStr::from_bytes(word).to_owned()).collect()
    }

    /// The environment that it was started with; empty if it is gone.
    pub fn variables(&self) -> Vec<(String, String)> {
        let all = std::fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        let all = String::from_utf8_lossy(&all);
        let pairs = all.split('\0').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The proxy variables that it was started with.
    pub fn proxy_variables(&self) -> Vec<(String, String)> {
        let is_proxy = |name: &str| {
            ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"]
                .iter()
                .any(|own| name.eq_ignore_ascii_case(own))
        };
        self.variables().into_iter().filter(|(name, _)| is_proxy(name)).collect()
    }

    /// Its [`memory`].
    pub fn memory(&self) -> Option<u64> {
        memory(self.pid)
    }

    /// Asks the process to stop and waits; after `patience` it is killed.
    pub fn stop(&self, patience: Duration) {
        self.signal_and_wait(Signal::SIGTERM, patience);
        self.kill();
    }

    /// Kills the process and waits for it to exit.
    pub fn kill(&self) {
        if self.alive() {
            self.signal_and_wait(Signal::SIGKILL, Duration::from_secs(5));
        }
    }

    /// Asks the server to check its certificates (SIGHUP).
    pub fn hang_up(&self) {
        // The caller waits for the effect, and notices if the process is gone.
        let _ = kill(Pid::from_raw(self.pid), Signal::SIGHUP);
    }

    fn signal_and_wait(&self, signal: Signal, patience: Duration) {
        // The process may have exited since the check, which is fine.
        let _ = kill(Pid::from_raw(self.pid), signal);
        let until = Instant::now() + patience;
        while self.alive() && Instant::now() < until {
            pause(Duration::from_millis(10));
        }
    }
}

/// The proportional set size (PSS) of a process in bytes. It divides shared pages among their processes, so it can be
/// summed.
pub fn memory(pid: i32) -> Option<u64> {
    let sums = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = sums.lines().find_map(|l| l.strip_prefix("Pss:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Waits; the commands around the server have no runtime of their own.
#[allow(clippy::disallowed_methods, reason = "a command line that polls, without a runtime")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Writes the pid file of this process, also on a full disk. The caller has locked the data directory.
pub fn write_pid_file(data_dir: &Path) -> Result<()> {
    let Process { pid, start } = Process::own()?;
    let file = path(data_dir);
    OWN_DATA_DIR.get_or_init(|| data_dir.to_owned());
    isopod_files::atomic::write_reserved(
        &file,
        format!("{pid} {start}\n"),
        isopod_files::atomic::Options::PRIVATE,
    )
    .with_context(|| format!("failed to write {}", file.display()))
}

/// Makes [`await_stop`] wait until the result is dropped. The mark is a lock on the directory, which needs no writable
/// disk and ends with its process.
pub fn mark_stop(data_dir: &Path) -> Option<std::fs::File> {
    std::fs::File::open(data_dir).ok().filter(|directory| directory.lock_shared().is_ok())
}

/// Marks the stop of this process, if it is a server or an agent, until it exits.
pub(crate) fn mark_own_stop() {
    static MARK: OnceLock<Option<std::fs::File>> = OnceLock::new();
    MARK.get_or_init(|| mark_stop(OWN_DATA_DIR.get()?));
}

/// Waits for a server or agent that is stopping or has been killed, and for `isopod down`.
pub fn await_stop(data_dir: &Path, patience: Duration) -> Result<()> {
    let is_marked = || {
        let directory = std::fs::File::open(data_dir);
        directory.is_ok_and(|it| matches!(it.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
    };
    let until = Instant::now() + patience;
    while is_marked() || Process::recorded(data_dir).is_some_and(|process| process.is_dying()) {
        if Instant::now() >= until {
            bail!("isopod is still stopping on {}: repeat this command later", data_dir.display());
        }
        pause(Duration::from_millis(20));
    }
    Ok(())
}

/// When the running server or agent last read its flags, which a restart in place does too.
pub fn started_at(data_dir: &Path) -> Option<SystemTime> {
    path(data_dir).metadata().and_then(|metadata| metadata.modified()).ok()
}

/// Removes the pid file.
pub fn remove_pid_file(data_dir: &Path) {
    let _ = isopod_files::atomic::remove_reserved(&path(data_dir));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_pid_file_does_not_identify_a_running_server() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let _lock = crate::data_dir::lock(original.path()).expect("locked");
        write_pid_file(original.path()).expect("written");
        for name in ["lock", PID_FILE] {
            std::fs::copy(original.path().join(name), copy.path().join(name)).expect("copied");
        }
        assert!(Process::of(original.path()).is_some());
        assert_eq!(Process::of(copy.path()), None);
    }

    #[test]
    fn a_stop_is_awaited_until_all_its_marks_are_gone() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut marks = vec![mark_stop(directory.path()), mark_stop(directory.path())];
        while !marks.is_empty() {
            assert!(await_stop(directory.path(), Duration::ZERO).is_err());
            marks.pop();
        }
        await_stop(directory.path(), Duration::from_secs(30)).expect("stopped");
    }
}
