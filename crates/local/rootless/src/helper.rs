//! Starts and stops the processes that keep a rootless cluster's namespaces and network.
//!
//! Two of them are this binary. Each prints one line: [`READY`], or why it has failed.

use anyhow::{Context, Result, bail};
use isopod_installation::process::Process;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

/// The first argument of a helper.
pub const SUBCOMMAND: &str = "rootless-helper";
const READY: &str = "ready";
/// Helpers have nothing to save.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);

/// The helpers of a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum HelperKind {
    Ports,
    Pasta,
    Holder,
}

/// Starts this binary as a helper and waits until it is ready. Its standard input stays open.
pub(super) fn spawn(arguments: &[String]) -> Result<(Child, Process)> {
    let mut child = Command::new(std::env::current_exe().context("failed to find this binary")?)
        .arg(SUBCOMMAND)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .current_dir("/")
        .process_group(0)
        .spawn()
        .context("failed to start a helper process")?;
    let mut line = String::new();
    if let Some(output) = child.stdout.take() {
        BufReader::new(output).read_line(&mut line).context("failed to read from a helper process")?;
    }
    if line.trim_end() == READY
        && let Some(process) = Process::with_pid(child.id().cast_signed())
    {
        return Ok((child, process));
    }
    let status = child.wait().context("failed to wait for a helper process")?;
    match line.trim_end() {
        "" | READY => bail!("a helper process exited during startup ({status})"),
        message => bail!("{message}"),
    }
}

/// In a helper: lets [`spawn`] return.
pub(super) fn say_ready() {
    println!("{READY}");
}

/// In a helper: passes an error to [`spawn`].
pub(super) fn exit(outcome: Result<()>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    println!("{error:#}");
    ExitCode::FAILURE
}

pub(super) fn stop(helpers: &[Process]) {
    helpers.iter().for_each(|helper| helper.stop(STOP_TIME_MAX));
}

/// Finds a program in `PATH`, or names the Debian package that has it.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(super) fn find_program(name: &str, package: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    let is_program = |file: &PathBuf| {
        file.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    let found = std::env::split_paths(&path).map(|directory| directory.join(name)).find(is_program);
    found.with_context(|| format!("rootless mode needs the program {name}: apt-get install {package}"))
}

/// Runs a program to its end. The error has what it printed, on one line.
pub(super) fn run(command: &mut Command) -> Result<()> {
    let name = Path::new(command.get_program()).file_name().unwrap_or_default().display().to_string();
    let output = command.output().with_context(|| format!("failed to run {name}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    // pasta reports every line that it cannot send there.
    let lines: Vec<&str> = text.lines().filter(|line| !line.ends_with("to syslog")).collect();
    bail!("{name} failed ({}): {}", output.status, lines.join("; "))
}
