//! Claims and volumes. All claims of a workload have its label, whoever creates them.

use serde_json::{Value, json};

use super::builder::{Builder, merged, release};
use super::placement::ZONE;
use super::policies::race;
use super::template::{mount, put};
use super::workload::{self, Move, Workload};
use super::{episodes, pods};
use crate::actions::{Action, Propagation};
use crate::nodes::{CLASS_IMMEDIATE, CLASS_ZONAL};
use crate::script::{Fault, Recovery, Span, Target};
use crate::world::{Component, node_name};

const CLAIM: &str = "PersistentVolumeClaim";
const VOLUME: &str = "PersistentVolume";
const DRIVER: &str = "csi.sim.example";
/// The class of static volumes. Without a StorageClass, they bind immediately.
const CLASS_STATIC: &str = "static";

pub(super) const MOVES: &[Move] = &[("storage move", 1, |b, w| {
    race(
        b,
        w,
        CHANGES,
        &[
            "persistentvolumeclaims",
            "persistentvolumeclaims",
            "persistentvolumes",
            "volumeattachments",
            "pods",
        ],
    )
})];

const CHANGES: &[Move] = &[
    ("restore a claim", 6, restore_claim),
    ("compete for a volume", 3, compete),
    ("short-lived use", 3, use_briefly),
    ("lose the last user", 4, lose_last_user),
    ("claim without a class", 1, |b, w| {
        let name = format!("{}-plain-{}", w.name, b.steps.len());
        let mut spec = spec_of_class(b, "");
        spec["storageClassName"] = b.dice.one_of(&json!([null, null, ""]));
        b.create(CLAIM, w.namespace, &name, json!({"metadata": {"labels": w.labels()}, "spec": spec}));
        b.short_pause();
        let annotations =
            json!({"storageclass.kubernetes.io/is-default-class": b.dice.pick(&["true", "true", "false"])});
        let class = Target::named("StorageClass", b.dice.pick(&[CLASS_IMMEDIATE, CLASS_ZONAL]));
        b.act(Action::merge(class, json!({"metadata": {"annotations": annotations}})));
    }),
    ("delete a claim", 4, |b, w| b.delete(w.any(b, CLAIM), Propagation::Background)),
    ("recreate a claim", 4, recreate_claim),
    ("spare claim", 3, |b, w| create_claim(b, w, &format!("{}-spare-{}", w.name, b.steps.len()))),
    ("delete a volume", 3, |b, _| b.delete(any_volume(b), Propagation::Background)),
    ("static volume", 3, |b, w| {
        let class = b.dice.pick(&[CLASS_STATIC, CLASS_STATIC, CLASS_IMMEDIATE, CLASS_ZONAL]);
        let claim = b.dice.pick(&[None, None, Some(shared_claim(w)), Some(format!("data-{}-1", w.name))]);
        create_volume(b, w, class, claim.as_deref());
    }),
    ("change the reclaim policy", 2, |b, _| {
        b.patch_spec(
            any_volume(b),
            json!({"persistentVolumeReclaimPolicy": b.dice.pick(&["Retain", "Delete"])}),
        );
    }),
    ("clear a claimRef", 1, |b, _| {
        b.patch_spec(any_volume(b), json!({"claimRef": b.dice.one_of(&json!([null, {"uid": null}]))}));
    }),
    ("hold a claim", 1, |b, w| {
        let claim = w.any(b, CLAIM);
        b.hold(claim.clone());
        b.delete(claim, Propagation::Background);
        b.pause();
        b.act(release(CLAIM));
    }),
    ("move a volume's pod", 3, workload::delete_pod),
];

/// Gives a pod an ephemeral volume, or a claim that all pods of the workload share.
pub(super) fn add_volume(b: &mut Builder, w: &Workload, spec: &mut Value) {
    let volume = if b.dice.chance(0.35) {
        let claim = json!({"metadata": {"labels": w.labels()}, "spec": claim_spec(b, w)});
        json!({"name": "files", "ephemeral": {"volumeClaimTemplate": claim}})
    } else {
        json!({"name": "files", "persistentVolumeClaim": {"claimName": shared_claim(w)}})
    };
    put(&mut spec["volumes"], volume);
    mount(spec, "files");
}

