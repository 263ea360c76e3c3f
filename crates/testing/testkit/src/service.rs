//! Another project's server that runs beside a test.

use crate::Process;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A process that is killed when this is dropped.
#[derive(Debug)]
pub struct Service {
    _process: Process,
    log: PathBuf,
}

impl Service {
    /// Starts the command, whose output replaces the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        Ok(Self { _process: Process::start_logged(command, log)?, log: log.to_owned() })
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}
