//! Requests and limits of resources.

use isopod_api::field::Error;
use isopod_api::names;
use isopod_api::quantity::Quantity;
use isopod_api::view::core::{PodResourceClaim, PodSpec, ResourceRequirements};
use isopod_api::view::{At, Cursor, List, NOT_NEGATIVE, QuantityString, StringMap, View};
use isopod_rules::resource_names::{HUGE_PAGES, is_extended, is_native, is_pod_level};
use isopod_rules::resources::{Kind, Options, of_containers};

/// The container resources without a domain.
const STANDARD: &[&str] = &["cpu", "memory", "ephemeral-storage"];
/// All resources without a domain, for containers, quotas and volumes.
const KNOWN: &[&str] = &[
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "requests.storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "storage",
];
/// Resources whose quantities must be integers.
const COUNTED: &[&str] = &[
    "pods",
    "services",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

/// Whether the resource can be overcommitted.
pub(in crate::kinds) fn overcommitted(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

/// Validates the quantity of a resource.
pub(in crate::kinds) fn quantity(name: &str, amount: &Cursor<'_>) {
    let Some(quantity) = amount.quantity() else { return };
    if quantity.signum() < 0 {
        amount.invalid(NOT_NEGATIVE);
    }
    if (is_extended(name) || COUNTED.contains(&name)) && quantity.milli_value() % 1000 != 0 {
        amount.invalid("must be an integer");
    }
}

/// The resource name must be standard or domain-qualified.
pub(in crate::kinds) fn known_name(name: &str, amount: &Cursor<'_>) {
    let wrong = names::is_qualified_name(name);
    let huge = name.strip_prefix("requests.").unwrap_or(name).starts_with(HUGE_PAGES);
    if wrong.is_empty()
        && !name.contains('/')
        && !huge
        && ![STANDARD, KNOWN, COUNTED].iter().any(|list| list.contains(&name))
    {
        amount.invalid_as(name, "must be a standard resource type or fully qualified");
    }
    wrong.into_iter().for_each(|message| amount.invalid_as(name, message));
}

/// Validates the name of a container resource.
pub(in crate::kinds) fn container_name(name: &str, amount: &Cursor<'_>) {
    known_name(name, amount);
    if !name.contains('/') {
        if !STANDARD.contains(&name) && !name.starts_with(HUGE_PAGES) {
            amount.invalid_as(name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        amount.invalid_as(name, "doesn't follow extended resource name standard");
    }
}

/// Validates a request or limit. Huge pages come in whole pages.
fn amount_rules(name: &str, amount: &Cursor<'_>) {
    quantity(name, amount);
    let (Some(size), Some(quantity)) = (name.strip_prefix(HUGE_PAGES), amount.quantity()) else { return };
    let size =
        size.parse::<Quantity>().ok().filter(|size| size.signum() > 0 && size.milli_value() % 1000 == 0);
    if size.is_none_or(|size| quantity.value() % size.value() != 0) {
        let detail = format!("{quantity} is not positive integer multiple of {name}");
        amount.invalid_as(quantity.to_string(), detail);
    }
}

/// Validates the name of a pod-level resource.
fn pod_name(name: &str, amount: &Cursor<'_>) {
    if amount.passes(|| known_name(name, amount)) && !is_pod_level(name) {
        amount.report(Error::not_supported(&amount.location(), name, &["cpu", "hugepages-", "memory"]));
    }
}

/// Requests, limits and claims of a container.
pub(in crate::kinds) fn requirements(
    resources: &At<'_, ResourceRequirements>,
    pod_claims: &At<'_, List<PodResourceClaim>>,
) {
    if !resources.is_set() {
        return;
    }
    bounds(resources, container_name);
    let mut seen: Vec<(&str, &str)> = Vec::new();
    for claim in resources.claims().items() {
        let (name, request) = (claim.name().str(), claim.request().str());
        if name.is_empty() {
            claim.required("");
            continue;
        }
        claim.request().follows(names::is_dns1123_label);
        // A whole claim includes each of its requests.
        if seen.iter().any(|(other, part)| *other == name && (part.is_empty() || request.is_empty())) {
            claim.report(Error::duplicate(&claim.location(), name));
        } else if seen.contains(&(name, request)) {
            claim.report(Error::duplicate(&claim.location(), format!("{name}/{request}")));
        }
        seen.push((name, request));
        let mut known: Vec<&str> = pod_claims.items().map(|claim| claim.name().str()).collect();
        if !known.contains(&name) {
            known.sort_unstable();
            let list = if known.is_empty() {
                " which is empty".to_owned()
            } else {
                format!(": {}", known.join(", "))
            };
            let detail = format!("must be one of the names in pod.spec.resourceClaims{list}");
            claim.report(Error { detail, ..Error::not_found(&claim.location(), name) });
        }
    }
}

/// The overhead follows the rules of a container's limits.
pub(in crate::kinds) fn overhead(overhead: &At<'_, StringMap<QuantityString>>) {
    if !overhead.is_empty() {
        let limits = ResourceRequirements::default().with(ResourceRequirements::LIMITS, overhead.view());
        bounds(&overhead.holding(&limits), container_name);
    }
}

fn bounds(resources: &At<'_, ResourceRequirements>, name_rule: fn(&str, &Cursor<'_>)) {
    let (limits, requests) = (resources.limits(), resources.requests());
    let all = || limits.entries().chain(requests.entries());
    for (name, amount) in all() {
        name_rule(name, &amount);
        amount_rules(name, &amount);
    }
    for (name, amount) in requests.entries() {
        let Some(request) = amount.quantity() else { continue };
        match limits.entry(name).quantity() {
            Some(limit) if request != limit && !overcommitted(name) => {
                requests.invalid_as(request.to_string(), format!("must be equal to {name} limit of {limit}"));
            }
            Some(limit) if request > limit => {
                let detail = format!("must be less than or equal to {name} limit of {limit}");
                requests.invalid_as(request.to_string(), detail);
            }
            None if !overcommitted(name) => {
                limits.required("Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
    }
    let any = |wanted: fn(&str) -> bool| all().any(|(name, _)| wanted(name));
    if any(|name| name.starts_with(HUGE_PAGES)) && !any(|name| matches!(name, "cpu" | "memory")) {
        resources.forbidden("HugePages require cpu or memory");
    }
}

/// Validates pod-level resources.
pub(super) fn pod_level(spec: &At<'_, PodSpec>) {
    let resources = spec.resources();
    if !resources.is_set() {
        return;
    }
    if spec.os().name().str() == "windows" {
        return resources.forbidden("may not be set for a windows pod");
    }
    resources.claims().must_be_unset("claims may not be set for Resources at pod-level");
    bounds(&resources, pod_name);
    for (list, amounts) in [(Kind::Requests, resources.requests()), (Kind::Limits, resources.limits())] {
        let kind = list.name();
        let sums = of_containers(spec.view(), list, &Options::default());
        // Only huge pages cannot be overcommitted, so only their limits must add up.
        for (name, amount) in amounts.entries() {
            let sum = sums.get(name).unwrap_or_default();
            if (list == Kind::Requests || name.starts_with(HUGE_PAGES))
                && amount.quantity().is_some_and(|own| own < sum)
            {
                amount
                    .invalid(format!("must be greater than or equal to aggregate container {kind} of {sum}"));
            }
        }
    }
    for (i, container) in spec.containers().items().enumerate() {
        for (name, limit) in container.resources().limits().entries() {
            let of_pod = resources.limits().entry(name).quantity();
            if let Some(most) = of_pod.filter(|most| limit.quantity().is_some_and(|own| own > *most)) {
                let path = resources.location().child("containers").index(i).key(name).child("limits");
                let detail = format!("must be less than or equal to pod limits of {most}");
                limit.report(Error::invalid(&path, limit.str(), detail));
            }
        }
    }
}
