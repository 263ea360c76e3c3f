//! Runs the protection controllers for PVCs, PVs and VolumeAttributesClasses that are deleted while in use.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::core::{PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::storage::VolumeAttributesClass;
use isopod_client::{Change, Client, Clock, Informer, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::plan::{ApiError, Plan};
use isopod_controller_manager_core::storage_protection::{
    self as protection, claims_of, classes_of, is_bound, is_shut_down, is_terminated, uses,
};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::request;

/// Index of pods by the PVCs they name, `namespace/name`.
pub(super) const BY_CLAIM: &str = "claim";
/// Index of PVCs and PVs by their VolumeAttributesClasses.
const BY_CLASS: &str = "volumeAttributesClass";
/// When to check a PVC again whose pod the cache lacks: after a new list the cache may never show that pod.
const RECHECK: Duration = Duration::from_secs(10);

fn held(pod: &Pod) -> Vec<String> {
    claims_of(pod).iter().map(|claim| format!("{}/{claim}", pod.namespace())).collect()
}

pub(super) fn index_pods_by_claim(informer: &Informer<Pod>) {
    informer.add_index(BY_CLAIM, held);
}

pub(crate) fn register_claims(context: &Context) -> Option<Running> {
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let pods = context.informers.get::<Pod>();
    index_pods_by_claim(&pods);
    let mut control = ControlLoop::new(context, "pvcprotection", "pvc-protection-controller");
    control.of(&claims);
    control.on(&pods, move |queue, change| {
        // A pod releases its PVCs when it is shut down or deleted.
        let released = match change {
            Change::Deleted(pod) => held(pod),
            Change::Updated { old, new } if old.uid() != new.uid() || is_shut_down(new) => held(old),
            _ => Vec::new(),
        };
        let reported = match change {
            _ if !Gate::PersistentVolumeClaimUnusedSinceTime.is_on() => Vec::new(),
            Change::Added(pod) => held(pod),
            Change::Updated { old, new }
                if old.uid() != new.uid() || is_terminated(old) != is_terminated(new) =>
            {
                held(new)
            }
            _ => Vec::new(),
        };
        for claim in released.into_iter().chain(reported) {
            if let Some((namespace, name)) = claim.split_once('/') {
                queue.add(ObjectKey::new(namespace, name));
            }
        }
    });
    let users = Arc::new(ClaimUsers {
        claims: claims.store(),
        pods: pods.store(),
        clock: context.clock.clone(),
        unused: Mutex::default(),
    });
    let known = users.clone();
    control.on(&claims, move |_, change| {
        if let Change::Deleted(claim) = change {
            known.unused.lock().remove(claim.uid());
        }
    });
    Some(control.run_with_reads(move |key, _, client| {
        let users = users.clone();
        async move { users.reconcile(&key, &client).await }
    }))
}

/// Finds out whether pods use a PVC. The cache is enough to keep a PVC, but only the API server can tell that no pod
/// uses it.
struct ClaimUsers {
    claims: Store<PersistentVolumeClaim>,
    pods: Store<Pod>,
    clock: Arc<dyn Clock>,
    /// UIDs of deleted PVCs that a list of pods has shown to be unused, so that one list serves a whole namespace.
    unused: Mutex<HashSet<String>>,
}

impl ClaimUsers {
    async fn reconcile(&self, key: &ObjectKey, client: &Client) -> Result<Plan, ApiError> {
        let Some(claim) = self.claims.get(key) else { return Ok(Plan::nothing()) };
        let users = self.pods.by_index(BY_CLAIM, key.as_str());
        let in_use = users.iter().any(|pod| uses(pod, &claim));
        let plan = protection::reconcile(claim.as_ref(), protection::CLAIM, in_use);
        if plan.is_idle() {
            // A condition from a stale cache is corrected when the pod arrives, so it is not worth a list.
            return Ok(protection::report_use(&claim, &users, self.clock.now()));
        }
        if claim.deleting() && !self.is_unused(&claim, client).await? {
            return Ok(Plan { requeue_after: Some(RECHECK), ..Plan::nothing() });
        }
        Ok(plan)
    }

    async fn is_unused(&self, claim: &PersistentVolumeClaim, client: &Client) -> Result<bool, ApiError> {
        if self.unused.lock().remove(claim.uid()) {
            return Ok(true);
        }
        // The list holds only for PVCs that were deleted before it: no pod can start to use those.
        let mut others = self.claims.list_namespace(claim.namespace());
        others.retain(|other| other.deleting() && other.uid() != claim.uid());
        let pods: Vec<Pod> = request::list(client, claim.namespace(), &[]).await?;
        let is_used = |claim: &PersistentVolumeClaim| pods.iter().any(|pod| uses(pod, claim));
        let mut unused = self.unused.lock();
        for other in others.iter().filter(|other| !is_used(other)) {
            // Nothing would remove the entry of a PVC that has left the cache.
            if self.claims.find(other.namespace(), other.name()).is_some_and(|now| now.uid() == other.uid()) {
                unused.insert(other.uid().to_owned());
            }
        }
        Ok(!is_used(claim))
    }
}

pub(crate) fn register_volumes(context: &Context) -> Option<Running> {
    let volumes = context.informers.get::<PersistentVolume>();
    let mut control = ControlLoop::new(context, "pvprotection", "pv-protection-controller");
    control.of(&volumes);
    let volumes = volumes.store();
    Some(control.run(move |key, _| match volumes.get(key) {
        Some(volume) => protection::reconcile(volume.as_ref(), protection::VOLUME, is_bound(&volume)),
        None => Plan::nothing(),
    }))
}

pub(crate) fn register_attributes_classes(context: &Context) -> Option<Running> {
    let classes = context.informers.get::<VolumeAttributesClass>();
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let volumes = context.informers.get::<PersistentVolume>();
    let of_volume = |volume: &PersistentVolume| -> Vec<String> {
        volume.spec().volume_attributes_class_name().into_iter().map(str::to_owned).collect()
    };
    claims.add_index(BY_CLASS, classes_of);
    volumes.add_index(BY_CLASS, of_volume);
    let mut control =
        ControlLoop::new(context, "vacprotection", "volumeattributesclass-protection-controller");
    control.of(&classes);
    wake_on_release(&mut control, &claims, classes_of);
    wake_on_release(&mut control, &volumes, of_volume);
    let (classes, claims, volumes) = (classes.store(), claims.store(), volumes.store());
    Some(control.run(move |key, _| {
        let Some(class) = classes.get(key) else { return Plan::nothing() };
        let named = !claims.by_index(BY_CLASS, class.name()).is_empty()
            || !volumes.by_index(BY_CLASS, class.name()).is_empty();
        protection::reconcile(class.as_ref(), protection::ATTRIBUTES_CLASS, named)
    }))
}

/// Enqueues the classes that an object named before a change.
fn wake_on_release<K: ApiObject>(
    control: &mut ControlLoop,
    informer: &Informer<K>,
    named: impl Fn(&K) -> Vec<String> + Send + Sync + 'static,
) {
    control.on(informer, move |queue: &WorkQueue<ObjectKey>, change| {
        let before = match change {
            Change::Added(_) => return,
            Change::Updated { old, .. } | Change::Deleted(old) => old,
        };
        named(before).into_iter().for_each(|class| queue.add(ObjectKey::new("", &class)));
    });
}
