//! Validation of ResourceQuotas and LimitRanges.

use std::collections::BTreeSet;

use isopod_api::field::ErrorList;
use isopod_api::quantity::Quantity;
use isopod_api::view::core::{
    LimitRange, LimitRangeItem, ResourceQuota, ResourceQuotaScope, ResourceQuotaSpec, ScopeSelectorOperator,
};
use isopod_api::view::{At, Cursor, Field, OneOf, QuantityString, StringMap, View, check, check_update};
use isopod_api::{Value, names};

use crate::kinds::Context;
use crate::kinds::podspec::{container_resource_name, known_resource, overcommitted, resource_quantity};

const QUOTA_RESOURCES: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
/// Scopes that exclude each other.
const CONFLICTS: [(Scope, Scope); 2] =
    [(Scope::BestEffort, Scope::NotBestEffort), (Scope::Terminating, Scope::NotTerminating)];

type Scope = ResourceQuotaScope;
type Operator = ScopeSelectorOperator;

pub(super) fn quota(object: &Value, _: &Context<'_>) -> ErrorList {
    check(ResourceQuota::of(object), |quota| {
        let spec = quota.spec();
        hard(&spec.hard());
        scopes(&spec);
    })
}

fn hard(hard: &At<'_, StringMap<QuantityString>>) {
    for (name, amount) in hard.entries() {
        known_resource(name, &amount);
        if !name.contains('/') && !is_standard(name) {
            amount.invalid_as(name, "must be a standard resource for quota");
        }
        resource_quantity(name, &amount);
    }
}

fn is_standard(name: &str) -> bool {
    QUOTA_RESOURCES.contains(&name)
        || name.strip_prefix("requests.").unwrap_or(name).starts_with("hugepages-")
}

/// Whether a quota with this scope can track a standard resource.
fn can_track(scope: Scope, resource: &str) -> bool {
    match scope {
        Scope::BestEffort => resource == "pods",
        Scope::VolumeAttributesClass => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => matches!(resource.rsplit('.').next(), Some("pods" | "cpu" | "memory")),
    }
}

/// The scopes named in `list` must be able to track the quota's resources, and must not exclude each other.
fn compatible(list: &Cursor<'_>, scopes: &[Scope], hard: &StringMap<QuantityString>) {
    let tracks_all = |scope: &Scope| hard.keys().all(|name| !is_standard(name) || can_track(*scope, name));
    if !scopes.iter().all(tracks_all) {
        list.invalid("unsupported scope applied to resource");
    }
    if CONFLICTS.iter().any(|(one, other)| scopes.contains(one) && scopes.contains(other)) {
        list.invalid("conflicting scopes");
    }
}

fn scopes(spec: &At<'_, ResourceQuotaSpec>) {
    let scopes = spec.scopes();
    if scopes.view().iter().any(|scope| scope.get().is_none()) {
        scopes.invalid("unsupported scope");
    }
    let listed: Vec<Scope> = scopes.view().iter().filter_map(OneOf::get).collect();
    compatible(&scopes, &listed, spec.view().hard());
    let expressions = spec.scope_selector().match_expressions();
    let mut selected = Vec::new();
    for expression in expressions.items() {
        let (scope, operator) = (expression.scope_name(), expression.operator());
        let known = scope.view().get();
        selected.extend(known);
        if known.is_none() {
            scope.invalid("unsupported scope");
        }
        let values = expression.values();
        match operator.view().get() {
            Some(Operator::In | Operator::NotIn) if values.is_empty() => {
                values.required(
                    "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
                );
            }
            Some(Operator::Exists | Operator::DoesNotExist) if !values.is_empty() => {
                values.invalid(
                    "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
                );
            }
            Some(_) => {}
            None => operator.invalid("not a valid selector operator"),
        }
        let takes_no_values =
            !matches!(known, None | Some(Scope::PriorityClass | Scope::VolumeAttributesClass));
        if takes_no_values && operator.view() != Operator::Exists {
            operator.invalid("must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity");
        }
    }
    compatible(&expressions, &selected, spec.view().hard());
}

pub(super) fn quota_update(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    let mut errors = quota(new, context);
    errors.extend(check_update(ResourceQuota::of(new), ResourceQuota::of(old), |new, old| {
        let sorted = |scopes: &Cursor<'_>| scopes.texts().map(str::to_owned).collect::<BTreeSet<_>>();
        let (scopes, before) = (new.spec().scopes(), old.spec().scopes());
        if sorted(&scopes) != sorted(&before) {
            scopes.unchanged(&before);
        }
    }));
    errors
}

pub(super) fn quota_status(new: &Value, _: &Value, _: &Context<'_>) -> ErrorList {
    check(ResourceQuota::of(new), |quota| {
        let status = quota.status();
        hard(&status.hard());
        hard(&status.used());
    })
}

/// A field of a limit that has an amount for each resource.
type Bound = Field<LimitRangeItem, StringMap<QuantityString>>;

const MIN: Bound = LimitRangeItem::MIN;
const MAX: Bound = LimitRangeItem::MAX;
const DEFAULT: Bound = LimitRangeItem::DEFAULT;
const DEFAULT_REQUEST: Bound = LimitRangeItem::DEFAULT_REQUEST;

