//! Runs the pod garbage collector, which scans all cached pods every 20 seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::{Plan, Resource, Target};
use isopod_controller_manager_core::pod_gc::{MissingNodes, orphaned, pass};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::context::Context;
use crate::control_loop::Running;
use crate::executor::{Executor, Unobserved};
use crate::request;

const PERIOD: Duration = Duration::from_secs(20);
/// The most pods that are deleted concurrently.
const PODS_IN_FLIGHT: usize = 16;

pub(crate) fn register(context: &Context) -> Option<Running> {
    let context = context.clone();
    Some(Box::pin(async move {
        let shutdown = context.shutdown.clone();
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = run(context) => {}
        }
    }))
}

async fn run(context: Context) {
    let executor = Executor::new(context.client("pod-garbage-collector"), "pod-garbage-collector");
    let pods = context.informers.get::<Pod>();
    let nodes = context.informers.get::<Node>();
    tokio::join!(pods.wait_synced(), nodes.wait_synced());
    let (pods, nodes) = (pods.store(), nodes.store());
    let mut missing = MissingNodes::default();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let all = pods.list();
        let by_name: BTreeMap<String, _> =
            nodes.list().into_iter().map(|node| (node.name().to_owned(), node)).collect();
        let threshold = context.config.terminated_pod_gc_threshold;
        let found = pass(&all, &by_name, threshold, &mut missing, context.now());
        run_all(&executor, found.plans).await;
        for name in found.suspects {
            let target = Target { resource: Resource::of::<Node>(), namespace: None, name: name.clone() };
            let absent = request::metadata(executor.client(), &target).await;
            if absent.is_err_and(|error| error.is_not_found()) {
                run_all(&executor, orphaned(&all, &name, context.now())).await;
            }
        }
    }
}

async fn run_all(executor: &Executor, plans: Vec<Plan>) {
    let runs: Vec<_> = plans.into_iter().map(|plan| executor.run(plan, &Unobserved).boxed()).collect();
    stream::iter(runs).buffer_unordered(PODS_IN_FLIGHT).count().await;
}
