//! Validation of Nodes and RuntimeClasses.

use std::collections::BTreeSet;

use isopod_api::field::{Error, ErrorList};
use isopod_api::view::core::{AvoidPods, Node, NodeSpec, NodeStatus, Taint};
use isopod_api::view::node::RuntimeClass;
use isopod_api::view::{At, List, Str, StringMap, View, check, check_update};
use isopod_api::{Map, Value, names};

use crate::kinds::Context;
use crate::kinds::ip::{legacy_cidr, repeats_a_family};
use crate::kinds::podspec::{json_annotation, resource_quantity};
use crate::kinds::{meta, podspec};

const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
const AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
const FEATURE_BYTES_MAX: usize = 253;

pub(super) fn node(object: &Value, _: &Context<'_>) -> ErrorList {
    check(Node::of(object), |node| rules(&node))
}

fn taints(taints: &At<'_, List<Taint>>) {
    let mut seen = BTreeSet::new();
    for taint in taints.items() {
        let (key, effect) = (taint.key(), taint.effect());
        key.must_follow(names::is_qualified_name);
        taint.value().must_follow_joined(names::is_label_value, ";");
        effect.needs_one_of(&["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        if !seen.insert((key.str(), effect.str())) {
            let duplicate = Error::duplicate(&taint.location(), taint.json().clone());
            let detail = "taints must be unique by key and effect pair".to_owned();
            taint.report(Error { detail, ..duplicate });
        }
    }
}

/// Validates the obsolete annotations that hold JSON.
fn annotations(annotations: &At<'_, StringMap<Str>>) {
    if let Some(list) = json_annotation::<Vec<Value>>(annotations, TAINTS) {
        taints(&annotations.elsewhere(TAINTS).holding(List::of(&list.into())));
    }
    let Some(avoided) = json_annotation::<Map>(annotations, AVOID_PODS) else { return };
    let avoided = AvoidPods::from_json(Value::Object(avoided));
    for entry in annotations.elsewhere(AVOID_PODS).holding(avoided.prefer_avoid_pods()).items() {
        let owner = entry.view().pod_signature().pod_controller();
        if !owner.is_set() {
            entry.elsewhere("PodSignature").required("");
        } else if owner.controller() != Some(true) {
            entry
                .elsewhere("PodSignature.PodController.Controller")
                .invalid_as(false, "must point to a controller");
        }
    }
}

/// The features must be sorted, distinct, and named as `MyFeature` or `MyFeature/mySubFeature`.
fn declared_features(features: &At<'_, List<Str>>) {
    let is_segment = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let mut previous = None;
    for feature in features.items() {
        let name = feature.str();
        if name.len() > FEATURE_BYTES_MAX {
            feature.invalid(format!(
                "invalid feature name {name:?}: must be no more than {FEATURE_BYTES_MAX} characters"
            ));
        } else if !name.starts_with(|c: char| c.is_ascii_uppercase()) || !name.split('/').all(is_segment) {
            feature.invalid(format!("invalid feature name {name:?}: must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"));
        }
        match previous.replace(name) {
            Some(before) if before == name => feature.duplicate(),
            Some(before) if before > name => feature.invalid("list must be sorted alphabetically"),
            _ => {}
        }
    }
}

fn rules(node: &At<'_, Node>) {
    let spec = node.spec();
    annotations(&node.metadata().annotations());
    // Upstream's errors have these two paths.
    taints(&node.elsewhere("metadata.taints").holding(spec.view().taints()));
    if let Some(swap) = node.status().node_info().swap().capacity().int().filter(|bytes| *bytes <= 0) {
        node.elsewhere("metadata.nodeSwapStatus.capacity").invalid_as(swap, "must be greater than zero");
    }
    declared_features(&node.status().declared_features());
    let ranges = spec.pod_cidrs();
    ranges.items().for_each(|range| range.must_follow(legacy_cidr));
    let list: Vec<&str> = ranges.texts().collect();
    if repeats_a_family(&list) {
        ranges.invalid("may specify no more than one CIDR for each IP family");
    }
    resources(&node.status());
}

fn resources(status: &At<'_, NodeStatus>) {
    for list in [status.capacity(), status.allocatable()] {
        for (name, amount) in list.entries() {
            // Upstream's errors have the name as a field, not as a key.
            resource_quantity(name, &list.elsewhere(name).holding(amount.view()));
        }
    }
}

fn addresses(status: &At<'_, NodeStatus>) {
    let mut seen = BTreeSet::new();
    for address in status.addresses().items() {
        if !seen.insert(address.json().to_string()) {
            address.duplicate();
        }
    }
}

pub(super) fn node_update(new: &Value, old: &Value, _: &Context<'_>) -> ErrorList {
    check_update(Node::of(new), Node::of(old), |new, old| {
        rules(&new);
        addresses(&new.status());
        if new.spec().external_id().str() != old.spec().external_id().str() {
            new.spec().external_id().forbidden("may not be updated");
        }
        for (field, name) in
            [(NodeSpec::POD_CIDRS.any(), "podCIDR"), (NodeSpec::PROVIDER_ID.any(), "providerID")]
        {
            let (now, was) = (new.spec().field(field), old.spec().field(field));
            if !was.is_empty() && now.json() != was.json() {
                now.forbidden(format!("node updates may not change {name} except from \"\" to valid"));
            }
        }
    })
}

pub(super) fn node_status(new: &Value, _: &Value, _: &Context<'_>) -> ErrorList {
    check(Node::of(new), |node| {
        annotations(&node.metadata().annotations());
        declared_features(&node.status().declared_features());
        resources(&node.status());
        addresses(&node.status());
    })
}

pub(super) fn runtime_class(object: &Value, _: &Context<'_>) -> ErrorList {
    check(RuntimeClass::of(object), |class| {
        class.handler().needs(names::is_dns1123_label);
        podspec::overhead(&class.overhead().holding(class.view().overhead().pod_fixed()));
        let selector = class.scheduling().node_selector();
        class.report_all(meta::validate_labels(selector.view(), &selector.location()));
        let (tolerations, mut seen) = (class.scheduling().tolerations(), BTreeSet::new());
        podspec::tolerations(&tolerations);
        for toleration in tolerations.items() {
            let view = toleration.view();
            if !seen.insert([view.key(), view.operator().text(), view.value(), view.effect().text()]) {
                toleration.duplicate();
            }
        }
    })
}

pub(super) fn runtime_class_update(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    let mut errors = runtime_class(new, context);
    errors.extend(check_update(RuntimeClass::of(new), RuntimeClass::of(old), |new, old| {
        new.handler().unchanged(&old.handler())
    }));
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::texts;
    use isopod_api::json;

    #[test]
    fn duplicate_runtime_class_tolerations_are_refused() {
        let toleration = |key: &str| json!({"key": key, "operator": "Exists"});
        let faults = |keys: [&str; 2]| {
            let class = json!({"handler": "h", "scheduling": {"tolerations": keys.map(toleration)}});
            texts(&runtime_class(&class, &Context::TEST))
        };
        assert_eq!(faults(["a", "b"]), [""; 0]);
        assert!(faults(["a", "a"])[0].starts_with("scheduling.tolerations[1]: Duplicate value: "));
    }

    #[test]
    fn invalid_nodes_and_node_updates_are_refused() {
        let object = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}, {"key": "a", "effect": "NoSchedule"}, {"key": "b", "effect": "X"}],
            "podCIDRs": ["10.0.0.0/24", "10.0.1.0/24"]}, "status": {"capacity": {"pods": "-1"}}});
        assert_eq!(
            texts(&node(&object, &Context::TEST)),
            [
                "metadata.taints[1]: Duplicate value: {\"effect\":\"NoSchedule\",\"key\":\"a\"}: taints must be unique by key and effect pair",
                "metadata.taints[2].effect: Unsupported value: \"X\": supported values: \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\"",
                "spec.podCIDRs: Invalid value: [\"10.0.0.0/24\",\"10.0.1.0/24\"]: may specify no more than one CIDR for each IP family",
                "status.capacity.pods: Invalid value: \"-1\": must be greater than or equal to 0",
            ]
        );
        let twice = json!({"type": "InternalIP", "address": "10.0.0.1"});
        let twice = json!({"status": {"addresses": [twice, twice]}});
        assert_eq!(node(&twice, &Context::TEST), vec![]);
        assert_eq!(node_status(&twice, &twice, &Context::TEST).len(), 1);
        let with = |id: &str| json!({"spec": {"providerID": id}});
        assert_eq!(node_update(&with("a"), &with(""), &Context::TEST), vec![]);
        assert_eq!(
            texts(&node_update(&with("b"), &with("a"), &Context::TEST)),
            ["spec.providerID: Forbidden: node updates may not change providerID except from \"\" to valid"]
        );
    }

    #[test]
    fn runtime_class_overhead_allows_only_container_resources() {
        let class = |overhead: Value, tolerations: Value| {
            let scheduling = json!({"tolerations": tolerations});
            let object =
                json!({"handler": "h", "overhead": {"podFixed": overhead}, "scheduling": scheduling});
            texts(&runtime_class(&object, &Context::TEST)).len()
        };
        let exists = json!({"key": "a", "operator": "Exists"});
        assert_eq!(class(json!({"cpu": "1m", "a.b/c": "2"}), json!([exists])), 0);
        assert_eq!(class(json!({"pods": "1"}), json!([exists, exists])), 2);
    }
}