/// Creates the claim that the workload's pods name, unless it exists.
pub(super) fn ensure_claims(b: &mut Builder, w: &Workload) {
    let name = shared_claim(w);
    if w.base["spec"]["volumes"][0]["persistentVolumeClaim"].is_object() && !b.exists(CLAIM, &name) {
        create_claim(b, w, &name);
        // If the claim still exists at the end, this is refused.
        if let Some(claim) = b.manifest(CLAIM, &name).cloned() {
            b.undo_later(Action::Create(claim));
        }
    }
}

/// The spec of a claim. For a static one, a volume or two are created.
pub(super) fn claim_spec(b: &mut Builder, w: &Workload) -> Value {
    let class = b.dice.pick(&[CLASS_IMMEDIATE, CLASS_IMMEDIATE, CLASS_ZONAL, CLASS_ZONAL, CLASS_STATIC]);
    if class == CLASS_STATIC {
        for _ in 0..b.dice.between(1..=2) {
            create_volume(b, w, class, None);
        }
    }
    spec_of_class(b, class)
}

fn spec_of_class(b: &Builder, class: &str) -> Value {
    let mode = b.dice.pick(&[
        "ReadWriteOnce",
        "ReadWriteOnce",
        "ReadWriteOnce",
        "ReadWriteMany",
        "ReadWriteOncePod",
    ]);
    // A static volume cannot offer `ReadWriteOncePod` together with other modes.
    let mode = if class == CLASS_STATIC && mode == "ReadWriteOncePod" { "ReadWriteOnce" } else { mode };
    let size = b.dice.pick(&["1Gi", "1Gi", "1Gi", "2Gi"]);
    json!({"storageClassName": class, "accessModes": [mode], "resources": {"requests": {"storage": size}}})
}

fn shared_claim(w: &Workload) -> String {
    format!("{}-files", w.name)
}

fn any_volume(b: &Builder) -> Target {
    Target { kind: VOLUME.to_owned(), pick: b.dice.between(0..=5), ..Target::default() }
}

/// Creates a claim. It may be bound in advance, by its own field, by the volume's, or by both.
fn create_claim(b: &mut Builder, w: &Workload, name: &str) {
    let spec = if b.dice.chance(0.25) {
        let (names_volume, is_named) = b.dice.pick(&[(true, false), (false, true), (true, true)]);
        let volume = create_volume(b, w, CLASS_STATIC, is_named.then_some(name));
        let mut spec = spec_of_class(b, CLASS_STATIC);
        spec["volumeName"] = json!(names_volume.then_some(volume));
        spec
    } else {
        claim_spec(b, w)
    };
    b.create(CLAIM, w.namespace, name, json!({"metadata": {"labels": w.labels()}, "spec": spec}));
}

/// Creates a static volume, and returns its name.
fn create_volume(b: &mut Builder, w: &Workload, class: &str, claim: Option<&str>) -> String {
    let name = format!("pv-{}", b.steps.len());
    let policy = b.dice.pick(&["Retain", "Retain", "Delete", "Delete", "Recycle"]);
    let mut volume = json!({"spec": {
        "storageClassName": class,
        "capacity": {"storage": b.dice.pick(&["1Gi", "2Gi", "2Gi", "5Gi"])},
        "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
        "persistentVolumeReclaimPolicy": policy,
        "csi": {"driver": DRIVER, "volumeHandle": name},
        "claimRef": claim.map(|name| json!({"namespace": w.namespace.unwrap_or("default"), "name": name})),
    }});
    volume["metadata"]["labels"]["tier"] = json!(b.dice.pick(&["fast", "slow"]));
    if policy == "Delete" && b.dice.chance(0.7) {
        // A provisioner deletes only the volumes that name it.
        volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] = json!(DRIVER);
    }
    if class == CLASS_ZONAL || b.dice.chance(0.2) {
        let zone = json!({"key": ZONE, "operator": "In", "values": [format!("z{}", b.any_node() % 2)]});
        volume["spec"]["nodeAffinity"] =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}});
    }
    b.create(VOLUME, None, &name, volume);
    name
}

