//! Decides what the garbage collector does with one object, based on live reads.

use crate::meta::non_empty;
use isopod_api::view::View;
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::{Value, json};

use super::{FOREGROUND, ORPHAN};
use crate::plan::{Action, PatchKind, Propagation, Target, Tolerate, Write};

/// An object from a live read.
#[derive(Clone, Debug)]
pub struct LiveObject {
    /// Its resource, namespace and name.
    pub target: Target,
    /// Its metadata.
    pub meta: ObjectMeta,
}

/// The state of an owner, from a live read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    /// It exists.
    Solid,
    /// It does not exist, or another object has its name.
    Absent,
    /// It is waiting for its dependents to be deleted.
    Waiting,
    /// It does not exist, and its deletion was to keep this dependent.
    Orphaning,
}

fn gone() -> Tolerate {
    Tolerate { not_found: true, ..Tolerate::default() }
}

/// A merge patch of metadata that fails on a newer or another object.
fn patch(latest: &LiveObject, name: &str, value: Value) -> Action {
    let mut metadata = json!({
        "resourceVersion": latest.meta.resource_version(), "uid": latest.meta.uid(),
    });
    metadata[name] = value;
    Action::patch(latest.target.clone(), PatchKind::Merge, json!({ "metadata": metadata })).tolerating(gone())
}

fn without_finalizer(latest: &LiveObject, name: &str) -> Action {
    let left: Vec<&str> = latest.meta.finalizers().iter().filter(|finalizer| *finalizer != name).collect();
    patch(latest, "finalizers", json!(left))
}

fn without_owners(latest: &LiveObject, drop: impl Fn(&OwnerReference) -> bool) -> Action {
    let left: Vec<&OwnerReference> =
        latest.meta.owner_references().iter().filter(|owner| !drop(owner)).collect();
    patch(latest, "ownerReferences", json!(left))
}

fn delete(latest: &LiveObject, policy: Propagation) -> Action {
    Action::delete_at(latest.target.clone(), non_empty(latest.meta.uid()))
        .at_version(non_empty(latest.meta.resource_version()))
        .propagation(policy)
}

fn has_finalizer(meta: &ObjectMeta, name: &str) -> bool {
    meta.finalizers().contains(name)
}

