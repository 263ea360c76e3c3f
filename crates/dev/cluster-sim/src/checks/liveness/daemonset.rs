//! A DaemonSet has one pod on each eligible node, and updates them as far as its budgets allow.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::{ControllerRevision, DaemonSet};
use isopod_api::view::core::{Node, Pod, PodSpec, Taint, TaintEffect};
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::pod::{is_available, is_ready, is_terminal};
use isopod_rules::{labels, taints};

use super::owner::{self, REVISION_LABEL, Round, count, scaled};
use super::report::{Report, Urgency};
use super::{outlook, refusal};
use crate::world::World;

/// A node with the DaemonSet's pods for it.
struct Site<'w> {
    name: &'w str,
    is_eligible: bool,
    /// A NoSchedule taint keeps new pods away, but lets those stay that are there.
    keeps_pods: bool,
    /// Scheduled pods first, then by age. Without those that have ended and are being deleted.
    pods: Vec<&'w Pod>,
    /// The active pods with the current template, and with others.
    new: Vec<&'w Pod>,
    old: Vec<&'w Pod>,
}

pub(super) fn judge(set: &DaemonSet, world: &World, report: &mut Report<'_>) {
    let spec = set.spec();
    owner::judge_claims(set, world, report, |pod: &Pod| {
        labels::matches(spec.selector(), pod.metadata().labels())
    });
    let revisions: Vec<&ControllerRevision> = owner::dependents(set, world);
    let current: Vec<_> = revisions
        .iter()
        .filter(|revision| owner::same_template(owner::template_of(revision), spec.template()))
        .collect();
    let Some(newest) = current.iter().map(|revision| revision.revision()).max() else {
        let is_limited = refusal::is_limited(set.namespace(), "controllerrevisions", world);
        return report.require(is_limited, "creates-revision", "has no revision with its template");
    };
    let is_newest = revisions.iter().all(|revision| revision.revision() <= newest);
    report.require(is_newest, "revision-order", "the revision with its template is not the newest");

    let generation = set.metadata().annotations().get("deprecated.daemonset.template.generation");
    let is_updated = |pod: &Pod| {
        current.iter().any(|revision| has_revision(pod, revision))
            || generation.is_some() && pod.metadata().labels().get("pod-template-generation") == generation
    };
    let pods: Vec<&Pod> = owner::dependents(set, world);
    let sites: Vec<_> = world
        .objects
        .all::<Node>()
        .map(|node| Site::new(node, spec.template().spec(), &pods, is_updated))
        .collect();
    let sites: Vec<_> = sites.iter().collect();
    judge_status(set, &sites, world, report, is_updated);
    owner::await_availability(&pods, spec.min_ready_seconds(), world, report);
    for pod in pods.iter().filter(|pod| owner::is_active(pod)) {
        let has_node = sites.iter().any(|site| site.name == target(pod)) || target(pod).is_empty();
        report.require(has_node, "deletes-pod", format_args!("keeps {} for a node that is gone", pod.name()));
        if current.iter().any(|revision| has_revision(pod, revision)) {
            owner::judge_template(pod, spec.template(), report);
        }
    }
    if judge_sites(set, &sites, world, report) {
        judge_update(set, &sites, world, report);
        owner::judge_history(&revisions, spec.revision_history_limit(), report, |revision| {
            revision.revision() == newest || pods.iter().any(|pod| has_revision(pod, revision))
        });
    }
}

fn has_revision(pod: &Pod, revision: &ControllerRevision) -> bool {
    let hash = revision.metadata().labels().get(REVISION_LABEL);
    hash.is_some() && pod.metadata().labels().get(REVISION_LABEL) == hash
}

/// The node that a pod is on, or that its affinity names.
fn target(pod: &Pod) -> &str {
    let required =
        pod.spec().affinity().node_affinity().required_during_scheduling_ignored_during_execution();
    let named = required
        .node_selector_terms()
        .iter()
        .flat_map(|term| term.match_fields())
        .find_map(|field| field.values().first());
    Some(pod.spec().node_name()).filter(|name| !name.is_empty()).or(named).unwrap_or_default()
}

/// Whether a daemon pod tolerates a taint, by its template or by the tolerations that all daemon pods get.
fn tolerates(template: &PodSpec, taint: &Taint) -> bool {
    let is_implied = match (taint.key().strip_prefix("node.kubernetes.io/"), taint.effect().text()) {
        (Some("not-ready" | "unreachable"), "NoExecute")
        | (Some("disk-pressure" | "memory-pressure" | "pid-pressure" | "unschedulable"), "NoSchedule") => {
            true
        }
        (Some("network-unavailable"), "NoSchedule") => template.host_network(),
        _ => false,
    };
    is_implied || taints::is_tolerated(taint, template.tolerations().as_slice())
}

