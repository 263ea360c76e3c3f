//! Whether a node has room for a pod, from the documented meaning of the pod's constraints. In doubt it has none.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, PodAffinityTerm, TaintEffect, TopologySpreadConstraint, Volume};
use isopod_api::view::storage::StorageClass;
use isopod_rules::host_ports::HostPort;
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::priority::priority;
use isopod_rules::resources::{self, Kind, Options};
use isopod_rules::{classes, labels, taints, volumes};

use super::outlook::{is_exclusive, occupies_node, other_users, reachable_volume, usable_claim};
use crate::nodes::CLASS_ZONAL;
use crate::world::World;

/// A pod, and the node that it is on.
type Placed<'w> = (&'w Pod, &'w Node);

/// A node on which the pod fits as things are.
pub(super) fn free_node<'w>(pod: &Pod, world: &'w World) -> Option<&'w Node> {
    let placed = placed(world);
    world
        .objects
        .all::<Node>()
        .find(|node| admits(pod, node, &placed, world) && has_room(pod, node, &placed, world))
}

/// A node on which the pod fits without the pods of lower priority, unless such pods are already terminating.
pub(super) fn node_to_preempt<'w>(pod: &Pod, world: &'w World) -> Option<&'w Node> {
    let placed = placed(world);
    let is_lower = |other: &Pod| priority(other) < priority(pod);
    if pod.spec().preemption_policy().text() == "Never"
        || placed.iter().any(|(other, _)| is_lower(other) && other.metadata().is_deleting())
        || placed.iter().any(|(other, _)| is_lower(other) && has_taken_room(other, pod, world))
    {
        return None;
    }
    world.objects.all::<Node>().find(|node| {
        let mut rest = placed.clone();
        rest.retain(|(other, on)| on.name() != node.name() || !is_lower(other));
        admits(pod, node, &placed, world)
            && has_affinity(pod, node, &rest, world)
            && has_room(pod, node, &rest, world)
    })
}

/// Whether a pod came to the preemptor's nominated node from a template that names the node. Such a replacement of a
/// victim bypasses the scheduler, so it can take the room after every preemption.
fn has_taken_room(pod: &Pod, preemptor: &Pod, world: &World) -> bool {
    let node = preemptor.status().nominated_node_name();
    let owner = pod.controller_uid().and_then(|uid| world.objects.by_uid(uid));
    pod.spec().node_name() == node
        && pod.metadata().creation_timestamp().get() >= preemptor.metadata().creation_timestamp().get()
        && owner.is_some_and(|owner| owner["spec"]["template"]["spec"]["nodeName"].as_str() == Some(node))
}

/// Whether the requests in the pod's spec fit beside the node's other pods.
pub(super) fn resize_fits(pod: &Pod, node: &Node, world: &World) -> bool {
    has_resources(pod, node, &placed(world))
}

fn placed(world: &World) -> Vec<Placed<'_>> {
    let pods = world.objects.all::<Pod>().filter(|pod| occupies_node(pod));
    pods.filter_map(|pod| Some((pod, world.objects.get("", pod.spec().node_name())?))).collect()
}

