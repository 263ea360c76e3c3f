//! The commit, build and machine that figures were measured with.

use super::{PAGE, README};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::process::Command;

/// How the measured binary was built.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Build {
    /// By `make build`.
    Make,
    /// By `make release` with a PGO profile.
    Published,
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Make => "`make build`",
            Self::Published => "`make release` with PGO",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The full hash.
    pub(super) commit: String,
    pub(super) build: Build,
    pub(super) machine: String,
}

impl Origin {
    /// Describes this checkout and machine. The binary must be of the checkout's commit.
    pub(super) fn of(root: &Path, binary: &Path, build: Build) -> Result<Self> {
        let commit = clean_commit(root)?;
        check_version(&output(Command::new(binary).arg("version"))?, &commit)?;
        Ok(Self { commit, build, machine: machine()? })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Commit: `{:.8}`; build: {}; machine: {}.", self.commit, self.build, self.machine)
    }
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The commit of a checkout that has no changes.
pub(super) fn clean_commit(root: &Path) -> Result<String> {
    // Benchmarks run as root, whom git refuses in another user's checkout.
    let git = |args: [&str; 2]| {
        output(Command::new("git").args(["-c", "safe.directory=*"]).args(args).current_dir(root))
    };
    check_status(&git(["status", "--porcelain"])?)?;
    Ok(git(["rev-parse", "HEAD"])?.trim().to_owned())
}

/// The pages themselves may differ, so that several partial runs of one commit add up.
fn check_status(porcelain: &str) -> Result<()> {
    let paths = porcelain.lines().filter_map(|line| line.get(3..));
    let changed: Vec<&str> = paths.filter(|path| ![PAGE, README].contains(path)).collect();
    ensure!(changed.is_empty(), "figures need a commit, but these have changed: {}", changed.join(", "));
    Ok(())
}

/// `version` is the output of `isopod version`.
fn check_version(version: &str, commit: &str) -> Result<()> {
    let built = version.lines().find_map(|line| line.strip_prefix("commit ")).unwrap_or("unknown");
    ensure!(built == commit, "the binary is of commit {built}, but the checkout is at {commit}");
    Ok(())
}

fn machine() -> Result<String> {
    let field = |path: &str, name: &str| {
        let text = std::fs::read_to_string(path).ok()?;
        Some(text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'))?.1.trim().to_owned())
    };
    // arm64 has no model name.
    let cpu = field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let memory = field("/proc/meminfo", "MemTotal").context("failed to read the size of memory")?;
    let gibibytes = memory.trim_end_matches(" kB").parse::<f64>()? / f64::from(1 << 20);
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let kernel = release.trim().split(['.', '-']).take(2).collect::<Vec<_>>().join(".");
    let cgroup = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { 2 } else { 1 };
    let cores = std::thread::available_parallelism()?;
    Ok(format!("{cores} cores of {cpu}, {gibibytes:.0} GiB, Linux {kernel}, cgroup v{cgroup}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_other_than_to_the_pages_are_refused() {
        check_status("").unwrap();
        check_status(" M README.md\nM  docs/performance.md\n").unwrap();
        let error = check_status(" M README.md\n M Cargo.toml\n?? src/new.rs\n").unwrap_err();
        assert!(error.to_string().ends_with(": Cargo.toml, src/new.rs"), "{error}");
    }

    #[test]
    fn binary_of_another_commit_is_refused() {
        let check = |commit| check_version(&format!("isopod 0.1.0\ncommit {commit}\nKubernetes v1\n"), "abc");
        assert_eq!(["abc", "abd", "abc-dirty"].map(|commit| check(commit).is_ok()), [true, false, false]);
    }
}
