//! No controller changes what belongs to users, as a write from a stale cache without a precondition would.
//!
//! The rule compares the states before and after one write, so no fault excuses it.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::core::Node;

use super::predicates::author;
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, World, describe};

/// The kinds whose `spec` no simulated controller writes unasked.
const SPECIFIED_BY_USERS: [&str; 7] =
    ["Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob", "PodDisruptionBudget", "ResourceQuota"];

pub(super) struct Overwrites;

impl Check for Overwrites {
    fn observe(&mut self, occurrence: &Occurrence, _: &World) -> Verdict {
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        let (Some(old), Some(new)) = (&write.old, &write.new) else { return Ok(()) };
        let is_by_controller =
            matches!(author(write), Some(Component::ControllerManager(_) | Component::Scheduler(_)));
        // Their controllers replace all the metadata of Endpoints and slices.
        if !is_by_controller || write.is_routine() || matches!(write.kind, "Endpoints" | "EndpointSlice") {
            return Ok(());
        }
        let [before, after] = [old, new].map(|object| entries(write.kind, object));
        require(before == after, "controller-keeps-entries-of-users", || {
            format!("{} had {before:?} and gets {after:?}", describe(new))
        })?;
        let rolls_back = old.metadata().annotations().contains_key("deprecated.deployment.rollback.to");
        let is_kept = rolls_back || !SPECIFIED_BY_USERS.contains(&write.kind) || old["spec"] == new["spec"];
        require(is_kept, "controller-keeps-spec-of-user", || describe(new))
    }
}

/// The labels, finalizers, taints and cordon that only users set.
fn entries(kind: &str, object: &Value) -> Vec<String> {
    let meta = object.metadata();
    let labels = meta.labels().keys().filter(|key| !key.contains('/') && !key.ends_with("-hash"));
    let mut all: Vec<_> = labels.map(|key| format!("{key}={:?}", meta.labels().get(key))).collect();
    all.extend(meta.finalizers().to_strings().into_iter().filter(|name| name.contains(".example/")));
    if kind == "Node" {
        let spec = Node::of(object).spec();
        let taints = spec.taints().iter().filter(|taint| {
            !taint.key().starts_with("node.kubernetes.io/") || taint.key().ends_with("/out-of-service")
        });
        all.extend(taints.map(|taint| format!("{}:{}", taint.key(), taint.effect().text())));
        all.extend(spec.unschedulable().then(|| "unschedulable".to_owned()));
    }
    all.sort();
    all
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, namespaced};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn a_controller_removes_only_its_own_taints() {
        for (key, expected) in
            [("node.kubernetes.io/not-ready", ""), ("mine", "controller-keeps-entries-of-users")]
        {
            let mut scene = Scene::new(Overwrites);
            scene.put("Node", named("n0").spec(json!({"taints": [{"key": key, "effect": "NoSchedule"}]})));
            assert_eq!(scene.write(controller("node-controller"), "Node", named("n0")), expected);
        }
    }

    #[test]
    fn a_controller_does_not_scale_a_deployment_back() {
        let mut scene = Scene::new(Overwrites);
        let sized = |replicas: i64| namespaced("web").spec(json!({"replicas": replicas}));
        scene.put("Deployment", sized(2));
        let verdict = scene.write(controller("deployment-controller"), "Deployment", sized(1));
        assert_eq!(verdict, "controller-keeps-spec-of-user");
    }
}
