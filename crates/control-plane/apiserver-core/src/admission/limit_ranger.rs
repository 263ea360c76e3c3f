//! LimitRanger: applies the default requests and limits of LimitRanges, and enforces their bounds.

use isopod_api::quantity::Quantity;
use isopod_api::status::Status;
use isopod_api::view::core::{Container, LimitRange, LimitRangeItem, PersistentVolumeClaim, Pod, PodSpec};
use isopod_api::view::{QuantityString, StringMap, View as _};
use isopod_rules::messages::admission::{RATIO_BOUND, USAGE_BOUND};
use isopod_rules::resources::{Kind, Options, of_containers};

use super::{Operation, Plugin, Query, Request, View};
use crate::quota::{Amounts, amounts_of};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

pub(super) static PLUGIN: Plugin = Plugin {
    name: "LimitRanger",
    handles: |operation, group, resource, subresource| {
        let pod = resource == "pods"
            && (operation == Operation::Create && subresource.is_empty()
                || operation == Operation::Update && subresource == "resize");
        let claim = resource == "persistentvolumeclaims"
            && subresource.is_empty()
            && matches!(operation, Operation::Create | Operation::Update);
        group.is_empty() && (pod || claim)
    },
    needs,
    admit: Some(admit),
    validate: Some(validate),
};

/// An object that is being deleted is exempt, so that a later LimitRange cannot block the removal of its finalizers.
fn needs(request: &Request<'_>) -> Vec<Query> {
    let is_deleted = request.old.metadata().deletion_timestamp().is_set();
    if is_deleted { Vec::new() } else { vec![Query::list("", "limitranges", request.namespace)] }
}

fn admit(request: &mut Request<'_>, view: &View) -> Result<(), Status> {
    if request.resource != "pods" {
        return Ok(());
    }
    let pod = request.pod_mut();
    let limits = view.list("limitranges").flat_map(|range| LimitRange::of(range).spec().limits());
    for limit in limits.filter(|limit| limit.type_() == "Container") {
        let Some(spec) = pod.field_mut(Pod::SPEC) else { break };
        let mut notes = Vec::new();
        for (field, role) in
            [(PodSpec::CONTAINERS, "container"), (PodSpec::INIT_CONTAINERS, "init container")]
        {
            for container in spec.field_mut(field).into_iter().flat_map(|list| list.as_mut_slice()) {
                for (defaults, kind, noun) in [
                    (limit.default_request(), Kind::Requests, "request"),
                    (limit.default(), Kind::Limits, "limit"),
                ] {
                    let names = set_defaults(container, defaults, kind);
                    if !names.is_empty() {
                        notes.push(format!("{} {noun} for {role} {}", names.join(", "), container.name()));
                    }
                }
            }
        }
        if !notes.is_empty() {
            let note = format!("LimitRanger plugin set: {}", notes.join("; "));
            pod.metadata_mut().annotations_mut().insert(ANNOTATION, note);
        }
    }
    Ok(())
}

/// Sets the defaults of unset resources, and returns their names.
fn set_defaults<'a>(
    container: &mut Container,
    defaults: &'a StringMap<QuantityString>,
    kind: Kind,
) -> Vec<&'a str> {
    let mut amounts = container.resources().field(kind.field()).clone();
    let names: Vec<&str> = defaults.keys().filter(|name| !amounts.contains_key(name)).collect();
    for name in &names {
        amounts.insert(name, defaults.entry(name));
    }
    if !names.is_empty() {
        container.resources_mut().set(kind.field(), amounts);
    }
    names
}

fn validate(request: &mut Request<'_>, view: &View) -> Result<(), Status> {
    view.list("limitranges").try_for_each(|range| validate_range(request, range.view()))
}

