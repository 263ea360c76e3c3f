//! A rollout that does not go on.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::apps::DeploymentStatus;
use isopod_api::view::apps::{DaemonSet, StatefulSet};

use crate::phrases::counted;
use crate::workloads::scope::{Scope, condition};
use crate::workloads::text::quote;
use crate::{Cause, Resource, Step, Subject};

/// Seconds in which a controller creates the pods of a workload.
const CREATION_MAX: i64 = 120;

pub(super) fn check(
    scope: &Scope,
    resource: &Resource,
    subject: &Subject,
    object: &Value,
    steps: &[Step],
) -> Option<Step> {
    let is_explained = || steps.iter().any(|step| step.explains(subject));
    let stuck = match Resource::STATEFUL_SETS.has(subject) {
        true => super::old_revision::check(scope, subject, object.view(), steps),
        false => past_deadline(subject, object).filter(|_| !is_explained()),
    };
    stuck.or_else(|| held(resource, subject, object)).or_else(|| {
        let workload = Deployment::of(object);
        let (has, wanted) = (workload.status().replicas(), workload.spec().replicas()?);
        let is_silent = has < wanted
            && resource.has(subject)
            && workload.status().has(DeploymentStatus::OBSERVED_GENERATION)
            && scope.facts.unchanged_for(object, &["spec"]) > CREATION_MAX
            && steps
                .iter()
                .all(|step| step.subject.as_ref() != Some(subject) && !step.affects.contains(subject));
        is_silent.then(|| {
            Step::unexplained(
                subject.clone(),
                format!("it has {has} of {wanted} pods, and no event says why"),
            )
        })
    })
}

/// A strategy that leaves pods on an old template.
fn held(resource: &Resource, subject: &Subject, object: &Value) -> Option<Step> {
    let outdated = if *resource == Resource::STATEFUL_SETS {
        let status = object.view::<StatefulSet>().status();
        status.replicas() - status.updated_replicas()
    } else if *resource == Resource::DAEMON_SETS {
        let status = object.view::<DaemonSet>().status();
        status.current_number_scheduled() - status.updated_number_scheduled()
    } else {
        0
    };
    let strategy = StatefulSet::of(object).spec().update_strategy();
    let (why, hint) = match strategy.rolling_update().partition().filter(|partition| *partition >= outdated) {
        _ if outdated <= 0 => return None,
        _ if strategy.type_().text() == "OnDelete" => {
            ("`updateStrategy` is OnDelete".to_owned(), "delete the old pods, or use RollingUpdate")
        }
        Some(partition) => (format!("`rollingUpdate.partition` is {partition}"), "lower the partition to 0"),
        None => return None,
    };
    let message =
        format!("the old template stays on {}, because {why}", counted(outdated.unsigned_abs(), "pod"));
    Some(Step::warning(Cause::RolloutHeld, subject.clone(), message).with_hint(hint))
}

fn past_deadline(subject: &Subject, object: &Value) -> Option<Step> {
    let stalled =
        condition(object, "Progressing", "False").filter(|one| one.reason() == "ProgressDeadlineExceeded")?;
    Some(
        Step::problem(
            Cause::RolloutStuck,
            subject.clone(),
            format!("the rollout is past its deadline: {}", quote(stalled.message())),
        )
        .with_hint("check the new pods, or roll back with `kubectl rollout undo`"),
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{object, survey};

    #[test]
    fn deadline_is_named_without_a_better_cause() {
        let answer = survey([object(
            "Deployment",
            "web",
            json!({}),
            json!({"conditions": [{"type": "Progressing", "status": "False", "reason": "ProgressDeadlineExceeded", "message": "timed out"}]}),
        )]);
        expect![[r#"
            problem RolloutStuck: the rollout is past its deadline: timed out
              hint: check the new pods, or roll back with `kubectl rollout undo`
        "#]]
        .assert_eq(&answer);
    }
}