/// Replaces an unused claim as a backup tool does: it does not wait for finalizers, and keeps the annotations.
fn restore_claim(b: &mut Builder, w: &mut Workload) {
    let name = format!("{}-restored", w.name);
    if !b.exists(CLAIM, &name) {
        create_claim(b, w, &name);
        b.wait_seconds(1..=3);
    }
    let claim = Target::named(CLAIM, &name);
    b.delete(claim.clone(), Propagation::Background);
    b.act(Action::merge(claim, json!({"metadata": {"finalizers": null}})));
    if b.dice.chance(0.3) {
        return create_claim(b, w, &name);
    }
    let annotations = json!({"volume.kubernetes.io/storage-provisioner": DRIVER});
    let (metadata, spec) =
        (json!({"labels": w.labels(), "annotations": annotations}), spec_of_class(b, CLASS_IMMEDIATE));
    b.create(CLAIM, w.namespace, &name, json!({"metadata": metadata, "spec": spec}));
}

/// Creates claims that want the same volume, which comes before or after them. Some of them cannot use it.
fn compete(b: &mut Builder, w: &mut Workload) {
    let volume = b.dice.chance(0.5).then(|| create_volume(b, w, CLASS_STATIC, None));
    for _ in 0..b.dice.between(2..=3) {
        let wishes = json!([{}, {}, {"volumeName": volume}, {"volumeMode": "Block"}, {"selector": {"matchLabels": {"tier": "fast"}}}]);
        let spec = merged(spec_of_class(b, CLASS_STATIC), b.dice.one_of(&wishes));
        let name = format!("{}-rival-{}", w.name, b.steps.len());
        b.create(CLAIM, w.namespace, &name, json!({"metadata": {"labels": w.labels()}, "spec": spec}));
    }
    if volume.is_none() {
        create_volume(b, w, CLASS_STATIC, None);
    }
}

/// Deletes a claim and the pods that protect it. The script creates a shared claim again, and a controller any other.
fn recreate_claim(b: &mut Builder, w: &mut Workload) {
    let shared = shared_claim(w);
    let claim = if b.exists(CLAIM, &shared) { Target::named(CLAIM, &shared) } else { w.any(b, CLAIM) };
    b.delete(claim, Propagation::Background);
    b.short_pause();
    b.act(Action::delete(w.first("Pod"), Propagation::Background).for_all());
    b.wait_seconds(2..=25);
    ensure_claims(b, w);
}

/// A pod starts to use a claim, and one of the two goes while the controllers may not have heard of the other.
fn use_briefly(b: &mut Builder, w: &mut Workload) {
    let name = format!("{}-brief-{}", w.name, b.steps.len());
    create_claim(b, w, &name);
    b.short_pause();
    if b.dice.chance(0.7) {
        episodes::lag(b, b.dice.pick(&["Pod", "Pod", CLAIM, VOLUME]), 10);
    }
    let volume = json!({"name": "files", "persistentVolumeClaim": {"claimName": name}});
    let node = b.dice.chance(0.3).then(|| node_name(b.any_node()));
    let pod = pods::guest(b, w, json!({"nodeName": node, "volumes": [volume]}));
    let mut both = [Target::named(CLAIM, &name), pod];
    if b.dice.chance(0.3) {
        both.reverse();
    }
    for target in both {
        b.wait_seconds(1..=4);
        b.delete(target, Propagation::Background);
    }
}

/// A deleted claim waits for one pod, which leaves in any way. A list may show another pod under its name.
fn lose_last_user(b: &mut Builder, w: &mut Workload) {
    let name = format!("{}-last-{}", w.name, b.steps.len());
    create_claim(b, w, &name);
    let volume = json!({"name": "files", "persistentVolumeClaim": {"claimName": name}});
    let pod = pods::guest(b, w, json!({"volumes": [volume]}));
    b.wait_seconds(2..=5);
    b.delete(Target::named(CLAIM, &name), Propagation::Background);
    b.wait_seconds(1..=5);
    if b.has_faults && b.dice.chance(0.75) {
        for of in (0..b.setup.servers).map(Component::ControllerManager) {
            let (resource, lasts) = (Some("pods".to_owned()), Span::seconds(6));
            b.fault(Fault::StaleCache { of, resource, lasts, then: Recovery::Relist });
        }
    }
    let (policy, grace_period) = (Propagation::Background, b.dice.pick(&[None, Some(0)]));
    b.act(Action::Delete { target: pod.clone(), policy, grace_period, all: false });
    if let Some(name) = pod.name.filter(|_| b.dice.chance(0.7)) {
        b.wait_seconds(1..=3);
        let spec = json!({"containers": [{"name": "main", "image": "app"}]});
        b.create("Pod", w.namespace, &name, json!({"metadata": {"labels": {"app": "guest"}}, "spec": spec}));
    }
}
