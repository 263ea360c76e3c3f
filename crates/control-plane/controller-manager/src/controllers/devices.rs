//! Runs the ResourceClaim controller.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_api::view::resource::{ResourceClaim, ResourceClaimTemplate};
use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_client::{Change, Informer, ObjectKey};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::resource_claim::ClaimLookup;
use isopod_controller_manager_core::{pods as podview, resource_claim};
use isopod_rules::devices::{claim_names, claims_of};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// Index of pods by the names of their claims, `namespace/name`.
const BY_CLAIM: &str = "resourceClaim";
/// Index of pods by the names of their claim templates, `namespace/name`.
const BY_TEMPLATE: &str = "resourceClaimTemplate";

pub(super) fn claims(pod: &Pod) -> Vec<ObjectKey> {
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
        let names = claims_of(pod).iter().filter_map(|entry| entry.resource_claim_template_name());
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
        // A list may show another pod under the name of one that is gone.
        if let Change::Updated { old, new } = change
            && old.uid() != new.uid()
        {
            claims(old).into_iter().for_each(|claim| queue.add(claim));
        }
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
