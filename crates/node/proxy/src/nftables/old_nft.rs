//! Detects an `nft` that could not list kube-proxy's usual rules.
//!
//! Rules are never written with `nft`. But an administrator may save the ruleset with it and load that at boot, and one
//! rule that it cannot parse then fails the host's whole firewall.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The first version that accepts `numgen` in a concatenation.
const FIRST_CURRENT: [u32; 3] = [1, 0, 3];

/// `nft --version` takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the `PATH` has an older `nft`.
pub(super) async fn is_installed() -> bool {
    let mut command = Command::new("nft");
    command.arg("--version").stdin(Stdio::null()).kill_on_drop(true);
    let running = isopod_files::blocking::run(|| command.output());
    let output = tokio::time::timeout(TIMEOUT, running).await;
    matches!(output, Ok(Ok(output)) if is_old(&String::from_utf8_lossy(&output.stdout)))
}

fn is_old(output: &str) -> bool {
    let version = output.strip_prefix("nftables v").and_then(|rest| rest.split_whitespace().next());
    let numbers: Option<Vec<u32>> =
        version.and_then(|text| text.split('.').map(|n| n.parse().ok()).collect());
    numbers.is_some_and(|numbers| numbers[..] < FIRST_CURRENT[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nft_before_1_0_3_is_detected_as_old() {
        let old = |version: &str| is_old(&format!("nftables v{version} (Lester Gooch)\n"));
        assert_eq!(
            ["0.9.8", "1.0.2", "1.0.3", "1.0.10", "1.1.1"].map(old),
            [true, true, false, false, false]
        );
        assert!(!is_old(""));
    }
}
