//! Runs the Deployment controller, triggered by ReplicaSet changes, and by pods when old pods must terminate first.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::{Deployment, DeploymentStrategyType, ReplicaSet};
use isopod_api::view::core::Pod;
use isopod_client::Change;
use isopod_client::store::{BY_CONTROLLER_UID, controller_uid};
use isopod_controller_manager_core::deployment::{View, reconcile, replica_set_name};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::pods::is_terminal;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running, owner_key};
use crate::selectors::{candidates, index_owners, wake_adopters};
use crate::trials::{Trials, is_ready_at_once};

fn recreates(deployment: &Deployment) -> bool {
    deployment.spec().strategy().type_() == DeploymentStrategyType::Recreate
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let deployments = context.informers.get::<Deployment>();
    let sets = context.informers.get::<ReplicaSet>();
    let pods = context.informers.get::<Pod>();
    index_owners(&sets);
    pods.add_index(BY_CONTROLLER_UID, controller_uid);

    let mut control = ControlLoop::new(context, "deployment", "deployment-controller");
    control.of(&deployments);
    let trials = Trials::default();
    let begun = trials.clone();
    control.on(&sets, move |_, change| {
        if let Change::Updated { old, new } = change
            && new.status().available_replicas() > old.status().available_replicas()
            && new.spec().min_ready_seconds() == 0
            && is_ready_at_once(new.spec().template().spec())
            && let Some(key) = owner_key::<Deployment, ReplicaSet>(new)
        {
            begun.begin(key);
        }
    });
    // After that handler, so that the pass for the new count finds its trial.
    control.owns::<Deployment, ReplicaSet>(&sets, wake_adopters(&deployments));
    // The budgets are sums over all sets, which a conflict on the one that is written does not protect.
    control.remembers(&sets);
    let (owners, owned) = (deployments.store(), sets.store());
    control.on(&pods, move |queue, change| {
        // Only pods that end or leave their set matter, and only to a Deployment that waits for them.
        let pod = match change {
            Change::Deleted(pod) => pod,
            Change::Updated { old, new }
                if is_terminal(old) != is_terminal(new) || old.controller() != new.controller() =>
            {
                old
            }
            _ => return,
        };
        let Some(set) = owner_key::<ReplicaSet, Pod>(pod).and_then(|key| owned.get(&key)) else { return };
        let Some(key) = owner_key::<Deployment, ReplicaSet>(&set) else { return };
        if owners.get(&key).is_some_and(|deployment| recreates(&deployment)) {
            queue.add(key);
        }
    });
    let (deployments, sets, pods, context) =
        (deployments.store(), sets.store(), pods.store(), context.clone());
    let pacing = control.pacing();
    Some(control.run(move |key, settled| {
        let wait = trials.wait(key);
        let Some(deployment) = deployments.get(key) else {
            trials.forget(key);
            return Plan::nothing();
        };
        let is_rolling = || {
            candidates(&sets, deployment.as_ref()).iter().filter(|set| set.status().replicas() > 0).count()
                > 1
        };
        match wait {
            Some(wait) if is_rolling() => return wait,
            _ => trials.forget(key),
        }
        if !settled {
            // The informer requeues the key when it reports the written ReplicaSet.
            return Plan::nothing();
        }
        // Read first: a set of this Deployment that arrives meanwhile must not look like a collision.
        let name_taken = sets.find(deployment.namespace(), &replica_set_name(&deployment)).is_some();
        let replica_sets = candidates(&sets, deployment.as_ref());
        let mut by_set = BTreeMap::new();
        if recreates(&deployment) {
            for set in &replica_sets {
                if set.controlled_by(deployment.uid()) {
                    by_set.insert(set.uid().to_owned(), pods.by_index(BY_CONTROLLER_UID, set.uid()));
                }
            }
        }
        pacing.read(key, by_set.values().map(Vec::len).sum());
        reconcile(&deployment, View { replica_sets, pods: by_set, name_taken }, context.now())
    }))
}