/// Decides for an object that may be garbage. `owners` gives the state of each owner reference, in order;
/// `dependents` how many objects it owns itself.
pub fn decide(latest: &LiveObject, owners: &[OwnerState], dependents: usize) -> Option<Action> {
    let meta = &latest.meta;
    if owners.is_empty() {
        return None;
    }
    let references = meta.owner_references();
    if owners.contains(&OwnerState::Solid) || owners.contains(&OwnerState::Orphaning) {
        if owners.iter().all(|state| *state == OwnerState::Solid) {
            return None;
        }
        // It stays, with only the references to live owners.
        let drop: Vec<&str> = references
            .iter()
            .zip(owners)
            .filter(|(_, state)| **state != OwnerState::Solid)
            .map(|(owner, _)| owner.uid())
            .collect();
        return Some(without_owners(latest, |owner| drop.contains(&owner.uid())));
    }
    // Another deletion could replace the policy, and take the dependents that this one is to keep.
    if meta.is_deleting() && has_finalizer(meta, ORPHAN) {
        return None;
    }
    if owners.contains(&OwnerState::Waiting) && dependents > 0 {
        return Some(delete(latest, Propagation::Foreground));
    }
    let policy = if has_finalizer(meta, ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(meta, FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    Some(delete(latest, policy))
}

/// Breaks a cycle of objects that wait for each other, by making this one stop blocking its owners.
/// `None` if it blocks none.
pub fn break_circle(latest: &LiveObject) -> Option<Action> {
    latest.meta.owner_references().iter().find(|owner| owner.block_owner_deletion() == Some(true))?;
    let open: Vec<OwnerReference> = latest
        .meta
        .owner_references()
        .iter()
        .map(|owner| owner.clone().with(OwnerReference::BLOCK_OWNER_DELETION, false))
        .collect();
    Some(patch(latest, "ownerReferences", json!(open)))
}

/// A deletion or a removal of owner references, without its `resourceVersion` precondition, so that an object that is
/// updated often cannot escape. `None` unless the object changed from `before` to `now`, and kept its owners and the
/// finalizers that record a deletion policy.
pub fn regardless_of_version(failed: &Action, before: &ObjectMeta, now: &ObjectMeta) -> Option<Action> {
    if before.resource_version() == now.resource_version()
        || before.owner_references() != now.owner_references()
        || [ORPHAN, FOREGROUND]
            .into_iter()
            .any(|name| has_finalizer(before, name) != has_finalizer(now, name))
    {
        return None;
    }
    let Write::Patch { target, body, .. } = &failed.write else {
        return Some(failed.clone().at_version(None));
    };
    let body = body.value();
    let kept = body.metadata().owner_references().if_set()?;
    let is_kept = |owner: &OwnerReference| kept.iter().any(|kept| kept.uid() == owner.uid());
    let removed = before.owner_references().iter().filter(|owner| !is_kept(owner));
    let removed: Vec<Value> =
        removed.map(|owner| json!({ "$patch": "delete", "uid": owner.uid() })).collect();
    let patch = json!({ "metadata": { "uid": before.uid(), "ownerReferences": removed } });
    (!removed.is_empty())
        .then(|| Action::patch(target.clone(), PatchKind::Strategic, patch).tolerating(gone()))
}

/// Removes the foreground finalizer from an owner whose blocking dependents are gone.
pub fn unblock(latest: &LiveObject) -> Option<Action> {
    has_finalizer(&latest.meta, FOREGROUND).then(|| without_finalizer(latest, FOREGROUND))
}

/// The patches that orphan the dependents of `owner`, and the one that then removes its finalizer.
pub fn orphan(owner: &LiveObject, dependents: &[LiveObject]) -> (Vec<Action>, Option<Action>) {
    // A later deletion may have replaced the policy.
    if !has_finalizer(&owner.meta, ORPHAN) {
        return (Vec::new(), None);
    }
    let uid = owner.meta.uid().to_owned();
    let cut = dependents
        .iter()
        .filter(|dependent| dependent.meta.owner_references().iter().any(|o| o.uid() == uid))
        .map(|dependent| without_owners(dependent, |reference| reference.uid() == uid))
        .collect();
    (cut, Some(without_finalizer(owner, ORPHAN)))
}

#[cfg(test)]
mod tests {
    use super::super::{Graph, ObservedObject};
    use super::*;
    use crate::plan::describe;
    use crate::plan::{Plan, Resource};
    use std::collections::BTreeSet;

    fn meta(name: &str, owners: &[(&str, bool)], extra: Value) -> ObjectMeta {
        let owners: Vec<Value> = owners
            .iter()
            .map(|(uid, block)| {
                json!({"apiVersion": "v1", "kind": "ConfigMap", "name": uid, "uid": uid, "blockOwnerDeletion": block})
            })
            .collect();
        let object = isopod_fixtures::namespaced(name).uid(name).version("5");
        let object = object.metadata(json!({"ownerReferences": owners})).metadata(extra).json();
        ObjectMeta::from_json(object["metadata"].clone())
    }

    fn observe(graph: &mut Graph, meta: &ObjectMeta) -> (Vec<String>, Vec<String>) {
        let wants = graph.observe(&ObservedObject { api_version: "v1", kind: "ConfigMap", meta });
        (wants.delete.into_iter().collect(), wants.orphan.into_iter().collect())
    }

    fn latest(meta: ObjectMeta) -> LiveObject {
        let resource = Resource { group: String::new(), version: "v1".into(), plural: "configmaps".into() };
        LiveObject {
            target: Target { resource, namespace: Some("d".into()), name: meta.name().to_owned() },
            meta,
        }
    }

    fn show(action: Option<Action>) -> String {
        let mut plan = Plan::nothing();
        plan.steps.extend(action.map(crate::plan::Step::One));
        describe(&plan)
    }

    #[test]
    fn unknown_owner_is_looked_up_and_its_absence_enqueues_dependents() {
        let mut graph = Graph::default();
        assert_eq!(observe(&mut graph, &meta("child", &[("parent", false)], json!({}))).0, ["parent"]);
        assert!(graph.is_virtual("parent"));
        let parent = graph.id("parent").unwrap();
        assert_eq!(graph.absent(&parent).delete, BTreeSet::from(["child".to_owned()]));
        // The owner is observed late: nothing to do, and its deletion enqueues the child.
        assert!(observe(&mut graph, &meta("parent", &[], json!({}))).0.is_empty());
        assert_eq!(graph.remove("parent").delete, BTreeSet::from(["child".to_owned()]));
        assert_eq!(graph.remove("child").delete, BTreeSet::new());
        assert!(graph.is_empty());
    }

    #[test]
    fn a_late_dependent_of_a_deleted_owner_is_checked() {
        let mut graph = Graph::default();
        observe(&mut graph, &meta("parent", &[], json!({})));
        observe(&mut graph, &meta("early", &[("parent", false)], json!({})));
        graph.remove("parent");
        assert_eq!(observe(&mut graph, &meta("late", &[("parent", false)], json!({}))).0, ["parent"]);
    }

    #[test]
    fn a_failed_lookup_under_a_wrong_name_keeps_the_owner() {
        let mut graph = Graph::default();
        observe(&mut graph, &meta("parent", &[], json!({})));
        let misnamed = super::super::Id { name: "other".into(), ..graph.id("parent").unwrap() };
        graph.absent(&misnamed);
        assert_eq!(graph.len(), 1);
    }

    #[test]
    fn foreground_deletion_waits_for_blocking_dependents() {
        let mut graph = Graph::default();
        observe(&mut graph, &meta("parent", &[], json!({})));
        observe(&mut graph, &meta("child", &[("parent", true)], json!({})));
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [FOREGROUND]});
        assert_eq!(observe(&mut graph, &meta("parent", &[], going.clone())).0, ["child", "parent"]);
        assert_eq!(graph.blocking("parent"), ["child"]);
        assert!(graph.needs_look("parent"));
        assert_eq!(graph.remove("child").delete, BTreeSet::from(["parent".to_owned()]));
        assert!(graph.blocking("parent").is_empty());
        assert_eq!(
            show(unblock(&latest(meta("parent", &[], going)))),
            "patch configmaps/parent {\"metadata\":{\"finalizers\":[],\"resourceVersion\":\"5\",\"uid\":\"parent\"}}\n"
        );
    }

    #[test]
    fn every_deletion_of_an_object_held_by_a_finalizer_is_processed() {
        let mut graph = Graph::default();
        observe(&mut graph, &meta("child", &[("parent", false)], json!({})));
        let mut held = |finalizers: &[&str]| {
            let finalizers = [finalizers, &["example.org/hold"]].concat();
            let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers});
            let (delete, orphan) = observe(&mut graph, &meta("parent", &[], going));
            format!("{delete:?} {orphan:?}")
        };
        for _ in 0..2 {
            assert_eq!(held(&[FOREGROUND]), r#"["child", "parent"] []"#);
            assert_eq!(held(&[FOREGROUND]), r#"["parent"] []"#);
            assert_eq!(held(&[]), "[] []");
            assert_eq!(held(&[ORPHAN]), r#"[] ["parent"]"#);
            assert_eq!(held(&[ORPHAN]), r#"[] ["parent"]"#);
        }
    }

    #[test]
    fn orphaning_removes_owner_references_before_the_finalizer() {
        let mut graph = Graph::default();
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [ORPHAN]});
        assert_eq!(observe(&mut graph, &meta("parent", &[], going.clone())).1, ["parent"]);
        let child = meta("child", &[("parent", true), ("other", false)], json!({}));
        let (cut, release) = orphan(&latest(meta("parent", &[], going)), &[latest(child)]);
        assert!(
            show(cut.into_iter().next())
                .contains(r#""ownerReferences":[{"apiVersion":"v1","blockOwnerDeletion":false"#)
        );
        assert!(release.is_some());
    }

    #[test]
    fn object_is_deleted_only_when_no_solid_owner_remains() {
        use OwnerState::{Absent, Solid, Waiting};
        let object = latest(meta("child", &[("a", false), ("b", false)], json!({})));
        for (owners, dependents, want) in [
            (vec![Solid, Solid], 0, ""),
            (vec![], 0, ""),
            (vec![Absent, Absent], 0, "delete configmaps/child Background\n"),
            (vec![Absent, Waiting], 0, "delete configmaps/child Background\n"),
            (vec![Absent, Waiting], 2, "delete configmaps/child Foreground\n"),
        ] {
            assert_eq!(show(decide(&object, &owners, dependents)), want, "{owners:?}");
        }
        assert!(show(decide(&object, &[Solid, Absent], 0)).contains(r#""name":"a""#));
        assert!(
            show(decide(&object, &[OwnerState::Orphaning, Absent], 0)).contains(r#""ownerReferences":[]"#)
        );
    }

    #[test]
    fn update_that_keeps_the_owners_does_not_prevent_collection() {
        use OwnerState::{Absent, Solid};
        let owners = [("a", false), ("b", false)];
        let object = latest(meta("child", &owners, json!({})));
        let again = |states: &[OwnerState], owners: &[(&str, bool)], version: &str| {
            let now = meta("child", owners, json!({"resourceVersion": version}));
            regardless_of_version(&decide(&object, states, 0).unwrap(), &object.meta, &now)
        };
        let write = again(&[Absent, Absent], &owners, "6").unwrap().write;
        assert!(matches!(write, Write::Delete { uid: Some(_), resource_version: None, .. }));
        assert!(show(again(&[Solid, Absent], &owners, "6")).contains(r#"[{"$patch":"delete","uid":"b"}]"#));
        assert_eq!(again(&[Absent, Absent], &[("adopter", false)], "6"), None);
        assert_eq!(again(&[Absent, Absent], &owners, "5"), None);
    }

    #[test]
    fn nothing_is_orphaned_once_the_policy_is_replaced() {
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [FOREGROUND]});
        let child = latest(meta("child", &[("parent", true)], json!({})));
        assert_eq!(orphan(&latest(meta("parent", &[], going)), &[child]), (Vec::new(), None));
    }

    #[test]
    fn collection_does_not_override_an_orphan_deletion() {
        let owners = [("a", false)];
        let object = latest(meta("child", &owners, json!({})));
        let going = json!({"resourceVersion": "6", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [ORPHAN]});
        let now = latest(meta("child", &owners, going));
        let failed = decide(&object, &[OwnerState::Absent], 1).unwrap();
        assert_eq!(regardless_of_version(&failed, &object.meta, &now.meta), None);
        assert_eq!(decide(&now, &[OwnerState::Waiting], 1), None);
    }

    #[test]
    fn only_a_blocking_reference_can_close_a_cycle() {
        assert!(break_circle(&latest(meta("child", &[("a", true)], json!({})))).is_some());
        assert!(break_circle(&latest(meta("child", &[("a", false)], json!({})))).is_none());
    }

    #[test]
    fn an_owner_in_another_namespace_is_reported_in_either_order() {
        let owner = meta("parent", &[], json!({}));
        let child = meta("child", &[("parent", false)], json!({"namespace": "e"}));
        for order in [[&owner, &child], [&child, &owner]] {
            let mut graph = Graph::default();
            observe(&mut graph, order[0]);
            let wants =
                graph.observe(&ObservedObject { api_version: "v1", kind: "ConfigMap", meta: order[1] });
            assert_eq!(
                wants.events().map(|event| event.message).collect::<Vec<_>>(),
                [
                    r#"ownerRef [v1/ConfigMap, namespace: e, name: parent, uid: parent] does not exist in namespace "e""#
                ]
            );
        }
    }

    #[test]
    fn a_cluster_scoped_dependent_does_not_hide_an_absent_owner() {
        let mut graph = Graph::default();
        observe(&mut graph, &meta("global", &[("parent", false)], json!({"namespace": null})));
        assert_eq!(
            observe(&mut graph, &meta("child", &[("parent", false)], json!({}))).0,
            ["child", "parent"]
        );
    }
}