/// The constraints that no preemption can satisfy.
fn admits(pod: &Pod, node: &Node, placed: &[Placed<'_>], world: &World) -> bool {
    !world.objects.all::<Pod>().any(|other| reserves(other, (pod, node), world))
        && (!node.spec().unschedulable() || tolerates_cordon(pod))
        && tolerates(pod, node)
        && selects(pod, node)
        && pod.spec().resource_claims().is_empty()
        && pod.spec().volumes().iter().all(|volume| reaches(pod, volume, node, world))
        && has_affinity(pod, node, placed, world)
}

/// Whether the nomination of `nominee` keeps a pod off a node: off the nominated node, or off a domain in which the
/// nominee would have to preempt that pod.
fn reserves(nominee: &Pod, (pod, node): Placed<'_>, world: &World) -> bool {
    let Some(nominated) = world.objects.get::<Node>("", nominee.status().nominated_node_name()) else {
        return false;
    };
    if !nominee.spec().node_name().is_empty() || nominee.uid() == pod.uid() {
        return false;
    }
    let counts = |spread: &TopologySpreadConstraint| {
        share_domain(nominated, node, spread.topology_key()) && spread_counts(spread, nominee, pod)
    };
    let conflicts = || {
        repels((nominee, nominated), (pod, node), world)
            || repels((pod, node), (nominee, nominated), world)
            || hard_spreads(nominee).any(counts)
    };
    (nominated.name() == node.name() && priority(nominee) >= priority(pod))
        || (priority(nominee) > priority(pod) && conflicts())
}

fn repels((owner, at): Placed<'_>, (other, on): Placed<'_>, world: &World) -> bool {
    let terms =
        owner.spec().affinity().pod_anti_affinity().required_during_scheduling_ignored_during_execution();
    terms
        .iter()
        .any(|term| share_domain(at, on, term.topology_key()) && term_selects(term, owner, other, world))
}

fn has_room(pod: &Pod, node: &Node, placed: &[Placed<'_>], world: &World) -> bool {
    let ports = HostPort::all_of(pod.spec());
    let mut taken = neighbours(pod, node, placed).flat_map(|other| HostPort::all_of(other.spec()));
    has_resources(pod, node, placed)
        && !taken.any(|taken| ports.iter().any(|port| port.conflicts(&taken)))
        && !placed
            .iter()
            .any(|other| repels((pod, node), *other, world) || repels(*other, (pod, node), world))
        && hard_spreads(pod).all(|spread| keeps_spread(pod, spread, node, placed, world))
}

fn neighbours<'w>(pod: &Pod, node: &Node, placed: &[Placed<'w>]) -> impl Iterator<Item = &'w Pod> {
    placed
        .iter()
        .filter(|(other, on)| on.name() == node.name() && other.uid() != pod.uid())
        .map(|(other, _)| *other)
}

fn has_resources(pod: &Pod, node: &Node, placed: &[Placed<'_>]) -> bool {
    let allocatable = |name: &str| node.status().allocatable().entry(name).get().unwrap_or_default();
    let held: Vec<_> = neighbours(pod, node, placed)
        .map(|other| {
            resources::total(
                other.spec(),
                Kind::Requests,
                &Options { status: Some(other.status()), pod_level_resize: true, ..Options::default() },
            )
        })
        .collect();
    i64::try_from(held.len()).is_ok_and(|count| count < allocatable("pods").value())
        && resources::requests(pod.spec()).iter().all(|(name, amount)| {
            amount.is_zero()
                || held.iter().filter_map(|list| list.get(name)).fold(amount, |sum, more| sum.add(more))
                    <= allocatable(name)
        })
}

fn tolerates(pod: &Pod, node: &Node) -> bool {
    let effects = [TaintEffect::NoSchedule, TaintEffect::NoExecute];
    taints::untolerated(node.spec().taints().as_slice(), pod.spec().tolerations().as_slice(), &effects)
        .is_none()
}

fn tolerates_cordon(pod: &Pod) -> bool {
    pod.spec().tolerations().iter().any(|own| own.key() == "node.kubernetes.io/unschedulable")
}

fn selects(pod: &Pod, node: &Node) -> bool {
    NodeAffinity::new(pod.spec()).matches(node.name(), node.metadata().labels())
}

fn reaches(pod: &Pod, volume: &Volume, node: &Node, world: &World) -> bool {
    if volumes::claim_name(pod.name(), volume).is_none() {
        return true;
    }
    let Some(claim) = usable_claim(pod, volume, world) else { return false };
    if is_exclusive(claim) && other_users(pod, claim.name(), world).next().is_some() {
        return false;
    }
    if !claim.spec().volume_name().is_empty() {
        return reachable_volume(claim, node, world).is_some();
    }
    classes::class_of(claim) == Some(CLASS_ZONAL)
        && world.objects.get::<StorageClass>("", CLASS_ZONAL).is_some_and(volumes::waits_for_pod)
        && !claim.metadata().annotations().contains_key(volumes::SELECTED_NODE)
}

fn domain<'n>(node: &'n Node, key: &str) -> Option<&'n str> {
    node.metadata().labels().get(key)
}

