//! Invalidates, and later deletes, the token Secrets that Kubernetes generated before v1.24 and that nobody uses.
//!
//! A generated token is one that its ServiceAccount lists in `secrets`; tokens created by hand are never touched.
//! Matches upstream's legacy_serviceaccount_token_cleaner.go.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{ConfigMap, Pod, Secret, ServiceAccount};
use isopod_api::{Value, json};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

use crate::meta::{non_empty, until};
use crate::plan::{Action, PatchKind, Target, Tolerate};
use crate::token_secret;

/// The ConfigMap in kube-system that records since when the API server tracks the use of these tokens.
pub const TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

fn date(at: Timestamp) -> Date {
    Offset::UTC.to_datetime(at).date()
}

/// Whether a day ended more than `period` ago.
fn is_long_past(day: Date, period: Duration, now: Timestamp) -> bool {
    now.checked_sub(period).is_ok_and(|limit| day < date(limit))
}

/// Whether use has been tracked for a whole period, so that a missing record means that a token was not used.
pub fn is_tracked(tracking: &ConfigMap, period: Duration, now: Timestamp) -> bool {
    let since = tracking.data().get("since").and_then(|day| day.parse().ok());
    since.is_some_and(|since| is_long_past(since, period, now))
}

/// The write for one token Secret of `account`, if any. `pods` lists the pods of its namespace.
pub fn clean_up(
    secret: &Secret,
    account: &ServiceAccount,
    pods: impl FnOnce() -> Vec<Arc<Pod>>,
    period: Duration,
    now: Timestamp,
) -> Option<Action> {
    let is_generated = token_secret::belongs_to(secret, account)
        && account.secrets().iter().any(|listed| listed.name() == secret.name());
    let last_used = secret.labels().get(LAST_USED);
    let is_unused = until(now, secret.created()?) > period
        && last_used.is_none_or(|day| day.parse().is_ok_and(|day| is_long_past(day, period, now)));
    if !is_generated || !is_unused || secret.deleting() || pods().iter().any(|pod| uses(pod, secret.name())) {
        return None;
    }
    let changed = Tolerate { not_found: true, conflict: true, ..Tolerate::default() };
    let version = non_empty(secret.resource_version());
    let action = match secret.labels().get(INVALID_SINCE).and_then(|day| day.parse().ok()) {
        Some(day) if is_long_past(day, period, now) => Action::delete(secret).at_version(version),
        Some(_) => return None,
        None => {
            let labels = json!({ INVALID_SINCE: date(now).to_string() });
            let body = json!({ "metadata": { "resourceVersion": version, "labels": labels } });
            Action::patch(Target::of(secret), PatchKind::Merge, body)
        }
    };
    Some(action.tolerating(changed))
}

/// Whether a pod's spec refers to a Secret.
fn uses(pod: &Pod, secret: &str) -> bool {
    /// The fields that hold one reference to a Secret, or a list of them.
    const FIELDS: [&str; 6] =
        ["secret", "secretRef", "secretKeyRef", "nodePublishSecretRef", "imagePullSecrets", "azureFile"];
    fn refers(field: &str, value: &Value, secret: &str) -> bool {
        if let Some(items) = value.as_array() {
            return items.iter().any(|item| refers(field, item, secret));
        }
        let Some(object) = value.as_object() else { return false };
        FIELDS.contains(&field)
            && ["name", "secretName"].iter().any(|key| value[*key].as_str() == Some(secret))
            || object.into_iter().any(|(field, inner)| refers(field, inner, secret))
    }
    refers("", pod.spec().json(), secret)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Plan, Step, describe};

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    fn now() -> Timestamp {
        "2026-06-01T12:00:00Z".parse().unwrap()
    }

    fn verdict(metadata: Value, spec: Value) -> String {
        let mut secret = json!({"type": token_secret::TYPE, "metadata": {"name": "t", "resourceVersion": "1",
            "creationTimestamp": "2020-01-01T00:00:00Z", "annotations": {token_secret::ACCOUNT_NAME: "a"}}});
        isopod_api::patch::merge_patch(&mut secret, &json!({ "metadata": metadata }));
        let account = isopod_fixtures::named("a").uid("u").patch(json!({"secrets": [{"name": "t"}]})).build();
        let pods = || vec![Arc::new(Pod::from_json(json!({"metadata": {}, "spec": spec})))];
        let action = clean_up(&Secret::from_json(secret), &account, pods, YEAR, now());
        describe(&Plan { steps: action.map(Step::One).into_iter().collect(), ..Plan::nothing() })
    }

    #[test]
    fn an_unused_generated_token_is_invalidated_and_deleted_a_period_later() {
        let invalidated = format!(
            "patch secrets/t {{\"metadata\":{{\"labels\":{{\"{INVALID_SINCE}\":\"2026-06-01\"}},\"resourceVersion\":\"1\"}}}}\n"
        );
        for (metadata, want) in [
            (json!({}), invalidated.as_str()),
            (json!({"labels": {LAST_USED: "2025-05-31"}}), invalidated.as_str()),
            (json!({"labels": {INVALID_SINCE: "junk"}}), invalidated.as_str()),
            (json!({"labels": {INVALID_SINCE: "2025-05-31"}}), "delete secrets/t\n"),
            (json!({"labels": {INVALID_SINCE: "2025-06-01"}}), ""),
            (json!({"labels": {LAST_USED: "2025-06-01"}}), ""),
            (json!({"labels": {LAST_USED: "junk"}}), ""),
            (json!({"creationTimestamp": "2026-01-01T00:00:00Z"}), ""),
            (json!({"name": "manual"}), ""),
            (json!({"annotations": {token_secret::ACCOUNT_UID: "earlier"}}), ""),
        ] {
            assert_eq!(verdict(metadata.clone(), json!({"containers": [{"name": "t"}]})), want, "{metadata}");
        }
    }

    #[test]
    fn a_token_that_a_pod_refers_to_stays() {
        for spec in [
            json!({"volumes": [{"name": "v", "secret": {"secretName": "t"}}]}),
            json!({"volumes": [{"name": "v", "projected": {"sources": [{"secret": {"name": "t"}}]}}]}),
            json!({"initContainers": [{"name": "c", "envFrom": [{"secretRef": {"name": "t"}}]}]}),
            json!({"imagePullSecrets": [{"name": "t"}]}),
        ] {
            assert_eq!(verdict(json!({}), spec.clone()), "", "{spec}");
        }
    }

    #[test]
    fn tracking_must_have_lasted_a_period() {
        for (since, want) in [("2025-05-31", true), ("2025-06-01", false), ("junk", false)] {
            let tracking = ConfigMap::from_json(json!({"metadata": {}, "data": {"since": since}}));
            assert_eq!(is_tracked(&tracking, YEAR, now()), want, "{since}");
        }
    }
}
