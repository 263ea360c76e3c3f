//! Freezes the cgroups of pods, such that no crash leaves them frozen.
//!
//! A guard process thaws them when the kubelet ends or takes too long. In case both are killed, the cgroups are also
//! noted in a file, from which the next start thaws them.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use isopod_host::cgroups::{freezer, wait};

/// The first argument with which the binary runs [`thaw_main`].
pub const THAW_SUBCOMMAND: &str = "thaw";

/// The guard: waits until its input ends or so many seconds are over, and thaws the cgroups of the control files.
pub fn thaw_main(arguments: &[OsString]) -> ExitCode {
    let seconds = arguments.first().and_then(|seconds| seconds.to_str()?.parse().ok());
    let Some(seconds) = seconds else { return ExitCode::FAILURE };
    let (ended, end) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || ended.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let _ = end.recv_timeout(Duration::from_secs(seconds));
    arguments[1..].iter().for_each(|control| thaw(Path::new(control)));
    ExitCode::SUCCESS
}

/// Thaws the cgroups in a note that a crash has left.
pub(super) fn thaw_noted(note: &Path) {
    fs::read_to_string(note).unwrap_or_default().lines().for_each(|control| thaw(Path::new(control)));
}

fn thaw(control: &Path) {
    // It fails only if the cgroup is gone.
    let _ = freezer::thaw(control);
}

/// Thaws on drop.
struct Guard<'a> {
    controls: &'a [PathBuf],
    process: Child,
    note: &'a Path,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.controls.iter().for_each(|control| thaw(control));
        // It must not end the next freeze.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_file(self.note);
    }
}

/// Does `work` while the cgroups of these control files are frozen. Returns how long they were.
pub(super) fn while_frozen<T>(
    controls: &[PathBuf],
    note: &Path,
    limit: Duration,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, Duration)> {
    if controls.is_empty() {
        return Ok((work()?, Duration::ZERO));
    }
    fs::write(note, controls.iter().map(|control| format!("{}\n", control.display())).collect::<String>())?;
    let guarded = Instant::now();
    let mut command = Command::new("/proc/self/exe");
    command.arg0("isopod").arg(THAW_SUBCOMMAND).arg(limit.as_secs().to_string()).args(controls);
    // A signal for the kubelet's process group must not reach it.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let guard = Guard { controls, process: command.spawn()?, note };
    let begun = Instant::now();
    let mut outcome = Ok(false);
    wait::until(wait::TIMEOUT.min(limit), || {
        outcome = controls.iter().try_fold(true, |all, control| match freezer::freeze(control) {
            // The pod has ended.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(all),
            frozen => Ok(frozen? && all),
        });
        !matches!(outcome, Ok(false))
    });
    if !outcome.map_err(|error: io::Error| io::Error::other(format!("failed to freeze a pod: {error}")))? {
        return Err(io::Error::other("failed to freeze a pod: one of its processes is stuck in the kernel"));
    }
    let done = work()?;
    if guarded.elapsed() >= limit {
        return Err(too_long(limit));
    }
    let frozen_for = begun.elapsed();
    drop(guard);
    Ok((done, frozen_for))
}

pub(super) fn too_long(limit: Duration) -> io::Error {
    io::Error::other(format!(
        "the changed files were not copied within the {limit:?} that a pod may be frozen"
    ))
}
