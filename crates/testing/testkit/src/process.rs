//! Child processes that end with the test, also when it fails.

use anyhow::{Context, Result};
use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A child process. Dropping it sends SIGKILL, so it gets no flush and no graceful shutdown.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts the command, without standard input.
    pub fn start(command: &mut Command) -> Result<Self> {
        command.stdin(Stdio::null()).spawn().map(Self).with_context(|| format!("failed to start {command:?}"))
    }

    /// Starts the command, whose output replaces the file `log`.
    pub fn start_logged(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        Self::start(command.stdout(log.try_clone()?).stderr(log))
    }

    /// Whether it has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Kills it unless it has exited, and waits for its end.
    pub fn stop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Processes in the order of their start. The last is killed first, so that no client outlives its server.
#[derive(Debug, Default)]
pub struct Processes(pub Vec<Process>);

impl Drop for Processes {
    fn drop(&mut self) {
        self.0.iter_mut().rev().for_each(Process::stop);
    }
}
