//! Plays each script in a new process of this program, which has fresh statics and can hang or crash alone.
//!
//! The two talk through files in a temporary directory. It is also the child's `TMPDIR`, and the parent removes it.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::resource::{Resource, UsageWho, getrusage, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::time::TimeValLike;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::checks::Violation;
use crate::run::options::Options;
use crate::run::outcome::Outcome;
use crate::script::Script;

/// A run that uses more CPU time hangs.
const CPU_SECONDS_MAX: u64 = if cfg!(debug_assertions) { 300 } else { 30 };

/// A deadlock uses no CPU time.
const DEADLINE: Duration = Duration::from_secs(CPU_SECONDS_MAX * 10);

/// How soon an interrupt or the deadline is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const PREFIX: &str = "isopod-cluster-sim-";
const SCRIPT: &str = "script.yaml";
const OPTIONS: &str = "options.json";
const OUTCOME: &str = "outcome.json";
const STDERR: &str = "stderr";

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Lets SIGINT and SIGTERM end the runs instead of the program. Call it before any thread starts. Children inherit the
/// blocked signals, so a Ctrl-C does not look like their crash.
///
/// # Errors
/// If the signals cannot be blocked.
pub fn catch_interrupts() -> Result<()> {
    let signals = Signal::SIGINT | Signal::SIGTERM;
    SigSet::thread_block(&signals)?;
    std::thread::spawn(move || INTERRUPTED.store(signals.wait().is_ok(), Ordering::Relaxed));
    Ok(())
}

/// Whether the program was asked to end.
pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// The CPU time of all children that have ended.
pub fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN);
    let micros = usage.map_or(0, |usage| (usage.user_time() + usage.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

/// Plays a script in a child. There is no outcome if the program is interrupted.
///
/// # Errors
/// If the child cannot be started, or refuses the script or the options.
pub fn run(script: &Script, options: &Options) -> Result<Option<Outcome>> {
    // In memory if possible, since the kubelets sync their files.
    let directory = TempDir::with_prefix_in(PREFIX, "/dev/shm").or_else(|_| TempDir::with_prefix(PREFIX))?;
    let file = |name| directory.path().join(name);
    fs::write(file(SCRIPT), script.to_string())?;
    fs::write(file(OPTIONS), serde_json::to_vec(options)?)?;
    // Whoever reads the output may be slow, and wants to see backtraces.
    let is_watched = options.trace || options.log.is_some() || !options.dump.is_empty();
    // This path stays valid when a build replaces the program during a search.
    let mut child = Command::new("/proc/self/exe")
        .arg("child")
        .arg(directory.path())
        .env("TMPDIR", directory.path())
        .stdin(Stdio::null())
        .stderr(if is_watched { Stdio::inherit() } else { File::create(file(STDERR))?.into() })
        .spawn()
        .context("failed to start a run")?;
    unpark_on_exit(&child);
    let began = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if is_interrupted() || (!is_watched && began.elapsed() > DEADLINE) {
            child.kill()?;
            child.wait()?;
            let blocked = || died("hang", format!("the run was blocked for {DEADLINE:?}"));
            return Ok((!is_interrupted()).then(blocked));
        }
        std::thread::park_timeout(POLL_INTERVAL);
    };
    if status.success() {
        return Ok(Some(serde_json::from_slice(&fs::read(file(OUTCOME))?)?));
    }
    explain(status, &fs::read_to_string(file(STDERR)).unwrap_or_default()).map(Some)
}

/// Wakes the calling thread when a child has ended, and leaves the child for it to collect.
fn unpark_on_exit(child: &Child) {
    let (pid, waiter) = (Pid::from_raw(child.id().cast_signed()), std::thread::current());
    std::thread::spawn(move || {
        let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
        waiter.unpark();
    });
}

fn explain(status: ExitStatus, stderr: &str) -> Result<Outcome> {
    if status.code() == Some(super::EXIT_ERROR.into()) {
        bail!("the run did not start: {}", stderr.trim());
    }
    if status.signal() == Some(Signal::SIGXCPU as i32) {
        return Ok(died("hang", format!("the run used {CPU_SECONDS_MAX} s of CPU time")));
    }
    let lines: Vec<_> = stderr.lines().collect();
    Ok(died("crash", format!("{status}: {}", lines[lines.len().saturating_sub(5)..].join(" "))))
}

fn died(rule: &str, detail: String) -> Outcome {
    Outcome { violation: Some(Violation { rule: rule.to_owned(), detail }), ..Outcome::default() }
}

/// The child's side of [`run`].
///
/// # Errors
/// If the files or their content are invalid.
pub fn serve(directory: &Path) -> Result<()> {
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    setrlimit(Resource::RLIMIT_CPU, CPU_SECONDS_MAX, CPU_SECONDS_MAX + 1)?;
    let script = fs::read_to_string(directory.join(SCRIPT))?.parse()?;
    let options = serde_json::from_slice(&fs::read(directory.join(OPTIONS))?)?;
    let outcome = crate::run::run(&script, &options)?;
    Ok(fs::write(directory.join(OUTCOME), serde_json::to_vec(&outcome)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signal_tells_a_hang_from_a_crash() {
        let killed =
            |signal| explain(ExitStatus::from_raw(signal as i32), "overflow").unwrap().violation.unwrap();
        assert_eq!(killed(Signal::SIGXCPU).rule, "hang");
        let crash = killed(Signal::SIGABRT);
        assert!(crash.rule == "crash" && crash.detail.ends_with("overflow"), "{crash:?}");
    }
}
