//! Step-by-step binding tests that store PVCs and PVs as the API server would.

use super::*;
use crate::meta::non_empty;
use crate::plan::{Step, Write, describe};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{ObjectReference, PersistentVolumeClaimStatus, PersistentVolumeSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{OneOf, View};
use isopod_api::{Value, json};
use isopod_rules::volumes::SELECTED_NODE;

#[derive(Default)]
struct World {
    claims: Vec<Arc<PersistentVolumeClaim>>,
    volumes: Vec<Arc<PersistentVolume>>,
    classes: Vec<Arc<StorageClass>>,
    pods: Vec<Arc<Pod>>,
    reasons: Vec<String>,
}

fn object<T: View>(value: Value) -> Arc<T> {
    Arc::new(T::from_json(value))
}

fn claim_of(name: &str, spec: Value) -> Arc<PersistentVolumeClaim> {
    isopod_fixtures::claim(name).uid(&format!("uid-{name}")).patch(json!({"spec": spec})).arc()
}

fn volume_of(name: &str, spec: Value) -> Arc<PersistentVolume> {
    let base = json!({"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"], "persistentVolumeReclaimPolicy": "Retain"});
    isopod_fixtures::named(name).uid(name).spec(base).patch(json!({"spec": spec})).arc()
}

fn class_named(name: &str, mode: &str, default: bool) -> Arc<StorageClass> {
    let default = json!({"storageclass.kubernetes.io/is-default-class": default.to_string()});
    object(json!({"metadata": {"name": name, "annotations": default}, "provisioner": "example.com/disks",
        "volumeBindingMode": mode}))
}

impl World {
    /// Runs one round of reconciliation; returns whether anything changed.
    fn round(&mut self) -> bool {
        let mut plans: Vec<Plan> = Vec::new();
        plans.extend(self.claims.iter().map(|it| claim(it, &self.volumes, &self.classes, &self.pods)));
        plans.extend(self.volumes.iter().map(|it| {
            let held = it.spec().claim_ref();
            let claim = self.claims.iter().find(|claim| held.name() == claim.name());
            volume(it, claim.map(Arc::as_ref))
        }));
        let mut wrote = false;
        for plan in plans {
            for step in &plan.steps {
                let events = match step {
                    Step::Note(event) => vec![event],
                    Step::One(action) => action.on_ok.iter().collect(),
                    _ => vec![],
                };
                self.reasons.extend(events.iter().map(|event| event.reason.to_owned()));
            }
            for action in plan.actions() {
                wrote = true;
                let Write::Update { target, body, .. } = &action.write else { panic!("{}", describe(&plan)) };
                match target.resource.plural.as_str() {
                    "persistentvolumes" => replace(&mut self.volumes, &target.name, body.value()),
                    _ => replace(&mut self.claims, &target.name, body.value()),
                }
            }
        }
        wrote
    }
    fn settle(&mut self) {
        self.reasons.clear();
        assert!((0..20).any(|_| !self.round()), "it comes to rest");
    }
    /// `claim=volume(phase of the claim, of the volume)`, for each claim.
    fn describe_bindings(&self) -> String {
        let of = |claim: &Arc<PersistentVolumeClaim>| {
            let name = claim.spec().volume_name().to_owned();
            let volume = self.volumes.iter().find(|v| v.name() == name);
            let phase = claim.status().phase().if_set().map_or("Pending", OneOf::text);
            format!("{}={name}({phase},{})", claim.name(), volume.map_or("", |v| phase_of(v).text()))
        };
        self.claims.iter().map(of).collect::<Vec<_>>().join(" ")
    }
}

fn replace<T: BuiltInKind>(all: &mut [Arc<T>], name: &str, value: Value) {
    let at = all.iter().position(|object| object.name() == name).unwrap();
    all[at] = object(value);
}

