//! The node health monitor: detects missed heartbeats and reacts to them.
//!
//! A healthy node is judged by its summary; only the others are read whole.

mod conditions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, TaintEffect};
use isopod_rules::node::{condition_status, region_and_zone};
use jiff::{SignedDuration, Timestamp};

use super::taints::{self, NOT_READY, UNREACHABLE};
use super::zones::{Limiter, ZoneState, state};
use crate::meta::reference;
use crate::node_summary::{NodeSummary, heartbeat};
use crate::plan::{Action, Event, Observation, Outcome, Plan, Step};
use conditions::{mark_unready, unknown};

/// The label of nodes that do not count towards the health of their zone.
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// The monitor's grace periods and eviction rates.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How long a node may miss heartbeats before it is marked Unknown.
    pub grace: SignedDuration,
    /// The grace period of a node that has never reported.
    pub startup_grace: SignedDuration,
    /// Nodes tainted per second in a healthy zone.
    pub eviction_rate: f64,
    /// Nodes tainted per second in a large, unhealthy zone.
    pub secondary_eviction_rate: f64,
    /// Nodes above which a zone is large.
    pub large_zone: usize,
    /// Share of unready nodes from which a zone is unhealthy.
    pub unhealthy_threshold: f64,
}

/// The health state of one node.
#[derive(Debug)]
struct Health {
    uid: String,
    /// Heartbeat last seen.
    heartbeat: Option<Timestamp>,
    /// Lease renewal last seen.
    renewed: Option<Timestamp>,
    /// When one of the two last changed, by our clock.
    seen: Timestamp,
    /// Ready as of the last pass.
    ready: Option<String>,
    /// The taint to set once the rate limiter allows it.
    pending: Option<&'static str>,
    /// The rate limiter has allowed it; a failed write is retried without another token.
    granted: bool,
    /// The UIDs of the pods that were marked unready since the node was last ready. Each is marked once, because a
    /// kubelet that still runs has the last word on its pods.
    marked: BTreeSet<String>,
    /// Whether `marked` has all pods of the node, so that they need not be read again.
    is_marked: bool,
}

impl Health {
    fn observe(&mut self, heartbeat: Option<Timestamp>, renewed: Option<Timestamp>, now: Timestamp) {
        if heartbeat != self.heartbeat || renewed > self.renewed {
            self.seen = now;
        }
        self.heartbeat = heartbeat;
        self.renewed = self.renewed.max(renewed);
    }

    fn unmark(&mut self) {
        self.marked.clear();
        self.is_marked = false;
    }
}

/// The monitor's inputs besides the nodes.
pub struct Sources<'a> {
    /// A whole node.
    pub node: &'a dyn Fn(&str) -> Option<Arc<Node>>,
    /// The last renewal of a node's Lease.
    pub renewed: &'a dyn Fn(&str) -> Option<Timestamp>,
    /// The pods on a node.
    pub pods: &'a dyn Fn(&str) -> Vec<Arc<Pod>>,
}

/// The numbers of ready and of unready nodes, by zone.
pub type ZoneCounts = BTreeMap<String, (usize, usize)>;

/// Watches all nodes over time.
#[derive(Debug)]
pub struct Monitor {
    settings: Settings,
    nodes: BTreeMap<String, Health>,
    zones: BTreeMap<String, Limiter>,
    counts: ZoneCounts,
    all_down: bool,
}

/// The zone as upstream's metrics label it.
fn zone(labels: &impl isopod_api::selector::Labels) -> String {
    match region_and_zone(labels) {
        ["", ""] => String::new(),
        [region, zone] => format!("{region}:\0:{zone}"),
    }
}

