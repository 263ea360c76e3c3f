//! Reports type-checking warnings in the status of ValidatingAdmissionPolicies.

use isopod_api::view::View;
use isopod_api::view::admissionregistration::{
    ExpressionWarning, TypeChecking, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyStatus,
};

use crate::plan::{Action, Plan};
use isopod_api::kind::ApiObject;

/// Whether a policy has changed since it was last type-checked.
pub fn is_due(policy: &ValidatingAdmissionPolicy) -> bool {
    let seen = policy.status().observed_generation();
    !policy.deleting() && policy.metadata().generation() > seen
}

/// Writes the type-checking warnings, each with its field, to the status. An empty result is written too, because
/// clients wait for it.
pub fn reconcile(policy: &ValidatingAdmissionPolicy, found: Vec<(String, String)>) -> Plan {
    let mut plan = Plan::nothing();
    if !is_due(policy) {
        return plan;
    }
    let warnings = found.into_iter().map(|(field_ref, warning)| {
        ExpressionWarning::default()
            .with(ExpressionWarning::FIELD_REF, field_ref)
            .with(ExpressionWarning::WARNING, warning)
    });
    let warnings: Vec<ExpressionWarning> = warnings.collect();
    let generation = policy.generation();
    let mut policy = policy.clone();
    let status = policy.status_mut();
    status.set(ValidatingAdmissionPolicyStatus::OBSERVED_GENERATION, generation);
    status.set(
        ValidatingAdmissionPolicyStatus::TYPE_CHECKING,
        TypeChecking::default().with_or_omit(TypeChecking::EXPRESSION_WARNINGS, warnings),
    );
    plan.push(Action::update_status(&policy));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn type_checking_status_is_written_once_per_generation() {
        let policy = |generation: i64, observed: i64| -> ValidatingAdmissionPolicy {
            ValidatingAdmissionPolicy::from_json(json!({"metadata": {"name": "p", "generation": generation},
                "status": {"observedGeneration": observed}}))
        };
        assert!(reconcile(&policy(2, 2), Vec::new()).steps.is_empty());
        let plan = reconcile(&policy(2, 1), Vec::new());
        let crate::plan::Step::One(Action {
            write: crate::plan::Write::Update { body, subresource, .. },
            ..
        }) = &plan.steps[0]
        else {
            panic!("{plan:?}")
        };
        assert_eq!(*subresource, Some("status"));
        assert_eq!(body.value()["status"], json!({"observedGeneration": 2, "typeChecking": {}}));
    }
}