fn share_domain(a: &Node, b: &Node, key: &str) -> bool {
    domain(a, key).is_some() && domain(a, key) == domain(b, key)
}

/// Whether a term of `owner` selects `other`. The API server has merged `matchLabelKeys` into the selector.
fn term_selects(term: &PodAffinityTerm, owner: &Pod, other: &Pod, world: &World) -> bool {
    let namespace = world.objects.find("Namespace", "", other.namespace()).unwrap_or_default();
    let is_in_scope = match term.namespace_selector().if_set() {
        None if term.namespaces().is_empty() => owner.namespace() == other.namespace(),
        selector => {
            term.namespaces().contains(other.namespace())
                || selector.is_some_and(|selector| labels::matches(selector, namespace.metadata().labels()))
        }
    };
    is_in_scope
        && term
            .label_selector()
            .if_set()
            .is_some_and(|selector| labels::matches(selector, other.metadata().labels()))
}

fn has_affinity(pod: &Pod, node: &Node, placed: &[Placed<'_>], world: &World) -> bool {
    let terms = pod.spec().affinity().pod_affinity().required_during_scheduling_ignored_during_execution();
    let attracts = |other: &Pod| terms.iter().all(|term| term_selects(term, pod, other, world));
    // The first of a group of pods with affinity to each other may go anywhere.
    let is_first = attracts(pod) && !placed.iter().any(|(other, _)| attracts(other));
    terms.iter().map(PodAffinityTerm::topology_key).all(|key| {
        is_first && domain(node, key).is_some()
            || placed.iter().any(|(other, on)| share_domain(node, on, key) && attracts(other))
    })
}

fn hard_spreads(pod: &Pod) -> impl Iterator<Item = &TopologySpreadConstraint> {
    pod.spec()
        .topology_spread_constraints()
        .iter()
        .filter(|spread| spread.when_unsatisfiable().text() == "DoNotSchedule")
}

/// Whether a constraint of `owner` counts `other`.
fn spread_counts(spread: &TopologySpreadConstraint, owner: &Pod, other: &Pod) -> bool {
    let (own, theirs) = (owner.metadata().labels(), other.metadata().labels());
    other.namespace() == owner.namespace()
        && !other.metadata().is_deleting()
        && spread.label_selector().if_set().is_some_and(|selector| labels::matches(selector, theirs))
        && spread
            .match_label_keys()
            .iter()
            .all(|key| own.get(key).is_none_or(|value| theirs.get(key) == Some(value)))
}

fn keeps_spread(
    pod: &Pod,
    spread: &TopologySpreadConstraint,
    node: &Node,
    placed: &[Placed<'_>],
    world: &World,
) -> bool {
    let counts = |other: &Pod| spread_counts(spread, pod, other);
    let is_eligible = |node: &&Node| {
        hard_spreads(pod).all(|any| domain(node, any.topology_key()).is_some())
            && (spread.node_affinity_policy().text() == "Ignore" || selects(pod, node))
            && (spread.node_taints_policy().text() != "Honor" || tolerates(pod, node))
    };
    let mut sizes = BTreeMap::<_, i64>::new();
    for node in world.objects.all::<Node>().filter(is_eligible) {
        let size: i64 = neighbours(pod, node, placed).map(|other| i64::from(counts(other))).sum();
        *sizes.entry(domain(node, spread.topology_key())).or_default() += size;
    }
    let has_enough = usize::try_from(spread.min_domains().unwrap_or(1)).is_ok_and(|min| sizes.len() >= min);
    let least = sizes.values().copied().min().filter(|_| has_enough).unwrap_or(0);
    sizes
        .get(&domain(node, spread.topology_key()))
        .is_some_and(|size| size + i64::from(counts(pod)) - least <= spread.max_skew())
}
