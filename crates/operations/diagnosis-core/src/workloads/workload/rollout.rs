//! A rollout that does not go on.

use isopod_api::Value;

use crate::workloads::scope::{Scope, condition};
use crate::workloads::text::quote;
use crate::{Cause, Resource, Step, Subject, Verdict};

pub(super) fn check(scope: &Scope, subject: &Subject, object: &Value, steps: &[Step]) -> Option<Step> {
    let is_explained = || {
        steps.iter().any(|step| step.verdict == Verdict::Problem && step.subject.as_ref() == Some(subject))
    };
    if Resource::STATEFUL_SETS.has(subject) {
        return super::old_revision::check(scope, subject, object.view(), steps);
    }
    let stalled = condition(object, "Progressing", "False")
        .filter(|one| one.reason() == "ProgressDeadlineExceeded" && !is_explained())?;
    Some(
        Step::problem(
            Cause::new("RolloutStuck"),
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
