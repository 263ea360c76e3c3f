//! Validation of FlowSchemas and PriorityLevelConfigurations.

use isopod_api::field::{Error, ErrorList};
use isopod_api::view::flowcontrol::{
    ExemptPriorityLevelConfiguration, FlowSchema, LimitedPriorityLevelConfiguration, NonResourcePolicyRule,
    PriorityLevelConfiguration, QueuingConfiguration, ResourcePolicyRule, ServiceAccountSubject, Subject,
    UserSubject,
};
use isopod_api::view::{At, Cursor, Field, List, Str, View, check};
use isopod_api::{Value, names};

use crate::flowcontrol::bootstrap;
use crate::kinds::Context;

const PRECEDENCE_MAX: i64 = 10_000;
const QUEUES_MAX: i64 = 10_000_000;
/// The bits of a flow's hash, from which its hand of queues is dealt.
const HASH_BITS: f64 = 60.0;
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) fn flow_schema(object: &Value, _: &Context<'_>) -> ErrorList {
    check(FlowSchema::of(object), |schema| {
        let (spec, name) = (schema.spec(), schema.metadata().name());
        let precedence = spec.matching_precedence();
        match precedence.int().unwrap_or(0) {
            p if p <= 0 => precedence.invalid_as(p, "must be a positive value"),
            p if p > PRECEDENCE_MAX => {
                precedence.invalid(format!("must not be greater than {PRECEDENCE_MAX}"))
            }
            1 if name.str() != "exempt" => {
                precedence.invalid("only the schema named 'exempt' may have matchingPrecedence 1");
            }
            _ => {}
        }
        let (method, methods) = (spec.distinguisher_method(), ["ByNamespace", "ByUser"]);
        if method.is_set() && !methods.contains(&method.type_().str()) {
            method.report(Error::not_supported(&method.type_().location(), method.json().clone(), &methods));
        }
        let level = spec.priority_level_configuration().name();
        if level.is_empty() {
            level.required("must reference a priority level");
        } else {
            level.must_follow(names::is_dns1123_subdomain);
        }
        for rule in spec.rules().items() {
            if rule.subjects().is_empty() {
                rule.subjects().required("subjects must contain at least one value");
            }
            rule.subjects().items().for_each(|s| subject(&s));
            let (resources, urls) = (rule.resource_rules(), rule.non_resource_rules());
            if resources.len() + urls.len() == 0 {
                rule.required("at least one of resourceRules and nonResourceRules has to be non-empty");
            }
            resources.items().for_each(|r| resource_rule(&r));
            urls.items().for_each(|r| url_rule(&r));
        }
        if bootstrap::MANDATORY.contains(&name.str()) {
            fixed_spec(&schema, FlowSchema::SPEC, &bootstrap::flow_schemas());
        }
    })
}

/// The spec of a mandatory object must be the built-in one.
fn fixed_spec<T: View, S: View>(object: &At<'_, T>, field: Field<T, S>, built_in: &[Value]) {
    let (name, spec) = (object.json().metadata().name(), object.field(field));
    if built_in
        .iter()
        .any(|fixed| fixed.metadata().name() == name && T::of(fixed).field(field).json() != spec.json())
    {
        spec.invalid(format!("spec of '{name}' must equal the fixed value"));
    }
}

/// Validates the status of either kind, which have the same fields.
pub(super) fn status(new: &Value, _: &Value, _: &Context<'_>) -> ErrorList {
    check(FlowSchema::of(new), |object| {
        let mut seen = std::collections::BTreeSet::new();
        for kind in object.status().conditions().items().map(|condition| condition.type_()) {
            kind.unique(&mut seen);
            kind.needs_text();
        }
    })
}

fn subject(subject: &At<'_, Subject>) {
    let (kind, known) = (subject.kind(), ["Group", "ServiceAccount", "User"]);
    if !known.contains(&kind.str()) {
        return kind.always_one_of(&known);
    }
    for (name, field) in [
        ("Group", Subject::GROUP.any()),
        ("ServiceAccount", Subject::SERVICE_ACCOUNT.any()),
        ("User", Subject::USER.any()),
    ] {
        let value = subject.field(field);
        match (kind.str() == name, value.is_set()) {
            (true, false) => value.required(&format!("{field} is required when subject kind is '{name}'")),
            (false, true) => {
                value.forbidden(format!("{field} is forbidden when subject kind is not '{name}'"))
            }
            (true, true) if name == "ServiceAccount" => service_account(&subject.service_account()),
            // A group has the same fields as a user.
            (true, true) => {
                value.any().typed::<UserSubject>().name().needs_text();
            }
            (false, false) => {}
        }
    }
}

fn service_account(account: &At<'_, ServiceAccountSubject>) {
    let (name, namespace) = (account.name(), account.namespace());
    if name.str() != "*" {
        name.needs(names::is_dns1123_subdomain);
    }
    if namespace.is_empty() {
        namespace.required("must specify namespace for service account");
    }
    namespace.follows(names::is_dns1123_label);
}

