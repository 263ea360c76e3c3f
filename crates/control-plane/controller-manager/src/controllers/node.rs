//! Runs the node controllers: pod CIDR allocation, health monitoring, taints, eviction and the cache TTL.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use isopod_api::kind::ApiObject;
use isopod_api::view::coordination::Lease;
use isopod_api::view::core::{Node, Pod, TaintEffect};
use isopod_client::{Change, ObjectKey};
use isopod_controller_manager_core::node_ipam::{Allocator, Range};
use isopod_controller_manager_core::node_lifecycle::health::Sources;
use isopod_controller_manager_core::node_lifecycle::{Monitor, Settings, eviction, taints};
use isopod_controller_manager_core::node_ttl::CacheTtl;
use isopod_controller_manager_core::plan::{Plan, Target};
use isopod_controller_manager_core::pods as podview;
use jiff::Timestamp;
use parking_lot::{Mutex, RwLock};

use super::{BY_NODE, index_pods_by_node};
use crate::Config;
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, Unobserved};
use crate::metrics::{self, nodes::ZoneGauges};
use crate::projection::NodeSummaries;
use crate::request;

/// Service account of all node controllers.
const ACCOUNT: &str = "node-controller";
/// Namespace of the nodes' Leases.
const LEASES: &str = "kube-node-lease";
/// The most nodes that the monitor updates concurrently.
const NODES_IN_FLIGHT: usize = 16;
/// A typical number, to estimate the work of a pass.
const PODS_PER_NODE: usize = 30;
/// Checking this many healthy nodes takes as long as decoding a pod.
const HEALTHY_NODES_PER_POD: usize = 5;

fn allocator(config: &Config) -> Allocator {
    let clusters: Vec<(Range, u8)> = config
        .cluster_cidrs
        .iter()
        .map(|net| {
            let mask = if net.addr().is_ipv6() {
                config.node_cidr_mask_size_ipv6
            } else {
                config.node_cidr_mask_size_ipv4
            };
            (Range::new(net.addr(), net.prefix_len()), mask)
        })
        .collect();
    let reserved: Vec<Range> =
        config.service_cidrs.iter().map(|net| Range::new(net.addr(), net.prefix_len())).collect();
    Allocator::new(&clusters, &reserved)
}

pub(crate) fn register_ipam(context: &Context) -> Option<Running> {
    if !context.config.allocate_node_cidrs {
        return None;
    }
    let nodes = context.informers.get::<Node>();
    let ranges = Arc::new(Mutex::new(allocator(&context.config)));
    let mut control = ControlLoop::new(context, "node_ipam", ACCOUNT);
    control.component("cidrAllocator");
    control.workers(1);
    let known = ranges.clone();
    control.on(&nodes, move |queue, change| {
        // Existing CIDRs are marked as allocated before any worker starts, since workers wait for the informer to sync.
        match change {
            Change::Added(node) => known.lock().occupy(node),
            Change::Deleted(node) => known.lock().release(node),
            // A new list shows a deletion and a creation under the same name as one update.
            Change::Updated { old, new } if old.uid() != new.uid() => {
                let mut known = known.lock();
                known.release(old);
                known.occupy(new);
            }
            Change::Updated { .. } => {}
        }
        queue.add(change.key());
    });
    let nodes = nodes.store();
    Some(control.run(move |key, _| {
        let Some(node) = nodes.get(key) else { return Plan::nothing() };
        let mut plan = ranges.lock().reconcile(&node);
        if plan.actions().next().is_some() {
            let ranges = ranges.clone();
            plan.then = Some(Box::new(move |outcome| {
                if let Some(error) = outcome.failures.first() {
                    ranges.lock().failed(node.uid(), error);
                }
                Plan::nothing()
            }));
        }
        plan
    }))
}

pub(crate) fn register_ttl(context: &Context) -> Option<Running> {
    let nodes = context.informers.get::<Node>();
    let mut control = ControlLoop::new(context, "ttlcontroller", "ttl-controller");
    control.workers(1);
    control.of(&nodes);
    let (nodes, ttl) = (nodes.store(), Mutex::new(CacheTtl::default()));
    Some(control.run(move |key, _| match nodes.get(key) {
        Some(node) => ttl.lock().reconcile(&node, nodes.len()),
        None => Plan::nothing(),
    }))
}

pub(crate) fn register_lifecycle(context: &Context) -> Option<Running> {
    let nodes = context.informers.get::<Node>();
    let mut control = ControlLoop::new(context, "node_lifecycle_controller", ACCOUNT);
    control.of(&nodes);
    let store = nodes.store();
    let clock = context.clone();
    let taints = control.run(move |key, _| match store.get(key) {
        Some(node) => taints::reconcile(&node, clock.now()),
        None => Plan::nothing(),
    });
    index_pods_by_node(&context.informers.get());
    let (renewals, arrivals) = (context.projection(Renewals::update), context.projection(Arrivals::update));
    let monitor = monitor(context.clone(), NodeSummaries::of(context), renewals, arrivals);
    Some(Box::pin(async move {
        tokio::join!(taints, monitor);
    }))
}