#[test]
fn pvcs_bind_to_statically_provisioned_pvs() {
    let mut world = World {
        claims: vec![
            claim_of("a", json!({})),
            claim_of("b", json!({})),
            claim_of("named", json!({"volumeName": "n"})),
        ],
        volumes: vec![
            volume_of("v", json!({})),
            volume_of("n", json!({})),
            volume_of("kept", json!({"claimRef": {"namespace": "d", "name": "b"}})),
        ],
        ..World::default()
    };
    world.settle();
    assert_eq!(world.describe_bindings(), "a=v(Bound,Bound) b=kept(Bound,Bound) named=n(Bound,Bound)");
    let bound = world.claims[0].status();
    assert_eq!(bound.capacity().entry("storage").text(), "2Gi", "the claim has what the volume has");

    world.claims.remove(0);
    world.settle();
    assert_eq!(phase_of(&world.volumes[0]).text(), "Released");
    world.claims.push(claim_of("late", json!({})));
    world.settle();
    assert_eq!(world.reasons, ["FailedBinding"], "what others left is nobody's until people say so");
    world.volumes.remove(1);
    world.settle();
    assert_eq!(world.describe_bindings(), "b=kept(Bound,Bound) named=n(Lost,) late=(Pending,)");
}

#[test]
fn two_claims_never_share_a_volume() {
    let names = ["a", "b", "c"];
    let mut world = World {
        claims: names.iter().map(|name| claim_of(name, json!({}))).collect(),
        volumes: vec![volume_of("v", json!({})), volume_of("w", json!({}))],
        ..World::default()
    };
    // All objects are reconciled against the state before the round, so the last write wins.
    world.settle();
    let held: Vec<String> = world.claims.iter().filter_map(|c| non_empty(c.spec().volume_name())).collect();
    let mut different = held.clone();
    different.sort();
    different.dedup();
    assert_eq!((held.len(), different.len()), (2, 2), "{}", world.describe_bindings());
}

#[test]
fn storage_class_selects_the_binding_mode_and_provisioner() {
    let mut world = World {
        claims: vec![
            claim_of("any", json!({})),
            claim_of("now", json!({"storageClassName": "now"})),
            claim_of("never", json!({"storageClassName": ""})),
            claim_of("unknown", json!({"storageClassName": "unknown"})),
        ],
        classes: vec![
            class_named("later", "WaitForFirstConsumer", true),
            class_named("now", "Immediate", false),
        ],
        ..World::default()
    };
    world.settle();
    let asked = |world: &World, at: usize| world.claims[at].annotations().get(PROVISIONER).map(str::to_owned);
    assert_eq!(world.claims[0].spec().storage_class_name(), Some("later"));
    assert_eq!([asked(&world, 0), asked(&world, 1)], [None, Some("example.com/disks".to_owned())]);
    for reason in ["WaitForFirstConsumer", "ExternalProvisioning", "FailedBinding", "ProvisioningFailed"] {
        assert!(world.reasons.iter().any(|seen| seen == reason), "{reason} in {:?}", world.reasons);
    }
    let mut chosen = world.claims[0].as_ref().clone();
    set_annotation(chosen.metadata_mut(), SELECTED_NODE, "n");
    world.claims[0] = Arc::new(chosen);
    world.settle();
    assert_eq!(asked(&world, 0).as_deref(), Some("example.com/disks"));

    let provisioned = json!({"storageClassName": "later", "persistentVolumeReclaimPolicy": "Delete",
        "claimRef": {"namespace": "d", "name": "any", "uid": "uid-any"}});
    let mut provisioned = volume_of("made", provisioned).as_ref().clone();
    set_annotation(provisioned.metadata_mut(), PROVISIONED_BY, "example.com/disks");
    world.volumes.push(Arc::new(provisioned));
    world.settle();
    assert!(world.describe_bindings().starts_with("any=made(Bound,Bound)"), "{}", world.describe_bindings());
    world.claims.remove(0);
    world.settle();
    assert_eq!(phase_of(&world.volumes[0]).text(), "Released", "its provisioner deletes it");
}

#[test]
fn released_pv_without_a_deleter_fails() {
    let held = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "d", "name": "a", "uid": "u"}});
    let mut world = World { volumes: vec![volume_of("v", held)], ..World::default() };
    world.settle();
    assert_eq!(
        (phase_of(&world.volumes[0]).text(), world.reasons.as_slice()),
        ("Failed", &["VolumeFailedDelete".to_owned()][..])
    );
}

