//! `matchLabelKeys` of affinity terms and topology constraints, which become part of their label selectors
//! when the pod is made.
//!
//! Unlike upstream, an expression is not added to a selector that already has it, so that a pod can be created from a
//! copy of an existing one.

use isopod_api::json;
use isopod_api::view::core::{Affinity, Pod, PodAffinity, PodAffinityTerm, PodSpec, WeightedPodAffinityTerm};
use isopod_api::view::meta::LabelSelector;
use isopod_api::view::{Str, StringMap, View};

/// Adds a selector expression for every key in `matchLabelKeys` and `mismatchLabelKeys` that the pod has as a label.
pub(super) fn merge_match_label_keys(pod: &mut Pod) {
    let labels = pod.metadata().labels().clone();
    let Some(spec) = pod.field_mut(Pod::SPEC) else { return };
    // A constraint has the selector and `matchLabelKeys` of a term.
    for constraint in spec.topology_spread_constraints_mut() {
        merge(constraint.cast_mut(), &labels);
    }
    let Some(affinity) = spec.field_mut(PodSpec::AFFINITY) else { return };
    if let Some(terms) = affinity.field_mut(Affinity::POD_AFFINITY) {
        merge_all(terms, &labels);
    }
    if let Some(terms) = affinity.field_mut(Affinity::POD_ANTI_AFFINITY) {
        merge_all(terms.cast_mut(), &labels);
    }
}

fn merge_all(terms: &mut PodAffinity, labels: &StringMap<Str>) {
    for term in terms.required_during_scheduling_ignored_during_execution_mut() {
        merge(term, labels);
    }
    for weighted in terms.preferred_during_scheduling_ignored_during_execution_mut() {
        if let Some(term) = weighted.field_mut(WeightedPodAffinityTerm::POD_AFFINITY_TERM) {
            merge(term, labels);
        }
    }
}

fn merge(term: &mut PodAffinityTerm, labels: &StringMap<Str>) {
    if !term.has(PodAffinityTerm::LABEL_SELECTOR) {
        return;
    }
    let mut added = Vec::new();
    for (keys, operator) in [(term.match_label_keys(), "In"), (term.mismatch_label_keys(), "NotIn")] {
        added.extend(
            keys.iter().filter_map(|key| {
                Some(json!({"key": key, "operator": operator, "values": [labels.get(key)?]}))
            }),
        );
    }
    // A pod that was copied from another already has them.
    added.retain(|expression| !term.label_selector().match_expressions().values().contains(expression));
    for expression in added {
        term.label_selector_mut().push(LabelSelector::MATCH_EXPRESSIONS, expression);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::Value;

    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

    #[test]
    fn match_label_keys_are_merged_into_selectors_once() {
        let mut pod = json!({"metadata": {"labels": {"app": "a", "hash": "h"}}, "spec": {
            "topologySpreadConstraints": [{"labelSelector": {}, "matchLabelKeys": ["hash", "absent"]}],
            "affinity": {"podAntiAffinity": {(REQUIRED): [{"labelSelector": {}, "mismatchLabelKeys": ["app"]}]}}}});
        merge_match_label_keys(pod.view_mut());
        merge_match_label_keys(pod.view_mut());
        let selector = |v: &Value| v["labelSelector"]["matchExpressions"].clone();
        assert_eq!(
            selector(&pod["spec"]["topologySpreadConstraints"][0]),
            json!([{"key": "hash", "operator": "In", "values": ["h"]}])
        );
        assert_eq!(
            selector(&pod["spec"]["affinity"]["podAntiAffinity"][REQUIRED][0]),
            json!([{"key": "app", "operator": "NotIn", "values": ["a"]}])
        );
    }
}
