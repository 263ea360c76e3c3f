//! `kubectl rollout undo` and `kubectl rollout restart`. Both refuse a paused Deployment.

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::{ControllerRevision, ReplicaSet};
use jiff::Timestamp;
use serde_json::json;

use super::api::{Call, JSON_PATCH, STRATEGIC_PATCH};
use crate::world::{Objects, describe, kind_of};

const REVISION: &str = "deployment.kubernetes.io/revision";

/// The patch that restores the template of a revision, by default of the last but one.
pub(super) fn undo(workload: &Value, to_revision: Option<i64>, objects: &Objects) -> Result<Call, String> {
    refuse_paused(workload)?;
    let uid = workload.metadata().uid();
    let (media_type, history): (_, BTreeMap<_, _>) = if kind_of(workload) == "Deployment" {
        (JSON_PATCH, objects.controlled_by(uid).filter_map(revision_of).collect())
    } else {
        let revisions = objects.controlled_by::<ControllerRevision>(uid);
        (STRATEGIC_PATCH, revisions.map(|revision| (revision.revision(), json!(revision.data()))).collect())
    };
    let patch = match to_revision {
        Some(number) => history.get(&number),
        None => history.values().nth_back(1),
    };
    let patch = patch.ok_or_else(|| format!("{} has no such revision", describe(workload)))?;
    Call::patch(workload, media_type, patch.clone())
}

/// The patch that changes nothing in the template but an annotation.
pub(super) fn restart(workload: &Value, now: Timestamp) -> Result<Call, String> {
    refuse_paused(workload)?;
    let annotations = json!({"kubectl.kubernetes.io/restartedAt": format!("{now:.0}")});
    let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
    Call::patch(workload, STRATEGIC_PATCH, patch)
}

/// A ReplicaSet's revision, and the patch that gives its template to a Deployment.
fn revision_of(set: &ReplicaSet) -> Option<(i64, serde_json::Value)> {
    let number = set.metadata().annotations().get(REVISION)?.parse().ok()?;
    let mut template = json!(set.spec().template().json());
    template.pointer_mut("/metadata/labels")?.as_object_mut()?.remove("pod-template-hash");
    Some((number, json!([{"op": "replace", "path": "/spec/template", "value": template}])))
}

fn refuse_paused(workload: &Value) -> Result<(), String> {
    match workload["spec"]["paused"].as_bool() {
        Some(true) => Err(format!("{} is paused", describe(workload))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployment_returns_to_the_template_of_its_previous_revision() {
        let deployment = isopod_api::json!({"kind": "Deployment", "metadata": {"name": "web", "uid": "d"}});
        let mut objects = Objects::default();
        for revision in ["2", "9", "10"] {
            let set = json!({
                "kind": "ReplicaSet",
                "metadata": {"name": revision, "uid": revision, "annotations": {REVISION: revision},
                    "ownerReferences": [{"uid": "d", "controller": true}]},
                "spec": {"template": {"metadata": {"labels": {"v": revision, "pod-template-hash": "h"}}}},
            });
            objects.insert(set.to_string().parse().unwrap());
        }
        let labels = |to| {
            undo(&deployment, to, &objects).map(|call| call.body[0]["value"]["metadata"]["labels"].clone())
        };
        assert_eq!(labels(None), Ok(json!({"v": "9"})));
        assert_eq!(labels(Some(2)), Ok(json!({"v": "2"})));
        assert!(labels(Some(3)).is_err());
    }
}