#[test]
fn in_tree_provisioners_are_migrated_to_csi_drivers() {
    let mut class = StorageClass::clone(&class_named("old", "Immediate", false));
    class.set(StorageClass::PROVISIONER, "kubernetes.io/gce-pd");
    let waits = claim_of("c", json!({"storageClassName": "old"}));
    let asked = claim(&waits, &[], &[Arc::new(class)], &[]);
    let update = asked.actions().next().unwrap();
    let Write::Update { body, .. } = &update.write else { panic!("{}", describe(&asked)) };
    assert_eq!(body.value()["metadata"]["annotations"][PROVISIONER], "pd.csi.storage.gke.io");

    let mut provisioned =
        PersistentVolume::clone(&volume_of("v", json!({"gcePersistentDisk": {"pdName": "d"}})));
    set_annotation(provisioned.metadata_mut(), PROVISIONED_BY, "kubernetes.io/gce-pd");
    let handed = volume(&provisioned, None);
    // The binder's role may update PVs, but not patch them.
    let Write::Update { body, .. } = &handed.actions().next().unwrap().write else {
        panic!("{}", describe(&handed))
    };
    assert_eq!(body.value()["metadata"]["annotations"][MIGRATED_TO], "pd.csi.storage.gke.io");
    set_annotation(provisioned.metadata_mut(), MIGRATED_TO, "pd.csi.storage.gke.io");
    assert!(!describe(&volume(&provisioned, None)).contains("migrated-to"));
}

#[test]
fn a_claim_is_not_bound_to_a_volume_that_is_being_deleted() {
    let mut deleted = PersistentVolume::clone(&volume_of("v", json!({})));
    deleted.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, jiff::Timestamp::UNIX_EPOCH);
    let plan = claim(&claim_of("c", json!({"volumeName": "v"})), &[Arc::new(deleted)], &[], &[]);
    let want = "Cannot bind to requested volume \"v\": the volume is marked for deletion \"v\"";
    assert_eq!(describe(&plan), format!("event VolumeMismatch {want}\nrequeue 15s\n"));
}

fn annotated<T: BuiltInKind>(object: &Arc<T>, name: &str, value: &str) -> Arc<T> {
    let mut object = T::clone(object);
    set_annotation(object.meta_mut(), name, value);
    Arc::new(object)
}

#[test]
fn binding_prefers_a_fitting_pre_bound_pv_then_fewest_access_modes() {
    let pre_bound = json!({"claimRef": {"namespace": "d", "name": "c"}, "storageClassName": "other"});
    let mut too_small = pre_bound.clone();
    too_small["capacity"] = json!({"storage": "1Mi"});
    let shareable =
        json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"], "capacity": {"storage": "1Gi"}});
    for (other, want) in [(pre_bound, "other"), (too_small, "plain"), (shareable, "plain")] {
        let volumes = vec![volume_of("other", other), volume_of("plain", json!({}))];
        let mut world = World { volumes, ..World::default() };
        world.settle();
        // A default class does not keep a PVC without a class from such PVs.
        world.classes.push(class_named("default", "Immediate", true));
        world.claims.push(claim_of("c", json!({})));
        world.settle();
        assert_eq!(world.describe_bindings(), format!("c={want}(Bound,Bound)"));
    }
}

#[test]
fn released_pvs_fail_only_if_no_plugin_can_reclaim_them() {
    let csi = json!({"driver": "d.example", "volumeHandle": "7"});
    for (policy, csi, provisioner, want) in [
        ("Delete", csi, "", "Released "),
        ("Delete", json!(null), "kubernetes.io/gce-pd", "Released "),
        ("Delete", json!(null), "kubernetes.io/glusterfs", "Failed VolumeFailedDelete"),
        ("Recycle", json!(null), "", "Failed VolumeFailedRecycle"),
    ] {
        let spec = json!({"persistentVolumeReclaimPolicy": policy, "csi": csi,
            "claimRef": {"namespace": "d", "name": "a", "uid": "u"}});
        let volumes = vec![annotated(&volume_of("v", spec), PROVISIONED_BY, provisioner)];
        let mut world = World { volumes, ..World::default() };
        world.settle();
        assert_eq!(format!("{} {}", phase_of(&world.volumes[0]).text(), world.reasons.concat()), want);
    }
}

