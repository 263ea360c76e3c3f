//! A StatefulSet or CronJob that waits for a broken pod of an old template.

use isopod_api::view::View;
use isopod_api::view::apps::StatefulSet;
use isopod_api::view::batch::CronJob;
use isopod_api::view::batch::Job;
use isopod_api::view::core::Pod;

use crate::workloads::case::Case;
use crate::workloads::kinds::find;
use crate::workloads::scope::Scope;
use crate::{Cause, Resource, Step, Subject, Verdict};

const STUCK: Cause = Cause::StuckOnOldRevision;

pub(super) fn check(scope: &Scope, subject: &Subject, set: &StatefulSet, steps: &[Step]) -> Option<Step> {
    let status = set.status();
    if status.ready_replicas() >= status.replicas()
        || status.updated_replicas() >= status.replicas()
        || status.update_revision().is_empty()
    {
        return None;
    }
    // A StatefulSet waits for a broken pod even after its template is corrected.
    let failing = steps
        .iter()
        .filter(|step| step.verdict == Verdict::Problem && step.subject.as_ref() == Some(subject));
    // Another template does not help a pod that its node holds.
    let failing =
        failing.filter(|step| !matches!(step.cause, Some(Cause::NodeNotReady | Cause::StuckTerminating)));
    let partition = set.spec().update_strategy().rolling_update().partition().unwrap_or(0);
    let (old, name) =
        failing.flat_map(|step| step.pods.iter().map(move |name| (step, name))).find(|(_, name)| {
            let is_held = name
                .rsplit('-')
                .next()
                .and_then(|end| end.parse::<i64>().ok())
                .is_some_and(|ordinal| ordinal < partition);
            let pod = scope.facts.get::<Pod>(&Resource::PODS, &subject.namespace, name).ok().flatten();
            let revision = pod.and_then(|pod| pod.metadata().labels().get("controller-revision-hash"));
            !is_held && revision.is_some_and(|revision| revision != status.update_revision())
        })?;
    let mut step = Step::problem(
        STUCK,
        subject.clone(),
        format!("pod {name} fails with an old template, and is not replaced until it is ready"),
    );
    step.pods = vec![name.clone()];
    let step = step.with_details([old.message.clone()].into_iter().chain(old.details.iter().cloned()));
    Some(step.with_hint(format!(
        "if the new template fixes the failure, run `kubectl -n {} delete pod {name}`",
        subject.namespace
    )))
}

/// Replaces the problem of a CronJob's pod if the CronJob's template has been changed since.
pub(in crate::workloads) fn of_run(case: &Case, problem: &Step) -> Option<Step> {
    let scope = case.scope;
    let is_active_run = Resource::CRON_JOBS.has(&case.owner) && !isopod_rules::pod::is_terminal(case.pod);
    let cron = is_active_run.then(|| find(&case.owner, scope.facts))?.ok()??;
    let job = scope.parent(case.pod.json()).ok()??;
    let is_changed = scope.facts.unchanged_for(cron, &["spec"])
        <= scope.age(job.metadata().creation_timestamp())
        && job.view::<Job>().spec().template().spec()
            != cron.view::<CronJob>().spec().job_template().spec().template().spec();
    let name = job.metadata().name();
    let effect = if cron.view::<CronJob>().spec().concurrency_policy().text() == "Forbid" {
        ", and blocks every new run"
    } else {
        ""
    };
    is_changed.then(|| {
        let hint = format!(
            "if the new template fixes the failure, run `kubectl -n {} delete job {name}`",
            case.namespace()
        );
        let step = case.problem(STUCK, format!("Job {name} fails with an old template{effect}"), hint);
        step.with_details([problem.message.clone()].into_iter().chain(problem.details.iter().cloned()))
    })
}

/// Takes a stuck pod out of the step with its old cause, whose advice the new template may have followed.
pub(super) fn supersede(stuck: &Step, steps: &mut Vec<Step>) {
    if stuck.cause != Some(STUCK) {
        return;
    }
    steps.retain_mut(|step| {
        if step.subject != stuck.subject || step.pods.is_empty() {
            return true;
        }
        step.pods.retain(|name| !stuck.pods.contains(name));
        !step.pods.is_empty()
    });
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use crate::workloads::examples::{object, survey};

    #[test]
    fn stateful_set_is_stuck_only_on_a_pod_of_an_old_revision() {
        let is_stuck = |revision: &str| {
            let mut pod = crate::workloads::examples::crashed(json!({}), "Error", 1, "");
            pod["metadata"]["labels"] = json!({"controller-revision-hash": revision});
            pod["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "controller": true}]);
            let set = object(
                "StatefulSet",
                "db",
                json!({"replicas": 1}),
                json!({"replicas": 1, "updateRevision": "new"}),
            );
            let answer = survey([pod, set]);
            assert_eq!(answer.matches("problem ").count(), 1, "{answer}");
            assert!(answer.contains("exited with code 1"), "{answer}");
            answer.contains("StuckOnOldRevision")
        };
        assert!(is_stuck("old"));
        assert!(!is_stuck("new"));
    }
}
