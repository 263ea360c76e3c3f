//! An object that was deleted and stays.

use isopod_api::Value;
use isopod_api::view::View;

use crate::workloads::scope::{Scope, condition};
use crate::workloads::text::quote;
use crate::{Cause, Step, Subject};

pub(in crate::workloads) fn check(scope: &Scope, subject: &Subject, object: &Value) -> Option<Step> {
    let metadata = object.metadata();
    let overdue = scope.age(metadata.deletion_timestamp().if_set()?);
    let name = metadata.name();
    let remaining = condition(object, "NamespaceFinalizersRemaining", "True")
        .or_else(|| condition(object, "NamespaceDeletionDiscoveryFailure", "True"));
    let (reason, hint, patience) = match (metadata.finalizers().first(), remaining) {
        (_, Some(remaining)) => (
            quote(remaining.message()),
            "run `isopod why` in the namespace, and repair the controller or API that the message names",
            120,
        ),
        (Some("kubernetes.io/pvc-protection"), _) => {
            ("a pod still uses it".to_owned(), "delete the pods that mount the claim", 120)
        }
        (Some(finalizer @ ("foregroundDeletion" | "orphan" | "batch.kubernetes.io/job-tracking")), _) => (
            format!("it waits for the finalizer {finalizer}"),
            "check the object's dependents and owners",
            600,
        ),
        (Some(finalizer), _) => (
            format!("it waits for the finalizer {finalizer}"),
            "start the controller that owns the finalizer; removing the finalizer by hand skips its clean-up",
            20,
        ),
        (None, _) => ("it has not ended yet".to_owned(), "run `isopod status` on its node", 600),
    };
    let message = format!("{name} was deleted, but {reason}");
    Some(match overdue > patience {
        true => Step::problem(Cause::new("StuckTerminating"), subject.clone(), message).with_hint(hint),
        false => Step::waiting(Cause::new("Terminating"), subject.clone(), message),
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{EARLIER, pod, survey};

    #[test]
    fn finalizer_is_a_problem_only_after_a_while() {
        let answer = [EARLIER, crate::world::NOW]
            .map(|time| {
                let mut pod = pod(json!({}), json!({}));
                pod["metadata"]["deletionTimestamp"] = json!(time);
                pod["metadata"]["finalizers"] = json!(["example.com/hold"]);
                survey([pod])
            })
            .join("--\n");
        expect![[r#"
            problem StuckTerminating: web was deleted, but it waits for the finalizer example.com/hold
              hint: start the controller that owns the finalizer; removing the finalizer by hand skips its clean-up
            --
        "#]].assert_eq(&answer);
    }
}