#[test]
fn a_pre_bound_volume_outlives_a_claim_that_was_bound_elsewhere() {
    let held = json!({"claimRef": {"namespace": "d", "name": "c", "uid": "uid-c"}});
    let mut world = World {
        claims: vec![claim_of("c", json!({"volumeName": "w"}))],
        volumes: vec![volume_of("v", held), volume_of("w", json!({}))],
        ..World::default()
    };
    world.settle();
    world.claims.clear();
    world.settle();
    let held = world.volumes[0].spec().claim_ref();
    assert_eq!(
        (
            phase_of(&world.volumes[0]).text(),
            held.field(ObjectReference::NAME).get(),
            held.field(ObjectReference::UID).get()
        ),
        ("Available", Some("c"), None)
    );
}

#[test]
fn the_status_of_a_claim_follows_its_volume() {
    let gold = json!({"volumeAttributesClassName": "gold"});
    let mut world = World {
        claims: vec![claim_of("c", gold.clone())],
        volumes: vec![annotated(&volume_of("v", gold), PRE_RESIZE_CAPACITY, "1Gi")],
        ..World::default()
    };
    let status = |world: &World| json!(world.claims[0].status());
    world.settle();
    let mut want = json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "currentVolumeAttributesClassName": "gold"});
    assert_eq!(status(&world), want);
    let mut volume = PersistentVolume::clone(&world.volumes[0]);
    volume.spec_mut().set(PersistentVolumeSpec::ACCESS_MODES, ["ReadWriteMany"]);
    world.volumes[0] = Arc::new(volume.clone());
    world.settle();
    want["accessModes"] = json!(["ReadWriteMany"]);
    assert_eq!(status(&world), want);
    world.volumes.clear();
    world.settle();
    assert_eq!(status(&world), json!({"phase": "Lost"}));

    volume.remove(PersistentVolume::STATUS);
    world.volumes.push(Arc::new(volume));
    assert!(claim(&world.claims[0], &world.volumes, &[], &[]).is_idle(), "the PV becomes Bound first");
    world.settle();
    assert_eq!(world.describe_bindings(), "c=v(Bound,Bound)");
    assert!(status(&world)["currentVolumeAttributesClassName"].is_null());
}

#[test]
fn pending_pvcs_keep_reporting_the_reason_in_events() {
    let waiting = claim_of("c", json!({"storageClassName": "s"}));
    let check = |waiting: &PersistentVolumeClaim, mode: &str, provisioner: &str, pods: &[(&str, &str)]| {
        let class = (*class_named("s", mode, false)).clone().with(StorageClass::PROVISIONER, provisioner);
        let pod = |(name, node): &(&str, &str)| {
            object(json!({"metadata": {"name": name}, "spec": {"containers": [], "nodeName": node}}))
        };
        let pods: Vec<Arc<Pod>> = pods.iter().map(pod).collect();
        let text = describe(&claim(waiting, &[], &[Arc::new(class)], &pods));
        text.strip_suffix("\nrequeue 15s\n").unwrap_or_else(|| panic!("{text}")).to_owned()
    };
    assert_eq!(
        check(&waiting, "Immediate", "kubernetes.io/no-provisioner", &[]),
        "event ProvisioningFailed no volume plugin matched name: kubernetes.io/no-provisioner"
    );
    assert_eq!(
        check(&waiting, "WaitForFirstConsumer", "d.example", &[("b", ""), ("a", ""), ("placed", "n")]),
        "event WaitForPodScheduled waiting for pods a,b to be scheduled"
    );
    let asked = annotated(&waiting, PROVISIONER, "d.example");
    assert!(check(&asked, "Immediate", "d.example", &[]).starts_with("event ExternalProvisioning"));

    let raw = json!({"volumeMode": "Block", "claimRef": {"namespace": "d", "name": "c", "uid": "uid-c"}});
    let reasons = describe(&volume(&volume_of("v", raw), Some(&waiting)));
    assert_eq!(reasons.matches("event VolumeMismatch").count(), 2, "{reasons}");
}

