//! The certificates that could not be ordered by ACME.

use anyhow::Result;
use isopod_client::Api;
use isopod_ingress_core::acme::schedule::{FAILURES, Failure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;

/// A failure whose retry is this late has no issuer any more, as after `--acme-email` was removed.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// Sorted by Secret.
pub(super) async fn gather(client: &kube::Client, now: Timestamp) -> Result<Vec<Failure>> {
    let map = Api::<ConfigMap>::namespaced(client.clone(), "kube-system").get_opt(FAILURES).await?;
    let texts = map.and_then(|map| map.data).unwrap_or_default().into_values();
    let mut failures: Vec<Failure> = texts.filter_map(|text| serde_json::from_str(&text).ok()).collect();
    failures.retain(|failure| now.duration_since(failure.retry_at) < ABANDONED_AFTER);
    failures.sort_by(|a, b| a.secret.cmp(&b.secret));
    Ok(failures)
}
