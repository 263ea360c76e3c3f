//! The certificates that could not be ordered by ACME.

use crate::assess::{NAMES_MAX, names};
use anyhow::Result;
use isopod_api::view::core::ConfigMap;
use isopod_client::{Api, Client};
use isopod_ingress_core::acme::schedule::{FAILURES, Failure};
use jiff::{SignedDuration, Timestamp};

/// A failure whose retry is this late has no issuer, as after `--acme-email` was removed.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// Sorted by Secret.
pub(super) async fn gather(client: &Client) -> Result<Vec<Failure>> {
    let map = Api::<ConfigMap>::namespaced(client.clone(), "kube-system").get_opt(FAILURES).await?;
    let map = map.unwrap_or_default();
    let mut failures: Vec<Failure> =
        map.data().iter().filter_map(|(_, text)| serde_json::from_str(text).ok()).collect();
    failures.sort_by(|a, b| a.secret.cmp(&b.secret));
    Ok(failures)
}

pub(super) fn assess(failures: &[Failure], now: Timestamp, warnings: &mut Vec<String>) {
    warnings.extend(failures.iter().take(NAMES_MAX).map(|Failure { secret, message, retry_at, .. }| {
        let next = match now.duration_since(*retry_at) < ABANDONED_AFTER {
            true => format!("next attempt at {retry_at:.0}"),
            false => format!(
                "and no server tries again (set --acme-email, or delete ConfigMap kube-system/{FAILURES})"
            ),
        };
        format!("failed to order the certificate of Secret {secret}, {next}: {message}")
    }));
    let more = failures.iter().skip(NAMES_MAX).map(|failure| failure.secret.as_str());
    warnings.extend(
        names(more.collect()).map(|names| format!("more certificates failed ({names}): -o json shows why")),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_that_no_server_retries_is_still_shown() {
        let failure = serde_json::json!({"secret": "a/b", "hosts": [], "directory": "", "message": "no DNS",
            "cause": "rejected", "rejections": 1, "outages": 0, "retryAt": Timestamp::UNIX_EPOCH});
        let mut warnings = Vec::new();
        assess(&[serde_json::from_value(failure).unwrap()], Timestamp::MAX, &mut warnings);
        assert!(warnings[0].contains("a/b, and no server tries again"), "{warnings:?}");
    }
}
