//! Pods that admission refuses to create.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::{DaemonSet, Deployment};
use isopod_api::view::batch::Job;

use crate::workloads::revision::REPLACE_FIRST;
use crate::workloads::scope::{Scope, condition, conditions, seen};
use crate::workloads::text::{between, quote};
use crate::{Cause, Step, Subject};

pub(super) fn check(scope: &Scope, subject: &Subject, object: &Value) -> Option<Step> {
    let message = match condition(object, "ReplicaFailure", "True") {
        Some(failure) => failure.message(),
        None if lacks_pods(subject, object) => {
            let failure = scope.event(object, |event| event.reason() == "FailedCreate")?;
            let later = scope
                .event(object, |event| event.reason() == "SuccessfulCreate" && seen(event) > seen(failure));
            later.is_none().then(|| failure.message())?
        }
        None => return None,
    };
    let problem = |cause, text: String| Step::problem(Cause::new(cause), subject.clone(), text);
    if let Some(account) = between(message, "serviceaccount \"", "\" not found") {
        return Some(super::service_account::explain(scope, subject, account));
    }
    let (_, cause, hint) = [
        ("exceeded quota", "QuotaExceeded", "lower the requests or the replicas, or raise the ResourceQuota"),
        (
            "failed quota",
            "QuotaNeedsRequests",
            "set those requests and limits on every container, or defaults in a LimitRange",
        ),
        (
            "usage per ",
            "LimitRangeViolated",
            "keep the requests and limits within the namespace's LimitRange",
        ),
        ("violates PodSecurity", "PodSecurityViolated", "set those fields in the pod's `securityContext`"),
        (
            "failed calling webhook",
            "WebhookUnreachable",
            "repair the webhook's Service, or delete its configuration if it was uninstalled",
        ),
        ("denied", "AdmissionDenied", "change the pod so that the policy allows it"),
        ("no PriorityClass", "PriorityClassNotFound", "correct `priorityClassName`, or create the class"),
        ("RuntimeClass", "RuntimeClassNotFound", "correct `runtimeClassName`, or create the class"),
        ("", "PodsRefused", "correct the reported error in the pod template"),
    ]
    .into_iter()
    .find(|(mark, ..)| message.contains(mark))?;
    let reason = message.split_once("is forbidden: ").map_or(message, |(_, reason)| reason);
    if cause == "PodSecurityViolated"
        && let Some((level, fields)) = reason.split_once("\": ")
    {
        let fields = fields.split_inclusive("), ").map(|field| field.trim_end_matches([',', ' ']).to_owned());
        return Some(
            problem(cause, format!("pods cannot be created: {level}\"")).with_details(fields).with_hint(hint),
        );
    }
    if !matches!(cause, "QuotaExceeded" | "QuotaNeedsRequests" | "LimitRangeViolated") {
        return Some(problem(cause, format!("pods cannot be created: {}", quote(reason))).with_hint(hint));
    }
    let hint = match cause == "QuotaExceeded" && is_surging(object.view()) {
        true => {
            format!("the old pods hold quota during the rollout: {REPLACE_FIRST}, or raise the ResourceQuota")
        }
        false => hint.to_owned(),
    };
    // The message has the numbers of a quota or LimitRange that may have changed since.
    let step = problem(cause, format!("the last attempt to create a pod was refused: {}", quote(reason)));
    Some(step.with_hint(format!(
        "{hint}; the controller retries with a back-off, so this error remains until the next attempt"
    )))
}

/// Whether a Deployment has all its pods, and needs one more for its rollout.
fn is_surging(deployment: &Deployment) -> bool {
    let (status, wanted) = (deployment.status(), deployment.spec().replicas());
    deployment.spec().strategy().is_set()
        && wanted.is_some_and(|wanted| status.replicas() >= wanted && status.updated_replicas() < wanted)
}

/// For the kinds that report a refusal only in events.
fn lacks_pods(subject: &Subject, object: &Value) -> bool {
    match subject.kind.as_str() {
        "StatefulSet" => {
            Some(object.view::<Deployment>().status().replicas())
                < object.view::<Deployment>().spec().replicas()
        }
        "DaemonSet" => {
            let status = object.view::<DaemonSet>().status();
            status.current_number_scheduled() < status.desired_number_scheduled().max(1)
        }
        "Job" | "CronJob" => {
            let job = object.view::<Job>();
            job.spec().template().is_set()
                && job.status().active() == 0
                && conditions(object).iter().all(|one| one.status() != "True")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{object, survey};

    #[test]
    fn refusal_is_classified() {
        let answer = ["pods \"a\" is forbidden: exceeded quota: small", "serviceaccount \"robot\" not found"]
            .map(|message| {
                survey([object(
                    "Deployment",
                    "web",
                    json!({}),
                    json!({"conditions": [{"type": "ReplicaFailure", "status": "True", "message": message}]}),
                )])
            })
            .concat();
        expect![[r#"
            problem QuotaExceeded: the last attempt to create a pod was refused: exceeded quota: small
              hint: lower the requests or the replicas, or raise the ResourceQuota; the controller retries with a back-off, so this error remains until the next attempt
            problem ServiceAccountNotFound: ServiceAccount robot does not exist
              fix: kubectl -n shop create serviceaccount robot
        "#]]
        .assert_eq(&answer);
    }
}