pub(super) fn limit_range(object: &Value, _: &Context<'_>) -> ErrorList {
    check(LimitRange::of(object), |range| {
        let mut seen = BTreeSet::new();
        for limit in range.spec().limits().items() {
            let kind = limit.type_();
            if kind.passes(|| kind.must_follow(names::is_qualified_name))
                && !kind.str().contains('/')
                && !matches!(kind.str(), "Pod" | "Container" | "PersistentVolumeClaim")
            {
                kind.invalid("must be a standard limit type or fully qualified");
            }
            kind.unique(&mut seen);
            one_limit(&limit, kind.str());
        }
    })
}

fn one_limit(limit: &At<'_, LimitRangeItem>, kind: &str) {
    if kind == "Pod" {
        for field in [limit.default(), limit.default_request()] {
            if !field.is_empty() {
                field.forbidden("may not be specified when `type` is 'Pod'");
            }
        }
    }
    let is_ignored = |field: Bound| kind == "Pod" && [DEFAULT, DEFAULT_REQUEST].contains(&field);
    let bound =
        |field: Bound, name: &str| limit.view().field(field).entry(name).get().filter(|_| !is_ignored(field));
    if kind == "PersistentVolumeClaim" && bound(MIN, "storage").is_none() && bound(MAX, "storage").is_none() {
        limit
            .elsewhere("limits")
            .required("either minimum or maximum storage value is required, but neither was provided");
    }
    let fields = [MAX, MIN, DEFAULT, DEFAULT_REQUEST, LimitRangeItem::MAX_LIMIT_REQUEST_RATIO];
    for field in fields.into_iter().filter(|field| !is_ignored(*field)) {
        for (name, amount) in limit.field(field).entries() {
            if matches!(kind, "Pod" | "Container") {
                container_resource_name(name, &amount);
            } else {
                known_resource(name, &amount);
            }
        }
    }
    for (name, request) in limit.default_request().entries().filter(|(name, _)| !overcommitted(name)) {
        if let Some((default, asked)) = bound(DEFAULT, name).zip(request.quantity()).filter(|(a, b)| a != b) {
            request.invalid(format!(
                "default value {default} must equal to defaultRequest value {asked} in {name}"
            ));
        }
    }
    // Each must not be greater than the next where both are given.
    let order = [
        (MIN, MAX, MIN),
        (MIN, DEFAULT_REQUEST, DEFAULT_REQUEST),
        (MIN, DEFAULT, DEFAULT),
        (DEFAULT_REQUEST, MAX, DEFAULT_REQUEST),
        (DEFAULT_REQUEST, DEFAULT, DEFAULT_REQUEST),
        (DEFAULT, MAX, DEFAULT),
    ];
    let words = |field: Bound| if field == DEFAULT_REQUEST { "default request" } else { field.name() };
    for (low, high, blamed) in order {
        for (name, _) in limit.field(low).entries() {
            if let (Some(l), Some(h)) = (bound(low, name), bound(high, name))
                && l > h
            {
                // For a default, upstream shows the bound that it violates.
                let shown = if (blamed == low) == (blamed != DEFAULT) { l } else { h };
                let detail = format!(
                    "{} value {l} is greater than {} value {h}",
                    words(low),
                    if (low, high) == (DEFAULT_REQUEST, DEFAULT) { "default limit" } else { words(high) }
                );
                limit.field(blamed).entry(name).invalid_as(shown.to_string(), detail);
            }
        }
    }
    ratios(limit);
}

fn ratios(limit: &At<'_, LimitRangeItem>) {
    for (name, ratio) in limit.max_limit_request_ratio().entries() {
        let Some(value) = ratio.quantity() else { continue };
        if value < Quantity::from_milli(1000) {
            ratio.invalid(format!("ratio {value} is less than 1"));
        }
        if let (Some(min), Some(max)) =
            (limit.min().entry(name).quantity(), limit.max().entry(name).quantity())
            && min.signum() > 0
            && max.cmp_quotient(&min, &value).is_lt()
        {
            let most = max.as_f64() / min.as_f64();
            ratio.invalid(format!("ratio {value} is greater than max/min = {most:.6}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::json;

    #[test]
    fn invalid_quotas_and_limit_ranges_are_refused() {
        let context = Context::TEST;
        let object = json!({"spec": {"hard": {"cpu": "1", "foo": "1", "pods": "1500m"}, "scopes": ["BestEffort", "NotBestEffort"]}});
        assert_eq!(
            texts(&quota(&object, &context)),
            [
                "spec.hard[foo]: Invalid value: \"foo\": must be a standard resource type or fully qualified",
                "spec.hard[foo]: Invalid value: \"foo\": must be a standard resource for quota",
                "spec.hard[pods]: Invalid value: \"1500m\": must be an integer",
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: unsupported scope applied to resource",
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
            ]
        );
        let object = json!({"spec": {"limits": [{"type": "Container", "min": {"cpu": "2"}, "max": {"cpu": "1"}}, {"type": "Container"}]}});
        assert_eq!(
            texts(&limit_range(&object, &context)),
            [
                "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
                "spec.limits[1].type: Duplicate value: \"Container\"",
            ]
        );
    }
}
