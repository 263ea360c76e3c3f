//! Reports type-checking warnings in the status of ValidatingAdmissionPolicies.

use k8s_openapi::api::admissionregistration::v1::{
    ExpressionWarning, TypeChecking, ValidatingAdmissionPolicy,
};

use crate::meta::Meta;
use crate::plan::{Action, Plan};

/// Whether a policy has changed since it was last type-checked.
pub fn is_due(policy: &ValidatingAdmissionPolicy) -> bool {
    let seen = policy.status.as_ref().and_then(|status| status.observed_generation).unwrap_or(0);
    !policy.deleting() && policy.metadata.generation.unwrap_or(0) > seen
}

/// Writes the type-checking warnings, each with its field, to the status. An empty result is written too, because
/// clients wait for it.
pub fn reconcile(policy: &ValidatingAdmissionPolicy, found: Vec<(String, String)>) -> Plan {
    let mut plan = Plan::nothing();
    if !is_due(policy) {
        return plan;
    }
    let warnings = found.into_iter().map(|(field_ref, warning)| ExpressionWarning { field_ref, warning });
    let warnings: Vec<ExpressionWarning> = warnings.collect();
    let mut policy = policy.clone();
    let status = policy.status.get_or_insert_default();
    status.observed_generation = policy.metadata.generation;
    status.type_checking =
        Some(TypeChecking { expression_warnings: Some(warnings).filter(|w| !w.is_empty()) });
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
            isopod_api::object::typed(&json!({"metadata": {"name": "p", "generation": generation},
                "status": {"observedGeneration": observed}}))
            .unwrap()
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