/// A pod's requests or limits without its overhead, and with only CPU and memory from the pod level.
fn pod_amounts(spec: &PodSpec, kind: Kind) -> Amounts {
    let containers = of_containers(spec, kind, &Options::default());
    let mut all: Amounts = containers.iter().map(|(name, amount)| (name.to_owned(), amount)).collect();
    let pod_level = amounts_of(spec.resources().field(kind.field()));
    all.extend(pod_level.into_iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory")));
    all
}

fn validate_range(request: &Request<'_>, range: &LimitRange) -> Result<(), Status> {
    let mut errors = Vec::new();
    for limit in range.spec().limits() {
        match (request.resource, limit.type_()) {
            ("pods", "Container") => {
                let spec = request.pod().spec();
                for container in spec.containers().iter().chain(spec.init_containers()) {
                    let resources = container.resources();
                    let [requests, limits] = [resources.requests(), resources.limits()].map(amounts_of);
                    check(limit, "Container", &requests, &limits, &mut errors);
                }
            }
            ("pods", "Pod") => {
                let [requests, limits] =
                    [Kind::Requests, Kind::Limits].map(|kind| pod_amounts(request.pod().spec(), kind));
                check(limit, "Pod", &requests, &limits, &mut errors);
            }
            ("persistentvolumeclaims", kind @ "PersistentVolumeClaim") => {
                let requests =
                    amounts_of(PersistentVolumeClaim::of(request.object).spec().resources().requests());
                for (resource, bound) in amounts_of(limit.min()) {
                    errors.extend(below_min(kind, &resource, &bound, requests.get(&resource), None));
                }
                for (resource, bound) in amounts_of(limit.max()) {
                    errors.extend(request_above_max(kind, &resource, &bound, requests.get(&resource)));
                }
            }
            _ => {}
        }
    }
    let mut seen = std::collections::BTreeSet::new();
    errors.retain(|error| seen.insert(error.clone()));
    match errors.as_slice() {
        [] => Ok(()),
        [one] => Err(request.forbidden(one)),
        many => Err(request.forbidden(format!("[{}]", many.join(", ")))),
    }
}

fn check(limit: &LimitRangeItem, kind: &str, requests: &Amounts, limits: &Amounts, errors: &mut Vec<String>) {
    for (resource, bound) in amounts_of(limit.min()) {
        errors.extend(below_min(kind, &resource, &bound, requests.get(&resource), limits.get(&resource)));
    }
    for (resource, bound) in amounts_of(limit.max()) {
        errors.extend(above_max(kind, &resource, &bound, requests.get(&resource), limits.get(&resource)));
    }
    for (resource, bound) in amounts_of(limit.max_limit_request_ratio()) {
        errors.extend(above_ratio(kind, &resource, &bound, requests.get(&resource), limits.get(&resource)));
    }
}

fn below_min(
    kind: &str,
    resource: &str,
    bound: &Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let usage = USAGE_BOUND.fill([&"minimum", &resource, &kind, &bound]);
    match (request, limit) {
        (None, _) => Some(format!("{usage}.  No request is specified")),
        (Some(request), _) if request < bound => Some(format!("{usage}, but request is {request}")),
        (_, Some(limit)) if limit < bound => Some(format!("{usage}, but limit is {limit}")),
        _ => None,
    }
}

fn above_max(
    kind: &str,
    resource: &str,
    bound: &Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let usage = USAGE_BOUND.fill([&"maximum", &resource, &kind, &bound]);
    match (request, limit) {
        (_, None) => Some(format!("{usage}.  No limit is specified")),
        (_, Some(limit)) if limit > bound => Some(format!("{usage}, but limit is {limit}")),
        (Some(request), _) if request > bound => Some(format!("{usage}, but request is {request}")),
        _ => None,
    }
}

fn request_above_max(
    kind: &str,
    resource: &str,
    bound: &Quantity,
    request: Option<&Quantity>,
) -> Option<String> {
    let usage = USAGE_BOUND.fill([&"maximum", &resource, &kind, &bound]);
    match request {
        None => Some(format!("{usage}.  No request is specified")),
        Some(request) if request > bound => Some(format!("{usage}, but request is {request}")),
        _ => None,
    }
}

fn above_ratio(
    kind: &str,
    resource: &str,
    bound: &Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let ratio = RATIO_BOUND.fill([&resource, &kind, &bound]);
    let (Some(request), Some(limit)) =
        (request.filter(|request| !request.is_zero()), limit.filter(|limit| !limit.is_zero()))
    else {
        let missing = if request.is_none_or(|r| r.is_zero()) { "request" } else { "limit" };
        return Some(format!("{ratio}, but no {missing} is specified or {missing} is 0"));
    };
    let observed = limit.as_f64() / request.as_f64();
    limit
        .cmp_quotient(request, bound)
        .is_gt()
        .then(|| format!("{ratio}, but provided ratio is {observed:.6}"))
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::tests_support::Change;
    use super::*;

    fn change(limits: Value, resources: Value) -> Change<'static> {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a", "resources": resources}]}});
        Change::create("pods", pod).stored("limitranges", vec![json!({"spec": {"limits": limits}})])
    }

    #[test]
    fn limit_range_defaults_are_applied_and_annotated() {
        let limits = json!([{"type": "Container", "default": {"cpu": "1", "memory": "1Gi"},
            "defaultRequest": {"cpu": "100m", "memory": "64Mi"}}]);
        let mut change = change(limits, json!({"limits": {"cpu": "2"}}));
        assert_eq!(change.verdict(&PLUGIN), "ok");
        let resources = &change.object["spec"]["containers"][0]["resources"];
        let requests = json!({"cpu": "100m", "memory": "64Mi"});
        assert_eq!(*resources, json!({"limits": {"cpu": "2", "memory": "1Gi"}, "requests": requests}));
        let note =
            "LimitRanger plugin set: cpu, memory request for container a; memory limit for container a";
        assert_eq!(change.object["metadata"]["annotations"][ANNOTATION], note);
    }

    #[test]
    fn min_max_and_ratio_limits_are_enforced() {
        let limits = json!([{"type": "Container", "min": {"cpu": "100m"}, "max": {"cpu": "1"}},
            {"type": "Pod", "max": {"memory": "1Gi"}}]);
        let verdict = |requests: Value, limit: Value| {
            change(limits.clone(), json!({"requests": requests, "limits": limit})).verdict(&PLUGIN)
        };
        let fine = json!({"cpu": "500m", "memory": "1Gi"});
        assert_eq!(verdict(fine.clone(), fine.clone()), "ok");
        let low = verdict(json!({"cpu": "50m", "memory": "1Gi"}), fine.clone());
        assert_eq!(
            low,
            "pods \"p\" is forbidden: minimum cpu usage per Container is 100m, but request is 50m"
        );
        let two = verdict(json!({"cpu": "1"}), json!({"cpu": "2", "memory": "2Gi"}));
        assert_eq!(
            two,
            "pods \"p\" is forbidden: [maximum cpu usage per Container is 1, but limit is 2, maximum memory usage per \
             Pod is 1Gi, but limit is 2Gi]"
        );
        let ratio = json!([{"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}]);
        let over = change(ratio, json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})).verdict(&PLUGIN);
        assert!(
            over.ends_with(
                "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000"
            )
        );
    }

    #[test]
    fn pod_overhead_is_not_counted_and_errors_are_deduplicated() {
        let mut change =
            change(json!([{"type": "Pod", "max": {"cpu": "1"}}]), json!({"limits": {"cpu": "1"}}));
        change.object["spec"]["overhead"] = json!({"cpu": "1"});
        assert_eq!(change.verdict(&PLUGIN), "ok");
        let range = |cpu: &str| json!({"spec": {"limits": [{"type": "Container", "max": {"cpu": cpu}}]}});
        let mut change = Change::create("pods", json!({"spec": {"containers": [{}, {}]}}))
            .stored("limitranges", vec![range("1"), range("2")]);
        let verdict = change.verdict(&PLUGIN);
        assert!(
            verdict.ends_with(": maximum cpu usage per Container is 1.  No limit is specified"),
            "{verdict}"
        );
    }

    #[test]
    fn a_resize_gets_defaults() {
        let change = change(json!([{"type": "Container", "default": {"cpu": "1"}}]), json!({}));
        let mut change = Change { operation: Operation::Update, subresource: "resize", ..change };
        assert_eq!(change.verdict(&PLUGIN), "ok");
        assert_eq!(change.object["spec"]["containers"][0]["resources"]["limits"]["cpu"], "1");
    }

    #[test]
    fn terminating_pvc_is_exempt_from_limit_ranges() {
        let verdict = |metadata: Value| {
            let claim =
                json!({"metadata": metadata, "spec": {"resources": {"requests": {"storage": "2Gi"}}}});
            let range =
                json!({"spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]}});
            Change::update("persistentvolumeclaims", claim.clone(), claim)
                .stored("limitranges", vec![range])
                .verdict(&PLUGIN)
        };
        assert_ne!(verdict(json!({})), "ok");
        assert_eq!(verdict(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})), "ok");
    }
}