/// Whether a list contains `*`, which must then be its only item.
fn check_wildcard(list: &At<'_, List<Str>>, what: &str) -> bool {
    let all = list.view().contains("*");
    if all && list.len() > 1 {
        list.invalid(format!("if '*' is present, must not specify other {what}"));
    }
    all
}

fn verbs(verbs: &At<'_, List<Str>>) {
    if verbs.is_empty() {
        verbs.required("verbs must contain at least one value");
    } else if !check_wildcard(verbs, "verbs") && verbs.texts().any(|verb| !VERBS.contains(&verb)) {
        verbs.report(Error::not_supported(&verbs.location(), verbs.json().clone(), VERBS));
    }
}

fn url_rule(rule: &At<'_, NonResourcePolicyRule>) {
    verbs(&rule.verbs());
    let urls = rule.non_resource_urls();
    if urls.is_empty() {
        urls.required("nonResourceURLs must contain at least one value");
    } else if !check_wildcard(&urls, "non-resource URLs") {
        urls.items().for_each(|url| url_path(&url));
    }
}

/// A URL path, in which only the last segment may be `*`.
fn url_path(url: &Cursor<'_>) {
    let text = url.str();
    let steps = text.strip_suffix("/*").unwrap_or(text);
    let fault = if text.is_empty() {
        "must not be empty"
    } else if text == "/" {
        return;
    } else if !text.starts_with('/') {
        "must start with slash"
    } else if text.contains(' ') {
        "must not contain white-space"
    } else if text.contains("//") {
        "must not contain double slash"
    } else if steps.contains('*') {
        "wildcard can only do suffix matching"
    } else {
        return;
    };
    url.invalid_as(text, fault);
}

fn resource_rule(rule: &At<'_, ResourcePolicyRule>) {
    verbs(&rule.verbs());
    for (list, what, missing) in [
        (rule.api_groups(), "api groups", "resource rules must supply at least one api group"),
        (rule.resources(), "resources", "resource rules must supply at least one resource"),
    ] {
        if list.is_empty() {
            list.required(missing);
        }
        check_wildcard(&list, what);
    }
    let namespaces = rule.namespaces();
    if namespaces.is_empty() && !rule.cluster_scope().is_true() {
        namespaces.required("resource rules that are not cluster scoped must supply at least one namespace");
    } else if !check_wildcard(&namespaces, "namespaces") {
        for namespace in namespaces.items() {
            for why in names::is_dns1123_label(namespace.str()) {
                let intro = "each member of this list must be '*' or a DNS-1123 label";
                namespace.invalid_as(namespace.str(), format!("{intro}; {why}"));
            }
        }
    }
}

pub(super) fn priority_level(object: &Value, _: &Context<'_>) -> ErrorList {
    check(PriorityLevelConfiguration::of(object), |level| {
        let spec = level.spec();
        let (kind, limited, exempt) = (spec.type_(), spec.limited(), spec.exempt());
        let name = level.metadata().name().str();
        if (name == "exempt") != (kind.str() == "Exempt") {
            kind.invalid("must be 'Exempt' if and only if `name` is 'exempt'");
        }
        let zero_shares = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";
        let annotations = level.metadata().annotations();
        if annotations.entry(zero_shares).is_set() {
            annotations.forbidden(format!("annotation '{zero_shares}' is forbidden"));
        }
        // The other mandatory level, `exempt`, may choose its shares.
        if name == "catch-all" {
            fixed_spec(&level, PriorityLevelConfiguration::SPEC, &bootstrap::priority_levels());
        }
        match kind.str() {
            "Exempt" => {
                if limited.is_set() {
                    limited.forbidden("must be nil if the type is not Limited");
                }
                shares(&exempt);
            }
            "Limited" => {
                if exempt.is_set() {
                    exempt.forbidden("must be nil if the type is Limited");
                }
                if limited.is_set() {
                    limited_level(&limited);
                } else {
                    limited.required("must not be empty when type is Limited");
                }
            }
            _ => kind.always_one_of(&["Exempt", "Limited"]),
        }
    })
}

/// Validates the fields that exempt and limited levels have in common.
fn shares(level: &At<'_, ExemptPriorityLevelConfiguration>) {
    let shares = level.nominal_concurrency_shares();
    if shares.int().is_some_and(|s| s < 0) {
        shares.invalid("must be a non-negative integer");
    }
    level.lendable_percent().within(0, 100);
}

fn limited_level(limited: &At<'_, LimitedPriorityLevelConfiguration>) {
    shares(&limited.cast());
    let borrowing = limited.borrowing_limit_percent();
    if borrowing.int().is_some_and(|percent| percent < 0) {
        borrowing.invalid("if specified, must be a non-negative integer");
    }
    let response = limited.limit_response();
    let (kind, queuing) = (response.type_(), response.queuing());
    match kind.str() {
        "Reject" if queuing.is_set() => {
            queuing.forbidden("must be nil if limited.limitResponse.type is not Limited");
        }
        "Reject" => {}
        "Queue" if !queuing.is_set() => {
            queuing.required("must not be empty if limited.limitResponse.type is Limited");
        }
        "Queue" => queues(&queuing),
        _ => kind.always_one_of(&["Queue", "Reject"]),
    }
}

