//! Runs the DaemonSet controller, triggered by changes to pods, ControllerRevisions and nodes.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::{ControllerRevision, DaemonSet};
use isopod_api::view::core::{Node, Pod};
use isopod_client::Change;
use isopod_controller_manager_core::daemonset::{View, reconcile, slot_of};
use isopod_controller_manager_core::plan::Plan;

use super::revisions::confirm;
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::pod_backoffs::PodBackoffs;
use crate::projection::NodeSummaries;
use crate::selectors::{candidates, index_owners, wake_adopters};
use crate::trials::Trials;

/// Whether a node changed in a way that affects daemon pods.
fn is_relevant_change(old: &Node, new: &Node) -> bool {
    old.labels() != new.labels()
        || old.spec().taints() != new.spec().taints()
        || old.spec().unschedulable() != new.spec().unschedulable()
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let sets = context.informers.get::<DaemonSet>();
    let pods = context.informers.get::<Pod>();
    let nodes = context.informers.get::<Node>();
    let revisions = context.informers.get::<ControllerRevision>();
    let summaries = NodeSummaries::of(context);
    index_owners(&pods);
    index_owners(&revisions);

    let mut control = ControlLoop::new(context, "daemonset", "daemon-set-controller");
    control.component("daemonset-controller");
    control.of_remembering(&sets);
    control.remembers(&pods);
    let trials = Trials::follow::<DaemonSet>(&mut control, &pods);
    let backoffs = PodBackoffs::follow::<DaemonSet>(context, &mut control, &pods, slot_of);
    control.owns::<DaemonSet, Pod>(&pods, wake_adopters(&sets));
    control.owns::<DaemonSet, ControllerRevision>(&revisions, wake_adopters(&sets));
    let all = sets.store();
    control.on(&nodes, move |queue, change| {
        if let Change::Updated { old, new } = change
            && !is_relevant_change(old, new)
        {
            return;
        }
        all.keys().into_iter().for_each(|key| queue.add(key));
    });
    let (sets, pods, pacing) = (sets.store(), pods.store(), control.pacing());
    let (revisions, context) = (revisions.store(), context.clone());
    Some(control.run_with_reads(move |key, settled, client| {
        let (sets, pods, nodes, pacing) = (sets.clone(), pods.clone(), summaries.clone(), pacing.clone());
        let (revisions, backoffs, context) = (revisions.clone(), backoffs.clone(), context.clone());
        let trials = trials.clone();
        async move {
            let Some(set) = sets.get(&key) else {
                backoffs.forget(&key);
                trials.forget(&key);
                return Ok(Plan::nothing());
            };
            let pods = candidates(&pods, set.as_ref());
            let backoff = backoffs.decide(&key, set.as_ref(), &pods, context.now());
            let decide = |revisions| {
                let view = View {
                    nodes: nodes.list(),
                    pods: pods.clone(),
                    revisions,
                    settled,
                    held: backoff.held.clone(),
                };
                let objects = view.nodes.len().max(view.pods.len());
                let plan = reconcile(&set, view, context.now());
                pacing.planned(&key, objects, settled, &plan);
                plan
            };
            let cached = candidates(&revisions, set.as_ref());
            let plan = confirm(&client, set.namespace(), set.spec().selector(), cached, decide).await?;
            Ok(backoff.amend(trials.hold(&key, plan)))
        }
    }))
}
