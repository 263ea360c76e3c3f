//! Runs the DaemonSet controller, triggered by changes to pods, ControllerRevisions and nodes.

use std::sync::Arc;

use isopod_client::{Change, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::daemonset::{Failures, View, reconcile};
use isopod_controller_manager_core::labels;
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::Plan;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use super::replicaset::{candidates, index_owners};
use super::revisions::confirm;
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// Whether a node changed in a way that affects daemon pods.
fn matters(old: &Node, new: &Node) -> bool {
    let spec = |node: &Node| node.spec.as_ref().map(|s| (s.taints.clone(), s.unschedulable));
    old.labels() != new.labels() || spec(old) != spec(new)
}

/// Queues the sets whose selector matches an object without a controller.
fn wake_adopters<K: Meta>(sets: Store<DaemonSet>) -> impl Fn(&WorkQueue<ObjectKey>, &K) {
    move |queue, orphan| {
        for set in sets.list_namespace(orphan.namespace()) {
            let selector = set.spec.as_ref().map(|spec| &spec.selector);
            if selector.is_some_and(|s| !labels::is_empty(s) && labels::matches(s, orphan.labels())) {
                queue.add(ObjectKey::of(set.as_ref()));
            }
        }
    }
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let sets = context.informers.get::<DaemonSet>();
    let pods = context.informers.get::<Pod>();
    let nodes = context.informers.get::<Node>();
    let revisions = context.informers.get::<ControllerRevision>();
    index_owners(&pods);
    index_owners(&revisions);

    let mut control = ControlLoop::new(context, "daemonset", "daemon-set-controller");
    control.component("daemonset-controller");
    control.of_remembering(&sets);
    control.remembers(&pods);
    control.owns::<DaemonSet, Pod>(&pods, wake_adopters(sets.store()));
    control.owns::<DaemonSet, ControllerRevision>(&revisions, wake_adopters(sets.store()));
    let all = sets.store();
    control.on(&nodes, move |queue, change| {
        if let Change::Updated { old, new } = change
            && !matters(old, new)
        {
            return;
        }
        all.for_each(|set| queue.add(ObjectKey::of(set.as_ref())));
    });
    let (sets, pods, nodes) = (sets.store(), pods.store(), nodes.store());
    let (revisions, context) = (revisions.store(), context.clone());
    let failures: Arc<Mutex<Failures>> = Arc::default();
    Some(control.run_with_reads(move |key, settled, client| {
        let (sets, pods, nodes) = (sets.clone(), pods.clone(), nodes.clone());
        let (revisions, failures, context) = (revisions.clone(), failures.clone(), context.clone());
        async move {
            let Some(set) = sets.get(&key) else { return Ok(Plan::nothing()) };
            let decide = |revisions| {
                let view =
                    View { nodes: nodes.list(), pods: candidates(&pods, set.as_ref()), revisions, settled };
                reconcile(&set, view, &mut failures.lock(), context.now())
            };
            let Some(spec) = &set.spec else { return Ok(Plan::nothing()) };
            let cached = candidates(&revisions, set.as_ref());
            confirm(&client, set.namespace(), &spec.selector, cached, decide).await
        }
    }))
}
