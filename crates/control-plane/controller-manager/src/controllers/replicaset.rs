//! ReplicaSets and ReplicationControllers.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::ReplicaSet;
use isopod_api::view::core::{Pod, ReplicationController};
use isopod_client::Informer;
use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::replicaset::{Replicated, View, reconcile, slot_of};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::pod_backoffs::PodBackoffs;
use crate::selectors::{Selecting, candidates, index_owners, wake_adopters};

pub(crate) fn register_replica_sets(context: &Context) -> Option<Running> {
    let sets = context.informers.get::<ReplicaSet>();
    sets.add_index(BY_CONTROLLER_UID, controller_uid);
    let store = sets.store();
    let siblings = move |set: &ReplicaSet| match set.controller() {
        Some(controller) => store.by_index(BY_CONTROLLER_UID, controller.uid()),
        None => Vec::new(),
    };
    Some(register(context, "replicaset", "replicaset-controller", &sets, siblings))
}

pub(crate) fn register_replication_controllers(context: &Context) -> Option<Running> {
    let controllers = context.informers.get::<ReplicationController>();
    Some(register(context, "replicationmanager", "replication-controller", &controllers, |_| Vec::new()))
}

fn register<O>(
    context: &Context,
    queue: &'static str,
    account: &'static str,
    owners: &Informer<O>,
    siblings: impl Fn(&O) -> Vec<std::sync::Arc<O>> + Send + Sync + 'static,
) -> Running
where
    O: Replicated + Selecting,
{
    let pods = context.informers.get::<Pod>();
    index_owners(&pods);
    let mut control = ControlLoop::new(context, queue, account);
    control.of_remembering(owners);
    control.remembers(&pods);
    let backoffs = PodBackoffs::follow::<O>(context, &mut control, &pods, slot_of);
    control.owns::<O, Pod>(&pods, wake_adopters(owners));
    let pacing = control.pacing();
    let (owners, pods, context) = (owners.store(), pods.store(), context.clone());
    control.run(move |key, settled| {
        let Some(owner) = owners.get(key) else {
            backoffs.forget(key);
            return Plan::nothing();
        };
        let mine = candidates(&pods, owner.as_ref());
        let mut related = Vec::new();
        let shrinking = mine.len() > usize::try_from(owner.replicas()).unwrap_or(0);
        if settled && shrinking {
            // An owner without a controller has no siblings, not even itself, and so does not rank its pods by node.
            for sibling in siblings(&owner) {
                if sibling.uid() == owner.uid() {
                    related.extend(mine.iter().filter(|pod| pod.controlled_by(owner.uid())).cloned());
                } else {
                    related.extend(pods.by_index(BY_CONTROLLER_UID, sibling.uid()));
                }
            }
        }
        let objects = mine.len() + related.len();
        let backoff = backoffs.decide(key, owner.as_ref(), &mine, context.now());
        let view = View { pods: mine, related, settled, held: backoff.held.clone() };
        let plan = backoff.amend(reconcile(&owner, view, context.now()));
        pacing.planned(key, objects, settled, &plan);
        plan
    })
}
