//! ClusterRole aggregation.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::rbac::ClusterRole;
use isopod_api::{Value, json};
use isopod_apiserver_core::rbac::aggregate::aggregated_rules;
use isopod_client::ObjectKey;
use isopod_controller_manager_core::plan::{Action, PatchKind, Plan, Target};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// The service account, and the field manager of aggregated rules.
const ACCOUNT: &str = "clusterrole-aggregation-controller";

pub(crate) fn register(context: &Context) -> Option<Running> {
    let roles = context.informers.get::<ClusterRole>();
    let mut control = ControlLoop::new(context, "ClusterRoleAggregator", ACCOUNT);
    control.workers(1);
    let all = roles.store();
    control.on(&roles, move |queue, _| {
        // Any role may contribute to any aggregated role, and there are few of those.
        all.for_each(|role| {
            if role.aggregation_rule().is_set() {
                queue.add(ObjectKey::new("", role.name()));
            }
        });
    });
    let roles = roles.store();
    Some(control.run(move |key, _| {
        let mut plan = Plan::nothing();
        let Some(role) = roles.get(key).filter(|role| !role.deleting()) else { return plan };
        let all: Vec<Value> = roles.list().iter().map(|role| role.json().clone()).collect();
        if let Some(rules) = aggregated_rules(role.json(), &all) {
            let body = json!({ "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "rules": rules,
                "metadata": { "name": role.name(), "resourceVersion": role.resource_version() } });
            plan.push(Action::patch(Target::of(role.as_ref()), PatchKind::Apply(ACCOUNT), body));
        }
        plan
    }))
}