/// When each node last renewed its Lease.
#[derive(Default)]
struct Renewals(HashMap<String, Timestamp>);

impl Renewals {
    fn update(&mut self, old: Option<&Lease>, new: Option<&Lease>) {
        let Some(lease) = new.or(old).filter(|lease| lease.namespace() == LEASES) else { return };
        match new.and_then(|new| new.spec().renew_time().get()) {
            Some(time) => self.0.insert(lease.name().to_owned(), time),
            None => self.0.remove(lease.name()),
        };
    }
}

/// The nodes that got a pod since the monitor's last pass.
#[derive(Default)]
struct Arrivals(HashSet<String>);

impl Arrivals {
    fn update(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        let Some(new) = new else { return };
        let node = podview::node(new);
        if !old.is_some_and(|old| old.uid() == new.uid() && podview::node(old) == node) {
            self.0.insert(node.to_owned());
        }
    }
}

async fn monitor(
    context: Context,
    summaries: NodeSummaries,
    renewals: Arc<RwLock<Renewals>>,
    arrivals: Arc<RwLock<Arrivals>>,
) {
    let nodes = context.informers.get::<Node>();
    let pods = context.informers.get::<Pod>();
    let leases = context.informers.get::<Lease>();
    let synced = async {
        tokio::join!(nodes.wait_synced(), pods.wait_synced(), leases.wait_synced());
    };
    tokio::select! {
        () = context.shutdown.cancelled() => return,
        () = synced => {}
    }
    let (nodes, pods) = (nodes.store(), pods.store());
    let executor = Executor::new(context.client(ACCOUNT), "node-controller");
    let seconds = |time: Duration| jiff::SignedDuration::try_from(time).unwrap_or(jiff::SignedDuration::MAX);
    let config = &context.config;
    let mut state = Monitor::new(Settings {
        grace: seconds(config.node_monitor_grace_period),
        startup_grace: seconds(config.node_startup_grace_period),
        eviction_rate: config.node_eviction_rate,
        secondary_eviction_rate: config.secondary_node_eviction_rate,
        large_zone: config.large_cluster_size_threshold,
        unhealthy_threshold: config.unhealthy_zone_threshold,
    });
    let mut gauges = ZoneGauges::default();
    let mut ticks = tokio::time::interval(config.node_monitor_period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let plans = {
            let arrived = std::mem::take(&mut arrivals.write().0);
            arrived.iter().for_each(|node| state.pod_arrived(node));
            let node = |name: &str| nodes.find("", name);
            let renewed = |name: &str| renewals.read().0.get(name).copied();
            let on_node = |name: &str| pods.by_index(BY_NODE, name);
            let (summaries, sources) =
                (summaries.list(), Sources { node: &node, renewed: &renewed, pods: &on_node });
            let objects = state.troubled(&summaries, context.now()) * PODS_PER_NODE
                + summaries.len() / HEALTHY_NODES_PER_POD;
            isopod_files::blocking::pass(objects, || state.pass(&summaries, &sources, context.now()))
        };
        gauges.set(state.zones());
        for batch in chunks(plans, NODES_IN_FLIGHT) {
            let runs: Vec<_> = batch
                .into_iter()
                .map(|(name, plan)| {
                    let executor = &executor;
                    async move {
                        let started = Instant::now();
                        let finished = executor.run(plan, &Unobserved).await;
                        metrics::observe("node_health", started.elapsed(), &finished);
                        finished.failure.map(|_| name)
                    }
                    .boxed()
                })
                .collect();
            futures::future::join_all(runs).await.iter().flatten().for_each(|name| state.failed(name));
        }
    }
}

fn chunks<T>(items: Vec<T>, size: usize) -> Vec<Vec<T>> {
    let mut out = Vec::new();
    let mut rest = items.into_iter().peekable();
    while rest.peek().is_some() {
        out.push(rest.by_ref().take(size).collect());
    }
    out
}