fn queues(queuing: &At<'_, QueuingConfiguration>) {
    for field in [queuing.queue_length_limit(), queuing.queues(), queuing.hand_size()] {
        if field.int().unwrap_or(0) <= 0 {
            field.invalid_as(field.int().unwrap_or(0), "must be positive");
        }
    }
    let (queues, hand) = (queuing.queues(), queuing.hand_size());
    if queues.int().is_some_and(|q| q > QUEUES_MAX) {
        queues.invalid(format!("must not be greater than {QUEUES_MAX}"));
    }
    let Some((q, h)) = queues.int().zip(hand.int()) else { return };
    if h > q {
        hand.invalid(format!("should not be greater than queues ({q})"));
    } else if (q as f64).log2() * h as f64 > HASH_BITS {
        hand.invalid(format!(
            "required entropy bits of deckSize {q} and handSize {h} should not be greater than {HASH_BITS}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::json;

    #[test]
    fn flow_schema_rules_and_subjects_are_validated() {
        let faults = |field: &str, rule: Value| {
            let account =
                json!({"kind": "ServiceAccount", "serviceAccount": {"name": "*", "namespace": "n"}});
            let mut rules = json!({"subjects": [account], "resourceRules": [{"verbs": ["get"],
                "apiGroups": [""], "resources": ["*"], "namespaces": ["n"]}],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["/", "/healthz", "/api/*"]}]});
            isopod_api::patch::merge_patch(&mut rules[field][0], &rule);
            let schema = json!({"spec": {"matchingPrecedence": 5, "priorityLevelConfiguration": {"name": "a"},
                "rules": [rules]}});
            let faults = texts(&flow_schema(&schema, &Context::TEST));
            faults.join("; ").replace("spec.rules[0].", "").replace(field, "").replace("[0].", "")
        };
        let (resources, urls, subjects) = ("resourceRules", "nonResourceRules", "subjects");
        for (field, rule, want) in [
            (resources, json!({}), ""),
            (resources, json!({"verbs": ["GET"]}), "verbs: Unsupported value: [\"GET\"]: supported"),
            (resources, json!({"verbs": ["*", "get"]}), "must not specify other verbs"),
            (resources, json!({"namespaces": ["N"]}), "namespaces[0]: Invalid value: \"N\": each member of"),
            (resources, json!({"namespaces": ["*"]}), ""),
            (
                urls,
                json!({"nonResourceURLs": ["a"]}),
                "nonResourceURLs[0]: Invalid value: \"a\": must start with slash",
            ),
            (urls, json!({"nonResourceURLs": ["/a*"]}), "wildcard can only do suffix matching"),
            (urls, json!({"nonResourceURLs": ["//"]}), "must not contain double slash"),
            (urls, json!({"nonResourceURLs": [""]}), "must not be empty"),
            (subjects, json!({"serviceAccount": {"name": "A"}}), "serviceAccount.name: Invalid value: \"A\""),
            (
                subjects,
                json!({"serviceAccount": {"namespace": "a.b"}}),
                "serviceAccount.namespace: Invalid value",
            ),
            (subjects, json!({"kind": ""}), "kind: Unsupported value: \"\": supported values: \"Group\""),
        ] {
            let errors = faults(field, rule.clone());
            assert!(errors.contains(want) && errors.is_empty() == want.is_empty(), "{rule}: {errors}");
        }
    }

    #[test]
    fn invalid_flow_schemas_and_priority_levels_are_refused() {
        let object = json!({"metadata": {"name": "a"}, "spec": {"matchingPrecedence": 1, "priorityLevelConfiguration": {},
            "rules": [{"subjects": [{"kind": "User", "group": {"name": "g"}}]}]}});
        assert_eq!(
            texts(&flow_schema(&object, &Context::TEST)),
            [
                "spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have matchingPrecedence 1",
                "spec.priorityLevelConfiguration.name: Required value: must reference a priority level",
                "spec.rules[0].subjects[0].group: Forbidden: group is forbidden when subject kind is not 'Group'",
                "spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'",
                "spec.rules[0]: Required value: at least one of resourceRules and nonResourceRules has to be non-empty",
            ]
        );
        let queues = json!({"queues": 4, "handSize": 5, "queueLengthLimit": 0});
        let object = json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": queues}}}});
        assert_eq!(
            texts(&priority_level(&object, &Context::TEST)),
            [
                "spec.limited.limitResponse.queuing.queueLengthLimit: Invalid value: 0: must be positive",
                "spec.limited.limitResponse.queuing.handSize: Invalid value: 5: should not be greater than queues (4)",
            ]
        );
    }
}
