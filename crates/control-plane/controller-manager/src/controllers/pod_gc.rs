//! Runs the pod garbage collector, which looks at its candidates every 20 seconds.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use isopod_api::view::core::{Node, Pod};
use isopod_client::ObjectKey;
use isopod_controller_manager_core::plan::{Plan, Resource, Target};
use isopod_controller_manager_core::pod_gc::{Candidates, MissingNodes, View, orphaned, pass};
use parking_lot::RwLock;

use super::{BY_NODE, index_pods_by_node};
use crate::context::Context;
use crate::control_loop::Running;
use crate::executor::{Executor, Unobserved};
use crate::projection::NodeSummaries;
use crate::request;

const PERIOD: Duration = Duration::from_secs(20);
/// The most pods that are deleted concurrently.
const PODS_IN_FLIGHT: usize = 16;

pub(crate) fn register(context: &Context) -> Option<Running> {
    index_pods_by_node(&context.informers.get());
    let run = run(context.clone(), context.projection(Candidates::update), NodeSummaries::of(context));
    Some(context.shutdown.clone().run_until_cancelled_owned(run).map(drop).boxed())
}

async fn run(context: Context, candidates: Arc<RwLock<Candidates>>, summaries: NodeSummaries) {
    let executor = Executor::new(context.client("pod-garbage-collector"), "pod-garbage-collector");
    let pods = context.informers.get::<Pod>();
    let nodes = context.informers.get::<Node>();
    tokio::join!(pods.wait_synced(), nodes.wait_synced());
    let pods = pods.store();
    let mut missing = MissingNodes::default();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let found = {
            let (surplus, terminating, used_nodes) = {
                let all = candidates.read();
                (all.surplus(context.config.terminated_pod_gc_threshold), all.terminating(), all.nodes())
            };
            let read = |keys: Vec<String>| {
                keys.iter().filter_map(|key| pods.get(&ObjectKey::from(key.as_str()))).collect()
            };
            let node = |name: &str| summaries.get(name);
            isopod_files::blocking::pass(surplus.len() + terminating.len(), || {
                let view =
                    View { surplus: read(surplus), terminating: read(terminating), used_nodes, node: &node };
                pass(view, &mut missing, context.now())
            })
        };
        run_all(&executor, found.plans).await;
        for name in found.suspects {
            let target = Target { resource: Resource::of::<Node>(), namespace: None, name: name.clone() };
            let absent = request::metadata(executor.client(), &target).await;
            if absent.is_err_and(|error| error.is_not_found()) {
                run_all(&executor, orphaned(&pods.by_index(BY_NODE, &name), &name, context.now())).await;
            }
        }
    }
}

async fn run_all(executor: &Executor, plans: Vec<Plan>) {
    let runs: Vec<_> = plans.into_iter().map(|plan| executor.run(plan, &Unobserved).boxed()).collect();
    stream::iter(runs).buffer_unordered(PODS_IN_FLIGHT).count().await;
}
