//! Runs `nft`, one process per transaction with a timeout, and probes whether nftables is usable.
//!
//! `nft` 1.0.2 (Ubuntu 22.04) refuses `numgen` in a concatenation, with which kube-proxy picks an endpoint. For such a
//! version, scripts are rewritten to pass the number through the packet's priority, which has a data type of the same
//! size and byte order. Map elements are therefore the same, and only the first packet of a connection is affected.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Longest one transaction may take. Ten thousand Services load in under a second.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of nft's error output that is reported.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// Whether the installed `nft` has refused `numgen` in a concatenation.
static NEEDS_TYPED_KEYS: AtomicBool = AtomicBool::new(false);

/// One rule of every sort that the pod network and kube-proxy write.
const SAMPLE: &str = "\
add table ip isopod-probe
add map ip isopod-probe endpoints { typeof ip daddr . meta l4proto . tcp dport . numgen random mod 2 : ip daddr . tcp dport ; }
add map ip isopod-probe verdicts { type ipv4_addr . inet_proto . inet_service : verdict ; }
add set ip isopod-probe ranges { type ipv4_addr . ipv4_addr ; flags interval ; }
add set ip isopod-probe clients { type ipv4_addr . inet_proto . inet_service . ipv4_addr ; flags interval ; }
add map ip isopod-probe seen { typeof ip daddr . ip saddr : ip daddr . tcp dport ; flags dynamic,timeout ; size 16 ; }
add chain ip isopod-probe balance
add rule ip isopod-probe balance dnat ip to ip daddr . meta l4proto . tcp dport . numgen random mod 2 map @endpoints
add chain ip isopod-probe pre { type nat hook prerouting priority -100 ; }
add rule ip isopod-probe pre ip daddr . meta l4proto . th dport vmap @verdicts
add rule ip isopod-probe pre fib daddr type local return
add chain ip isopod-probe post { type nat hook postrouting priority 100 ; }
add rule ip isopod-probe post ct status dnat masquerade fully-random
add chain ip isopod-probe pass { type filter hook forward priority 0 ; }
add rule ip isopod-probe pass ct state new update @seen { ct original ip daddr . ct original ip saddr timeout 9s : ip daddr . tcp dport }
add rule ip isopod-probe pass ip saddr . ip daddr @ranges reject
add rule ip isopod-probe pass ip daddr . ip protocol . th dport . ip saddr != @clients drop
";

/// An error from running `nft`.
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    /// The `nft` binary is not installed.
    #[error("the program nft is not installed (Debian package nftables)")]
    Missing,
    /// It could not be run.
    #[error("cannot run nft")]
    Run(#[source] std::io::Error),
    /// It timed out.
    #[error("nft timed out after {} s", TIMEOUT.as_secs())]
    Timeout,
    /// It rejected the input; holds its error output.
    #[error("nft refused: {0}")]
    Refused(String),
}

impl From<std::io::Error> for NftError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::NotFound { Self::Missing } else { Self::Run(error) }
    }
}

/// Checks that this process can use all nftables features that a node needs, and returns the version of `nft`.
/// Changes nothing.
pub async fn probe() -> Result<String, NftError> {
    let version = run(&["--version"], "").await?;
    // The kernel validates the whole transaction without committing it.
    run_script(&["--check", "-f", "-"], SAMPLE).await?;
    Ok(version.trim().to_owned())
}

/// Applies `script` as one transaction.
pub async fn apply(script: &str) -> Result<(), NftError> {
    run_script(&["-f", "-"], script).await
}

async fn run_script(args: &[&str], script: &str) -> Result<(), NftError> {
    if !NEEDS_TYPED_KEYS.load(Ordering::Relaxed) {
        match run(args, script).await {
            Err(NftError::Refused(message)) if message.contains("variable sized data types (integer)") => {
                NEEDS_TYPED_KEYS.store(true, Ordering::Relaxed);
            }
            other => return other.map(drop),
        }
    }
    run(args, &with_typed_keys(script)).await.map(drop)
}

/// Replaces `numgen` at the end of a map's key with `meta priority`, which rules set to the number first.
fn with_typed_keys(script: &str) -> String {
    let rewrite = |line: &str| {
        let (before, rest) = line.split_once(" . numgen ")?;
        let (number, after) = rest.split_at(rest.find(" map @").or_else(|| rest.find(" : "))?);
        let before = before.replacen(" dnat ", &format!(" meta priority set numgen {number} dnat "), 1);
        Some(format!("{before} . meta priority{after}"))
    };
    script.lines().map(|line| rewrite(line).unwrap_or_else(|| line.to_owned()) + "\n").collect()
}

/// Runs `nft` with `args` and `input`, and returns its output.
pub async fn run(args: &[&str], input: &str) -> Result<String, NftError> {
    let mut child = Command::new("nft")
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let feed = async move {
        // If the process has already failed, its exit code reports that.
        let _ = stdin.write_all(input.as_bytes()).await;
    };
    let both = async { tokio::join!(feed, child.wait_with_output()).1 };
    let output = tokio::time::timeout(TIMEOUT, both).await.map_err(|_| NftError::Timeout)??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let mut message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    Err(NftError::Refused(format!("{}: {message}", output.status)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::isolated;

    /// In a network namespace, which needs root.
    #[test]
    fn scripts_for_nft_1_0_2() {
        let script = "add map ip t m { typeof tcp dport . numgen random mod 2 : ip daddr ; }\n\
            add rule ip t c dnat ip to tcp dport . numgen random mod 4 offset 9 map @m\n\
            add rule ip t c accept\n";
        let wanted = "add map ip t m { typeof tcp dport . meta priority : ip daddr ; }\n\
            add rule ip t c meta priority set numgen random mod 4 offset 9 dnat ip to tcp dport . meta priority map @m\n\
            add rule ip t c accept\n";
        assert_eq!(with_typed_keys(script), wanted);
        isolated(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(apply(&with_typed_keys(SAMPLE))).unwrap();
        });
    }
}
