//! Runs the ResourceClaim and device taint eviction controllers.

use std::collections::HashMap;
use std::sync::Arc;

use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_client::{Change, Informer, ObjectKey, WorkQueue};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::resource_claim::ClaimLookup;
use isopod_controller_manager_core::{device_taints, pods as podview, resource_claim};
use isopod_rules::devices::{allocation, claim_names, claims_of};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate, ResourceSlice};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// Index of pods by the names of their claims, `namespace/name`.
const BY_CLAIM: &str = "resourceClaim";
/// Index of pods by the names of their claim templates, `namespace/name`.
const BY_TEMPLATE: &str = "resourceClaimTemplate";
/// Index of claims and slices by `driver/pool`.
const BY_POOL: &str = "pool";

fn claims(pod: &Pod) -> Vec<ObjectKey> {
    claim_names(pod).map(|name| ObjectKey::new(pod.namespace(), name)).collect()
}

fn index_pods(pods: &Informer<Pod>) {
    pods.add_index(BY_CLAIM, |pod| claims(pod).iter().map(ToString::to_string).collect());
}

pub(crate) fn register_claims(context: &Context) -> Option<Running> {
    let (makes, releases) = (for_pods(context), for_claims(context));
    Some(Box::pin(async move {
        futures::join!(makes, releases);
    }))
}

fn for_pods(context: &Context) -> Running {
    let pods = context.informers.get::<Pod>();
    let claims = context.informers.get::<ResourceClaim>();
    let templates = context.informers.get::<ResourceClaimTemplate>();
    claims.add_index(BY_CONTROLLER_UID, controller_uid);
    index_pods(&pods);
    let mut control = ControlLoop::new(context, "resource_claim", "resource-claim-controller");
    control.component("resource_claim");
    pods.add_index(BY_TEMPLATE, |pod: &Pod| {
        let names = claims_of(pod).iter().filter_map(|entry| entry.resource_claim_template_name.as_ref());
        names.map(|name| format!("{}/{name}", pod.namespace())).collect()
    });
    let waiting = pods.store();
    control.on(&templates, move |queue, change| {
        for pod in waiting.by_index(BY_TEMPLATE, change.key().as_str()) {
            queue.add(ObjectKey::of(pod.as_ref()));
        }
    });
    control.on(&pods, |queue, change| {
        if !claims_of(change.object()).is_empty() && !matches!(change, Change::Deleted(_)) {
            queue.add(change.key());
        }
    });
    control.owns::<Pod, _>(&claims, |_, _| {});
    let users = pods.store();
    control.on(&claims, move |queue, change| {
        for pod in users.by_index(BY_CLAIM, change.key().as_str()) {
            queue.add(ObjectKey::of(pod.as_ref()));
        }
    });
    let (pods, claims, templates) = (pods.store(), claims.store(), templates.store());
    control.run(move |key, is_settled| {
        let Some(pod) = pods.get(key).filter(|_| is_settled) else { return Plan::nothing() };
        let claim = |name: &str| claims.find(pod.namespace(), name);
        let template = |name: &str| templates.find(pod.namespace(), name);
        let own = claims.by_index(BY_CONTROLLER_UID, pod.uid());
        resource_claim::for_pod(&pod, &ClaimLookup { claim: &claim, template: &template, own })
    })
}

fn for_claims(context: &Context) -> Running {
    let pods = context.informers.get::<Pod>();
    let all = context.informers.get::<ResourceClaim>();
    let mut control = ControlLoop::new(context, "resource_claim_release", "resource-claim-controller");
    control.component("resource_claim");
    control.of(&all);
    control.on(&pods, |queue, change| {
        // A pod that goes on running changes nothing for its claims.
        let pod = change.object();
        let is_over = matches!(change, Change::Deleted(_)) || pod.deleting();
        if is_over || podview::is_terminal(pod) {
            claims(pod).into_iter().for_each(|claim| queue.add(claim));
        }
    });
    let (pods, all) = (pods.store(), all.store());
    control.run(move |key, _| {
        let Some(claim) = all.get(key) else { return Plan::nothing() };
        resource_claim::for_claim(&claim, |name| pods.find(key.namespace(), name))
    })
}

fn pool_of(slice: &ResourceSlice) -> String {
    format!("{}/{}", slice.spec.driver, slice.spec.pool.name)
}

fn pools_of(claim: &ResourceClaim) -> Vec<String> {
    let devices = allocation(claim).and_then(|allocation| allocation.devices.as_ref());
    let results = devices.into_iter().flat_map(|devices| devices.results.iter().flatten());
    let mut pools: Vec<String> = results.map(|result| format!("{}/{}", result.driver, result.pool)).collect();
    pools.sort();
    pools.dedup();
    pools
}

fn add_users(queue: &WorkQueue<ObjectKey>, claim: &ResourceClaim) {
    let users = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
    for user in users.filter(|user| user.resource == "pods") {
        queue.add(ObjectKey::new(claim.namespace(), &user.name));
    }
}

pub(crate) fn register_taints(context: &Context) -> Option<Running> {
    let pods = context.informers.get::<Pod>();
    let all = context.informers.get::<ResourceClaim>();
    let slices = context.informers.get::<ResourceSlice>();
    all.add_index(BY_POOL, pools_of);
    slices.add_index(BY_POOL, |slice| vec![pool_of(slice)]);
    let mut control = ControlLoop::new(context, "device_taint_eviction", "device-taint-eviction-controller");
    // A claim is reserved before its pod is bound, so no change of the claim follows the binding.
    control.on(&pods, |queue, change| {
        let is_same = matches!(change, Change::Updated { old, new }
            if podview::node(old) == podview::node(new) && claim_names(old).eq(claim_names(new)));
        if !is_same && claim_names(change.object()).next().is_some() {
            queue.add(change.key());
        }
    });
    control.on(&all, |queue, change| add_users(queue, change.object()));
    let users = all.store();
    control.on(&slices, move |queue, change| {
        let evicts = |slice: &ResourceSlice| {
            let taints =
                slice.spec.devices.iter().flatten().flat_map(|device| device.taints.iter().flatten());
            taints.into_iter().any(|taint| taint.effect == "NoExecute")
        };
        let did = matches!(change, Change::Updated { old, .. } if evicts(old));
        if did || evicts(change.object()) {
            for claim in users.by_index(BY_POOL, &pool_of(change.object())) {
                add_users(queue, &claim);
            }
        }
    });
    let (pods, all, slices, context) = (pods.store(), all.store(), slices.store(), context.clone());
    // When each pending eviction was scheduled.
    let scheduled: Arc<Mutex<HashMap<ObjectKey, Timestamp>>> = Arc::default();
    Some(control.run(move |key, _| {
        let Some(pod) = pods.get(key) else {
            scheduled.lock().remove(key);
            return Plan::nothing();
        };
        let used: Vec<_> = claims(&pod).iter().filter_map(|claim| all.get(claim)).collect();
        let pool = |driver: &str, pool: &str| slices.by_index(BY_POOL, &format!("{driver}/{pool}"));
        let (since, now) = (scheduled.lock().get(key).copied(), context.now());
        let plan = device_taints::reconcile(&pod, &used, pool, since, now);
        if plan.requeue_after.is_some() {
            scheduled.lock().entry(key.clone()).or_insert(now);
        } else {
            scheduled.lock().remove(key);
        }
        plan
    }))
}
