//! Runs the controllers for PV binding and generic ephemeral volumes.

use isopod_client::{Change, ObjectKey, WorkQueue};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::{ephemeral_volumes, volume_binding};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// Index of PVs by their `claimRef`, `namespace/name`.
const BY_HOLDER: &str = "claimRef";

fn holder(volume: &PersistentVolume) -> Option<ObjectKey> {
    let held = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(ObjectKey::new(
        held.namespace.as_deref().unwrap_or_default(),
        held.name.as_deref().unwrap_or_default(),
    ))
}

fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Claims and volumes share a queue: keys with a namespace are claims.
pub(crate) fn register_binder(context: &Context) -> Option<Running> {
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let volumes = context.informers.get::<PersistentVolume>();
    let classes = context.informers.get::<StorageClass>();
    volumes.add_index(BY_HOLDER, |volume| holder(volume).map(|key| key.to_string()).into_iter().collect());
    let mut control = ControlLoop::new(context, "claims_and_volumes", "persistent-volume-binder");
    control.component("persistentvolume-controller");
    let all = claims.store();
    let unbound = move |queue: &WorkQueue<ObjectKey>| {
        for claim in all.list().iter().filter(|claim| volume_name(claim).is_empty()) {
            queue.add(ObjectKey::of(claim.as_ref()));
        }
    };
    control.of(&claims);
    control.of(&volumes);
    let held = volumes.store();
    control.on(&claims, move |queue, change| {
        let claim = change.object();
        if !volume_name(claim).is_empty() {
            queue.add(ObjectKey::new("", volume_name(claim)));
        }
        if matches!(change, Change::Deleted(_)) {
            for volume in held.by_index(BY_HOLDER, &ObjectKey::of(claim.as_ref()).to_string()) {
                queue.add(ObjectKey::of(volume.as_ref()));
            }
        }
    });
    let wake = unbound.clone();
    control.on(&volumes, move |queue, change| match holder(change.object()) {
        Some(claim) => queue.add(claim),
        None => wake(queue),
    });
    control.on(&classes, move |queue, _| unbound(queue));
    let (claims, volumes, classes) = (claims.store(), volumes.store(), classes.store());
    Some(control.run(move |key, _| {
        if !key.namespace().is_empty() {
            let Some(claim) = claims.get(key) else { return Plan::nothing() };
            return volume_binding::claim(&claim, &volumes.list(), &classes.list());
        }
        let Some(volume) = volumes.get(key) else { return Plan::nothing() };
        let claim = holder(&volume).and_then(|key| claims.get(&key));
        volume_binding::volume(&volume, claim.as_deref())
    }))
}

pub(crate) fn register_ephemeral(context: &Context) -> Option<Running> {
    let pods = context.informers.get::<Pod>();
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let mut control = ControlLoop::new(context, "ephemeral_volume", "ephemeral-volume-controller");
    control.component("ephemeral_volume");
    control.needs(&claims);
    control.on(&pods, |queue, change| {
        let volumes = change.object().spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        if matches!(change, Change::Added(_)) && volumes.into_iter().any(|volume| volume.ephemeral.is_some())
        {
            queue.add(change.key());
        }
    });
    let (pods, claims) = (pods.store(), claims.store());
    Some(control.run(move |key, _| {
        let Some(pod) = pods.get(key) else { return Plan::nothing() };
        let find = |name: &str| {
            claims.get(&ObjectKey::new(pod.namespace(), name)).map(|claim| claim.as_ref().clone())
        };
        ephemeral_volumes::reconcile(&pod, find)
    }))
}