impl<'w> Site<'w> {
    fn new(node: &'w Node, template: &PodSpec, all: &[&'w Pod], is_updated: impl Fn(&Pod) -> bool) -> Self {
        let name = node.name();
        let bears = |effect: TaintEffect| {
            node.spec().taints().iter().all(|taint| taint.effect() != effect || tolerates(template, taint))
        };
        let keeps_pods = ["", name].contains(&template.node_name())
            && NodeAffinity::new(template).matches(name, node.metadata().labels())
            && bears(TaintEffect::NoExecute);
        let mut pods = all.to_vec();
        pods.retain(|pod| target(pod) == name && !(is_terminal(pod) && pod.metadata().is_deleting()));
        pods.sort_by_key(|pod| {
            (pod.spec().node_name().is_empty(), pod.metadata().creation_timestamp().get())
        });
        let (new, old) = pods.iter().filter(|pod| owner::is_active(pod)).partition(|pod| is_updated(pod));
        Self { name, is_eligible: keeps_pods && bears(TaintEffect::NoSchedule), keeps_pods, pods, new, old }
    }
}

/// `maxSurge` and `maxUnavailable` in pods, unless the strategy is `OnDelete`.
fn budgets(set: &DaemonSet, sites: &[&Site<'_>]) -> Option<(i64, i64)> {
    let (strategy, desired) = (set.spec().update_strategy(), count(sites, |site| site.is_eligible).max(1));
    let surge = scaled(strategy.rolling_update().max_surge(), desired, Round::Up).unwrap_or(0);
    let unavailable = scaled(strategy.rolling_update().max_unavailable(), desired, Round::Up).unwrap_or(1);
    (strategy.type_().text() != "OnDelete").then_some((surge, unavailable.max(1)))
}

fn judge_status(
    set: &DaemonSet,
    sites: &[&Site<'_>],
    world: &World,
    report: &mut Report<'_>,
    is_updated: impl Fn(&Pod) -> bool,
) {
    let status = set.status();
    // During a surge, a node counts with its older pod.
    let pods: Vec<_> =
        sites.iter().filter(|site| site.is_eligible).filter_map(|site| site.pods.first().copied()).collect();
    let desired = count(sites, |site| site.is_eligible);
    let available = count(&pods, |pod| is_available(pod, set.spec().min_ready_seconds(), world.now));
    report.status("observedGeneration", status.observed_generation(), set.metadata().generation());
    report.status("desiredNumberScheduled", status.desired_number_scheduled(), desired);
    report.status("currentNumberScheduled", status.current_number_scheduled(), count(&pods, |_| true));
    report.status(
        "numberMisscheduled",
        status.number_misscheduled(),
        count(sites, |site| !site.is_eligible && !site.pods.is_empty()),
    );
    report.status("numberReady", status.number_ready(), count(&pods, is_ready));
    report.status("updatedNumberScheduled", status.updated_number_scheduled(), count(&pods, is_updated));
    report.status("numberAvailable", status.number_available(), available);
    report.status("numberUnavailable", status.number_unavailable(), desired - available);
}

/// Returns whether no pod is missing or has failed, so that nothing keeps the controller from an update.
fn judge_sites(set: &DaemonSet, sites: &[&Site<'_>], world: &World, report: &mut Report<'_>) -> bool {
    let template = set.spec().template().spec();
    let may_be_refused = refusal::may_refuse_pod(set.namespace(), template, world);
    let surges = budgets(set, sites).is_some_and(|(surge, _)| surge > 0);
    let mut is_whole = !(surges && (may_be_refused || outlook::may_be_rejected(template)));
    for Site { name, is_eligible, keeps_pods, pods, new, old } in sites {
        let allowed = if !keeps_pods {
            0
        } else if surges {
            new.len().min(1) + old.len().min(1)
        } else {
            1
        };
        report.require(
            new.len() + old.len() <= allowed,
            "deletes-pod",
            format_args!("has too many pods for {name}"),
        );
        if pods.iter().any(|pod| is_terminal(pod)) {
            report.add(Urgency::Due, "replaces-pod", format_args!("keeps a pod for {name} that has ended"));
            is_whole = false;
        } else if *is_eligible && new.is_empty() && old.is_empty() && (pods.is_empty() || surges) {
            if !may_be_refused {
                report.add(Urgency::Due, "creates-pod", format_args!("has no pod for {name}"));
            }
            is_whole = false;
        }
    }
    is_whole
}

fn judge_update(set: &DaemonSet, sites: &[&Site<'_>], world: &World, report: &mut Report<'_>) {
    let Some((surge, unavailable)) = budgets(set, sites) else { return };
    let serves = |pod: &&Pod| is_available(pod, set.spec().min_ready_seconds(), world.now);
    let has_room = if surge > 0 {
        count(sites, |site| !site.new.is_empty() && !site.old.is_empty()) < surge
    } else {
        let is_down = |site: &Site<'_>| !site.new.iter().chain(&site.old).any(serves);
        count(sites, |site| (site.is_eligible || !site.pods.is_empty()) && is_down(site)) < unavailable
    };
    for site in sites.iter().filter(|site| site.is_eligible) {
        let Some(old) = site.old.first() else { continue };
        // An old pod that is not available is replaced whatever the budget, so a corrected rollout recovers.
        let must_wait = site.new.first().map_or(!has_room && serves(old), |new| !serves(new));
        report.require(
            must_wait,
            "updates-pod",
            format_args!("does not replace {} on {}", old.name(), site.name),
        );
    }
}