impl Monitor {
    /// Creates a monitor with no nodes.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            nodes: BTreeMap::new(),
            zones: BTreeMap::new(),
            counts: ZoneCounts::new(),
            all_down: false,
        }
    }

    /// Checks all nodes once, and returns the plans with their node names.
    pub fn pass(
        &mut self,
        summaries: &[Arc<NodeSummary>],
        sources: &Sources<'_>,
        now: Timestamp,
    ) -> Vec<(String, Plan)> {
        let mut plans = self.arrivals_and_departures(summaries, now);
        let mut counts = ZoneCounts::new();
        // Those that are not ready or have a taint to lose.
        let mut nodes = Vec::new();
        for summary in summaries {
            let mut is_ready = self.is_healthy(summary, sources, now);
            if !is_ready {
                let node = (sources.node)(&summary.name).filter(|node| node.uid() == summary.uid);
                let Some(node) = node else { continue };
                let (plan, ready) = self.check_node(&node, sources, now);
                is_ready = ready == "True";
                if !plan.is_idle() {
                    plans.push((summary.name.clone(), plan));
                }
                nodes.push(node);
            }
            let count = counts.entry(zone(&summary.labels)).or_default();
            if !summary.labels.contains_key(EXCLUDE_DISRUPTION) {
                if is_ready { count.0 += 1 } else { count.1 += 1 }
            }
        }
        self.set_rates(&counts, &nodes, &mut plans, now);
        if !self.all_down {
            self.taint(&nodes, &mut plans, now);
        }
        self.counts = counts;
        plans
    }

    /// About how many nodes the next pass reads with all of their pods.
    pub fn troubled(&self, summaries: &[Arc<NodeSummary>], now: Timestamp) -> usize {
        let is_troubled = |node: &&Arc<NodeSummary>| match self.nodes.get(&node.name) {
            Some(health) if health.is_marked => false,
            Some(health) if now.duration_since(health.seen) > self.settings.grace => true,
            _ => node.is_ready != Some(true),
        };
        summaries.iter().filter(is_troubled).count()
    }

    /// The zones as of the last pass.
    pub fn zones(&self) -> &ZoneCounts {
        &self.counts
    }

    /// Records that a plan for this node failed, so that the next pass marks its pods again.
    pub fn failed(&mut self, node: &str) {
        if let Some(health) = self.nodes.get_mut(node) {
            health.unmark();
        }
    }

    /// Records that a pod was bound to this node, so that the next pass marks it if the node is not ready.
    pub fn pod_arrived(&mut self, node: &str) {
        if let Some(health) = self.nodes.get_mut(node) {
            health.is_marked = false;
        }
    }

    fn arrivals_and_departures(&mut self, nodes: &[Arc<NodeSummary>], now: Timestamp) -> Vec<(String, Plan)> {
        let mut plans = Vec::new();
        let present: BTreeSet<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        let gone: Vec<String> =
            self.nodes.keys().filter(|name| !present.contains(name.as_str())).cloned().collect();
        for name in gone {
            let uid = self.nodes.remove(&name).map(|health| health.uid);
            let about = crate::meta::reference_to::<Node>("", &name, &uid.unwrap_or_default());
            let text = format!("Node {name} event: Removing Node {name} from Controller");
            let mut plan = Plan::nothing();
            plan.note(Event::normal(about, "RemovingNode", text));
            plans.push((name, plan));
        }
        for node in nodes {
            if self.nodes.get(&node.name).is_some_and(|health| health.uid == node.uid) {
                continue;
            }
            // For a node that never reported, the grace period starts at its creation. For the others it starts now,
            // however old their heartbeats are: the control plane may have been down.
            let seen = if node.is_ready.is_some() { now } else { node.created.unwrap_or(now) };
            self.nodes.insert(
                node.name.clone(),
                Health {
                    uid: node.uid.clone(),
                    heartbeat: node.heartbeat,
                    renewed: None,
                    seen,
                    ready: None,
                    pending: None,
                    granted: false,
                    marked: BTreeSet::new(),
                    is_marked: false,
                },
            );
            let text = format!("Node {0} event: Registered Node {0} in Controller", node.name);
            let mut plan = Plan::nothing();
            plan.note(Event::normal(node.reference(), "RegisteredNode", text));
            plans.push((node.name.clone(), plan));
        }
        plans
    }

    /// Records a node's heartbeats. Returns whether it is ready and needs no write.
    fn is_healthy(&mut self, node: &NodeSummary, sources: &Sources<'_>, now: Timestamp) -> bool {
        let health = self.nodes.get_mut(&node.name).expect("added before");
        health.observe(node.heartbeat, (sources.renewed)(&node.name), now);
        let is_silent = now.duration_since(health.seen) > self.settings.grace;
        if is_silent || node.is_ready != Some(true) || node.has_no_execute_taint() {
            return false;
        }
        (health.ready, health.pending, health.granted) = (Some("True".to_owned()), None, false);
        health.unmark();
        true
    }

    /// Checks one node's heartbeats and readiness. Returns the plan and the effective Ready status.
    fn check_node(&mut self, node: &Arc<Node>, sources: &Sources<'_>, now: Timestamp) -> (Plan, String) {
        let settings = self.settings;
        let health = self.nodes.get_mut(node.name()).expect("added before");
        // The object may be newer than its summary.
        health.observe(heartbeat(node), None, now);
        let never = condition_status(node, "Ready").is_none();
        let grace = if never { settings.startup_grace } else { settings.grace };
        let reported = condition_status(node, "Ready").unwrap_or("Unknown");
        let is_silent = now.duration_since(health.seen) > grace;
        let ready = if is_silent { "Unknown" } else { reported }.to_owned();
        let update = is_silent.then(|| unknown(node, now)).flatten();
        let before = health.ready.replace(ready.clone());
        let was_ready = if update.is_some() { reported == "True" } else { before.as_deref() == Some("True") };
        let mut plan = Plan::nothing();
        if ready != "True" && was_ready {
            let text = format!("Node {} status is now: NodeNotReady", node.name());
            plan.note(Event::normal(reference(node.as_ref()), "NodeNotReady", text));
        }
        if ready == "True" || update.is_some() {
            health.unmark();
        }
        if ready != "True" && !never && !health.is_marked {
            let pods = (sources.pods)(node.name());
            let new = pods.iter().filter(|pod| !health.marked.contains(pod.uid()));
            let actions: Vec<Action> = new.filter_map(|pod| mark_unready(pod, now)).collect();
            plan.steps.extend((!actions.is_empty()).then_some(Step::All(actions)));
            health.marked = pods.iter().map(|pod| pod.uid().to_owned()).collect();
            health.is_marked = true;
        }
        if let Some(update) = update {
            // A conflict means that the kubelet may just have reported, so the rest waits for the write to succeed.
            let rest = std::mem::take(&mut plan);
            plan.push(update);
            plan.then = Some(Box::new(move |outcome| match outcome.results.first() {
                Some(Ok(_)) => rest,
                _ => Plan::nothing(),
            }));
        }
        let wanted = match ready.as_str() {
            "True" => None,
            _ if never => None,
            "False" => Some(NOT_READY),
            _ => Some(UNREACHABLE),
        };
        health.pending = wanted.filter(|key| !taints::has(node, key, TaintEffect::NoExecute));
        health.granted &= ready != "True";
        if ready == "True"
            && let Some(action) = taints::clear_no_execute(node)
        {
            plan.push(action);
        }
        (plan, ready)
    }

    /// Sets the eviction rates from the zone states. If no zone has a ready node, the control plane is probably
    /// partitioned, and nothing is evicted.
    fn set_rates(
        &mut self,
        counts: &ZoneCounts,
        nodes: &[Arc<Node>],
        plans: &mut Vec<(String, Plan)>,
        now: Timestamp,
    ) {
        let settings = self.settings;
        let mut all_down = counts.values().any(|(_, unready)| *unready > 0);
        for (zone, (ready, unready)) in counts {
            let state = state(*ready, *unready, settings.unhealthy_threshold);
            all_down &= *ready == 0;
            let rate = match state {
                ZoneState::Normal | ZoneState::Full => settings.eviction_rate,
                ZoneState::Partial if ready + unready > settings.large_zone => {
                    settings.secondary_eviction_rate
                }
                ZoneState::Partial => 0.0,
            };
            self.zones.entry(zone.clone()).or_insert_with(|| Limiter::new(rate, now)).set_rate(rate, now);
        }
        self.zones.retain(|zone, _| counts.contains_key(zone));
        if self.all_down && !all_down {
            // After a full outage the grace periods restart, since no heartbeats could arrive during it.
            for health in self.nodes.values_mut() {
                health.seen = now;
            }
        }
        self.all_down = all_down;
        if all_down {
            self.nodes.values_mut().for_each(|health| health.granted = false);
            // At every pass, since a write may have failed.
            for node in nodes {
                if let Some(action) = taints::clear_no_execute(node) {
                    let mut plan = Plan::nothing();
                    plan.push(action);
                    plans.push((node.name().to_owned(), plan));
                }
            }
        }
    }

    fn taint(&mut self, nodes: &[Arc<Node>], plans: &mut Vec<(String, Plan)>, now: Timestamp) {
        for node in nodes {
            let Some(health) = self.nodes.get_mut(node.name()) else { continue };
            let Some(key) = health.pending else { continue };
            let other = if key == NOT_READY { UNREACHABLE } else { NOT_READY };
            // Swapping one taint for the other evicts no additional pods, so it is not rate limited.
            let swap = taints::has(node, other, TaintEffect::NoExecute);
            let allowed = swap
                || health.granted
                || self.zones.get_mut(&zone(node.labels())).is_some_and(|limiter| limiter.take(now));
            if !allowed {
                continue;
            }
            health.pending = None;
            health.granted = true;
            let evicted = Vec::from_iter((!swap).then(|| Observation::NodeEvicted(zone(node.labels()))));
            let writes_node = |(name, plan): &&mut (String, Plan)| {
                name == node.name() && plan.actions().any(|a| a.write.target().resource.plural == "nodes")
            };
            if let Some((_, plan)) = plans.iter_mut().find(writes_node) {
                // The taint patch is based on the node that the status update returns.
                let first = plan.then.take();
                plan.then = Some(Box::new(move |outcome| {
                    let taint = then_taint(outcome, key, evicted, now);
                    let mut next = first.map_or_else(Plan::nothing, |first| first(outcome));
                    next.then = Some(Box::new(move |_| taint));
                    next
                }));
            } else if let Some(action) = taints::set_no_execute(node, key, now) {
                plans.push((node.name().to_owned(), Plan::observing(action, evicted)));
            }
        }
    }
}

fn then_taint(outcome: &Outcome, key: &'static str, evicted: Vec<Observation>, now: Timestamp) -> Plan {
    let node = outcome.results.first().and_then(|result| result.as_ref().ok());
    let taint = node.and_then(|node| taints::set_no_execute(Node::of(node), key, now));
    taint.map_or_else(Plan::nothing, |action| Plan::observing(action, evicted))
}

#[cfg(test)]
mod tests;