pub(crate) fn register_eviction(context: &Context) -> Option<Running> {
    let nodes = context.informers.get::<Node>();
    let pods = context.informers.get::<Pod>();
    index_pods_by_node(&pods);
    let mut control = ControlLoop::new(context, "noexec_taint_pod", ACCOUNT);
    control.component("taint-eviction-controller");
    let summaries = NodeSummaries::of(context);
    // The time of each scheduled eviction, with the UID of the pod, since its name can be used again.
    let scheduled: Arc<Mutex<HashMap<ObjectKey, (String, Timestamp)>>> = Arc::default();
    // The pods whose tolerations have changed since their last pass.
    let edited: Arc<Mutex<std::collections::HashSet<ObjectKey>>> = Arc::default();
    let (announced, edits) = (scheduled.clone(), edited.clone());
    control.on(&pods, move |queue, change| {
        let pod = change.object();
        if matches!(change, Change::Deleted(_)) {
            if announced.lock().contains_key(&change.key()) {
                queue.add(change.key());
            }
            return;
        }
        if let Change::Updated { old, new } = change
            && old.uid() == new.uid()
            && podview::node(old) == podview::node(new)
            && old.spec().tolerations() == new.spec().tolerations()
        {
            return;
        }
        if summaries.get(podview::node(pod)).is_some_and(|node| node.has_no_execute_taint()) {
            edits.lock().insert(change.key());
            queue.add(change.key());
        }
    });
    let on_node = pods.store();
    control.on(&nodes, move |queue, change| {
        let no_execute = |node: &Node| -> Vec<_> {
            taints::of(node)
                .iter()
                .filter(|taint| taint.effect() == TaintEffect::NoExecute)
                .cloned()
                .collect()
        };
        let changed = match change {
            Change::Added(node) => !no_execute(node).is_empty(),
            Change::Updated { old, new } => no_execute(old) != no_execute(new),
            // Cancels the scheduled evictions, which must not apply to the next Node of that name.
            Change::Deleted(_) => true,
        };
        if changed {
            for pod in on_node.by_index(BY_NODE, change.object().name()) {
                queue.add(ObjectKey::of(pod.as_ref()));
            }
        }
    });
    let (nodes, pods, context) = (nodes.store(), pods.store(), context.clone());
    let started = context.now();
    Some(control.run_with_reads(move |key, _, client| {
        let (nodes, pods, context, scheduled) =
            (nodes.clone(), pods.clone(), context.clone(), scheduled.clone());
        let is_edited = edited.lock().remove(&key);
        async move {
            let Some(pod) = pods.get(&key) else {
                let cancel = |(uid, at): (String, Timestamp)| {
                    eviction::pod_deleted(key.namespace(), key.name(), uid, at, context.now())
                };
                return Ok(scheduled.lock().remove(&key).map_or_else(Plan::nothing, cancel));
            };
            let Some(node) = nodes.find("", podview::node(&pod)) else {
                scheduled.lock().remove(&key);
                return Ok(Plan::nothing());
            };
            let node = eviction::seen_since(&node, started);
            if is_edited && let Some((_, at)) = scheduled.lock().get_mut(&key) {
                *at = eviction::hastened(&pod, &node, *at, context.now());
            }
            let remembered =
                scheduled.lock().get(&key).filter(|(uid, _)| uid == pod.uid()).map(|(_, at)| *at);
            let mut at = remembered;
            let mut plan = eviction::reconcile(&pod, &node, &mut at, context.now());
            if plan.actions().next().is_some() {
                let live = match request::object::<Node>(&client, &Target::of(&node)).await {
                    Err(error) if error.is_not_found() => None,
                    found => Some(eviction::seen_since(&found?, started)),
                };
                at = remembered;
                plan = eviction::confirm(&pod, live.as_ref(), &mut at, context.now());
            }
            match at {
                Some(at) => scheduled.lock().insert(key, (pod.uid().to_owned(), at)),
                None => scheduled.lock().remove(&key),
            };
            Ok(plan)
        }
    }))
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn only_the_leases_of_nodes_count_as_heartbeats() {
        let lease = |namespace: &str, second: u32| -> Lease {
            let spec = json!({"renewTime": format!("1970-01-01T00:00:0{second}.000000Z")});
            Lease::from_json(json!({"metadata": {"namespace": namespace, "name": "n"}, "spec": spec}))
        };
        let mut renewals = Renewals::default();
        renewals.update(None, Some(&lease(LEASES, 1)));
        renewals.update(None, Some(&lease("other", 2)));
        renewals.update(Some(&lease("other", 2)), None);
        assert_eq!(renewals.0["n"].as_second(), 1);
        renewals.update(Some(&lease(LEASES, 1)), None);
        assert!(renewals.0.is_empty());
    }

    #[test]
    fn a_pod_arrives_when_it_is_created_bound_or_replaced() {
        let pod = |uid: &str, node: &str| -> Pod {
            Pod::from_json(json!({"metadata": {"uid": uid}, "spec": {"nodeName": node}}))
        };
        let arrives = [None, Some(pod("a", "")), Some(pod("b", "n")), Some(pod("a", "n"))].map(|old| {
            let mut arrivals = Arrivals::default();
            arrivals.update(old.as_ref(), Some(&pod("a", "n")));
            arrivals.0.contains("n")
        });
        assert_eq!(arrives, [true, true, true, false]);
    }
}
