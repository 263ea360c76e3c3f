//! Runs the programs of a host firewall.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use isopod_netfilter::NftablesError;
use isopod_netfilter::netlink::NetlinkError;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The longest that a program may run, including its wait for a lock or for firewalld. `firewall-cmd` takes
/// seconds of CPU time on a slow machine, and pods are cut off until one call has finished.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Why the host firewall could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    /// A program is missing or timed out.
    #[error("failed to run {program}")]
    Run {
        /// Its name.
        program: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// A program reported an error.
    #[error("{program} failed: {message}")]
    Refused {
        /// Its name.
        program: String,
        /// Its error output.
        message: String,
    },
    /// A table cannot be changed.
    #[error("only the program that owns the nftables table {0} can change it")]
    Owned(String),
    /// The ruleset cannot be listed.
    #[error("failed to list the nftables ruleset")]
    List(#[from] NetlinkError),
    /// The kernel refused the rules.
    #[error(transparent)]
    Nftables(#[from] NftablesError),
    /// The record of what was added to firewalld cannot be written.
    #[error("failed to record the changes to firewalld")]
    Record(#[source] io::Error),
}

impl FirewallError {
    pub(super) fn is_not_installed(&self) -> bool {
        matches!(self, Self::Run { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// Runs a program with `input`, and returns its output.
pub(super) async fn run(program: &str, arguments: &[&str], input: &str) -> Result<String, FirewallError> {
    let finished = async {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        let mut stdin = child.stdin.take().expect("stdin is piped");
        let feed = async move {
            // If the process has already failed, its exit code reports that.
            let _ = stdin.write_all(input.as_bytes()).await;
        };
        tokio::time::timeout(TIMEOUT, async { tokio::join!(feed, child.wait_with_output()).1 }).await?
    };
    let output: io::Result<_> = finished.await;
    let output = output.map_err(|source| FirewallError::Run { program: program.to_owned(), source })?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(FirewallError::Refused { program: program.to_owned(), message });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