#[test]
fn the_migration_annotation_follows_the_provisioner() {
    let old = annotated(&claim_of("old", json!({})), PROVISIONER_BETA, "kubernetes.io/gce-pd");
    let stale = annotated(&claim_of("stale", json!({})), PROVISIONER, "d.example");
    let mut world = World { claims: vec![old, annotated(&stale, MIGRATED_TO, "x")], ..World::default() };
    world.settle();
    let drivers: Vec<_> =
        world.claims.iter().map(|it| it.annotations().get(MIGRATED_TO).map(str::to_owned)).collect();
    assert_eq!(drivers, [Some("pd.csi.storage.gke.io".to_owned()), None]);
}

#[test]
fn pvc_without_the_bind_completed_annotation_is_pending_again() {
    for phase in ["Lost", "Bound"] {
        let mut lost = PersistentVolumeClaim::clone(&claim_of("c", json!({"volumeName": "v"})));
        lost.status_mut().set(PersistentVolumeClaimStatus::PHASE, phase);
        let mut world = World { claims: vec![Arc::new(lost)], ..World::default() };
        world.settle();
        assert_eq!(world.describe_bindings(), "c=v(Pending,)");
        world.volumes.push(volume_of("v", json!({})));
        world.settle();
        assert_eq!(world.describe_bindings(), "c=v(Bound,Bound)");
    }
}

#[test]
fn the_in_tree_finalizer_stays_only_while_storage_is_to_be_deleted() {
    for (provisioner, policy, left) in [
        ("kubernetes.io/aws-ebs", "Delete", 1),
        ("kubernetes.io/host-path", "Retain", 1),
        ("kubernetes.io/host-path", "Delete", 2),
        ("d.example", "Retain", 2),
    ] {
        let mut old =
            PersistentVolume::clone(&volume_of("v", json!({"persistentVolumeReclaimPolicy": policy})));
        set_annotation(old.metadata_mut(), PROVISIONED_BY, provisioner);
        old.metadata_mut().set(ObjectMeta::FINALIZERS, ["other", "kubernetes.io/pv-controller"]);
        let mut world = World { volumes: vec![Arc::new(old)], ..World::default() };
        world.settle();
        assert_eq!(world.volumes[0].metadata().finalizers().iter().count(), left, "{provisioner} {policy}");
    }
}

#[test]
fn named_pv_must_match_its_pvc_only_until_binding_completes() {
    let selector = json!({"volumeName": "v", "selector": {"matchLabels": {"a": "b"}}});
    let taken = json!({"claimRef": {"namespace": "d", "name": "other"}});
    for (spec, offered, completed, want) in [
        (selector, json!({}), false, "c=v(Bound,Bound) "),
        (json!({"storageClassName": "other"}), json!({}), false, "c=v(Pending,Available) VolumeMismatch"),
        (json!({}), json!({"capacity": {"storage": "1Mi"}}), false, "c=v(Pending,Available) VolumeMismatch"),
        (json!({}), json!({"capacity": {"storage": "1Mi"}}), true, "c=v(Bound,Bound) "),
        (json!({}), taken.clone(), false, "c=v(Pending,Available) FailedBinding"),
        (json!({}), taken, true, "c=v(Lost,Available) ClaimMisbound"),
        (json!({}), json!({"claimRef": {"namespace": "d", "name": "c"}}), true, "c=v(Bound,Bound) "),
    ] {
        let named = isopod_fixtures::merged(json!({"volumeName": "v"}), &spec);
        let named = claim_of("c", named);
        let claims = vec![if completed { annotated(&named, COMPLETED, "yes") } else { named }];
        let mut world = World { claims, volumes: vec![volume_of("v", offered)], ..World::default() };
        world.settle();
        world.reasons.dedup();
        assert_eq!(format!("{} {}", world.describe_bindings(), world.reasons.concat()), want);
    }
}

#[test]
fn a_released_volume_is_bound_again_only_after_it_has_become_available() {
    let mut freed = volume_of("v", json!({})).json().clone();
    freed["status"] = json!({"phase": "Released"});
    let claims = vec![claim_of("c", json!({"volumeName": "v"}))];
    let mut world = World { claims, volumes: vec![object(freed)], ..World::default() };
    assert_eq!(claim(&world.claims[0], &world.volumes, &[], &[]).actions().count(), 0);
    world.settle();
    assert_eq!(phase_of(&world.volumes[0]).text(), "Bound");
}
