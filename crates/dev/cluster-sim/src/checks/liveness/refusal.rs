//! Why an API server may refuse what a controller creates.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, LimitRange, LimitRangeItem, PodSpec, ResourceQuota};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_rules::resources;

use super::outlook::containers;
use crate::world::World;

/// Whether a namespace is being deleted.
pub(super) fn is_closed(namespace: &str, world: &World) -> bool {
    world.objects.find("Namespace", "", namespace).is_some_and(|found| found.metadata().is_deleting())
}

/// Whether admission may refuse another pod with this spec. A quota counts with the usage that it reports, whatever its
/// scopes.
pub(super) fn may_refuse_pod(namespace: &str, spec: &PodSpec, world: &World) -> bool {
    let lacks = |kind, name: &str| !name.is_empty() && world.objects.find(kind, "", name).is_none();
    let enforces_security = world.objects.find("Namespace", "", namespace).is_some_and(|found| {
        found
            .metadata()
            .labels()
            .get("pod-security.kubernetes.io/enforce")
            .is_some_and(|level| level != "privileged")
    });
    let ranges = world.objects.all::<LimitRange>().filter(|range| range.namespace() == namespace);
    let ranges: Vec<_> = ranges.flat_map(|range| range.spec().limits()).collect();
    lacks("PriorityClass", spec.priority_class_name())
        || lacks("RuntimeClass", spec.runtime_class_name().unwrap_or_default())
        || enforces_security
        || ranges
            .iter()
            .any(|range| containers(spec).any(|container| may_violate(container, range, ranges.len())))
        || quotas(namespace, world).any(|quota| may_exceed(spec, quota))
}

/// Whether the message of a refusal blames a quota that is gone or has room for the pod.
pub(super) fn blames_wrong_quota(message: &str, namespace: &str, spec: &PodSpec, world: &World) -> bool {
    let blamed = message.split_once("exceeded quota: ").and_then(|(_, rest)| rest.split_once(','));
    blamed.is_some_and(|(name, _)| {
        !quotas(namespace, world).any(|quota| quota.name() == name && may_exceed(spec, quota))
    })
}

/// Whether a quota limits a resource, such as `replicasets`.
pub(super) fn is_limited(namespace: &str, resource: &str, world: &World) -> bool {
    quotas(namespace, world).any(|quota| quota.spec().hard().keys().any(|name| name.contains(resource)))
}

/// Whether admission may refuse another PersistentVolumeClaim.
pub(super) fn may_refuse_claim(namespace: &str, world: &World) -> bool {
    let ranges = world.objects.all::<LimitRange>().filter(|range| range.namespace() == namespace);
    ranges.flat_map(|range| range.spec().limits()).any(is_for_claims)
        || is_limited(namespace, "persistentvolumeclaims", world)
        || is_limited(namespace, "requests.storage", world)
}

fn quotas<'w>(namespace: &'w str, world: &'w World) -> impl Iterator<Item = &'w ResourceQuota> {
    world.objects.all::<ResourceQuota>().filter(move |quota| quota.namespace() == namespace)
}

fn is_for_claims(range: &LimitRangeItem) -> bool {
    range.json()["type"] == "PersistentVolumeClaim"
}

fn may_violate(container: &Container, range: &LimitRangeItem, ranges: usize) -> bool {
    if is_for_claims(range) {
        return false;
    }
    // Which of several ranges provides the defaults is not defined.
    if ranges > 1 || range.json()["type"] != "Container" || !range.max_limit_request_ratio().is_empty() {
        return true;
    }
    let own = container.resources();
    let defaults = range.field(LimitRangeItem::DEFAULT);
    range
        .min()
        .keys()
        .chain(range.max().keys())
        .chain(defaults.keys())
        .chain(range.default_request().keys())
        .any(|name| {
            let limit = own.limits().entry(name).get().or(defaults.entry(name).get());
            let request = [own.requests(), own.limits(), range.default_request()]
                .iter()
                .find_map(|list| list.entry(name).get());
            request.zip(limit).is_some_and(|(request, limit)| request > limit)
                || range
                    .min()
                    .entry(name)
                    .get()
                    .is_some_and(|min| request.is_none_or(|request| request < min))
                || range.max().entry(name).get().is_some_and(|max| limit.is_none_or(|limit| limit > max))
        })
}

fn may_exceed(spec: &PodSpec, quota: &ResourceQuota) -> bool {
    quota.spec().hard().keys().any(|key| {
        let milli =
            |list: &StringMap<QuantityString>| list.entry(key).get().map(|amount| amount.milli_value());
        let Some((hard, used)) = milli(quota.spec().hard()).zip(milli(quota.status().used())) else {
            return true;
        };
        let (is_limit, name) = match key.split_once('.') {
            _ if matches!(key, "pods" | "count/pods") => return used + 1000 > hard,
            Some(("limits", name)) => (true, name),
            Some(("requests", name)) => (false, name),
            _ => (false, key),
        };
        if !matches!(name, "cpu" | "memory" | "ephemeral-storage") {
            return false;
        }
        // A container that does not state the amount is refused, or gets a default that may be too high.
        let states = |container: &Container| {
            let own = container.resources();
            if is_limit { own.limits() } else { own.requests() }.contains_key(name)
        };
        let total = if is_limit { resources::limits(spec) } else { resources::requests(spec) };
        !containers(spec).all(states)
            || used.saturating_add(total.get(name).unwrap_or_default().milli_value()) > hard
    })
}
