//! The pods of a DaemonSet: their node affinity, tolerations and labels.

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec};
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration,
};

use crate::history::REVISION_HASH;
use crate::meta::{Meta, set_label};
use crate::pods;

/// Annotation of a set that the API server increments with each change of the template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// Label of a pod with the template generation that it was made from.
const POD_TEMPLATE_GENERATION: &str = "pod-template-generation";

/// The pod for a node.
pub(super) fn make(set: &DaemonSet, spec: &DaemonSetSpec, hash: &str, node: &str) -> Pod {
    let mut pod = pods::from_template(&spec.template, set);
    set_label(&mut pod.metadata, REVISION_HASH, hash);
    if let Some(generation) = set.annotations().get(TEMPLATE_GENERATION) {
        set_label(&mut pod.metadata, POD_TEMPLATE_GENERATION, generation.clone());
    }
    if let Some(spec) = &mut pod.spec {
        spec.tolerations = Some(tolerations(spec));
        let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        affinity.required_during_scheduling_ignored_during_execution = Some(NodeSelector {
            node_selector_terms: vec![NodeSelectorTerm {
                match_expressions: None,
                match_fields: Some(vec![NodeSelectorRequirement {
                    key: "metadata.name".to_owned(),
                    operator: "In".to_owned(),
                    values: Some(vec![node.to_owned()]),
                }]),
            }],
        });
    }
    pod
}

/// Whether the pod was made from the current template, whatever has become of its ControllerRevision.
pub(super) fn has_template_generation(set: &DaemonSet, pod: &Pod) -> bool {
    let generation = set.annotations().get(TEMPLATE_GENERATION);
    generation.is_some() && pod.labels().get(POD_TEMPLATE_GENERATION) == generation
}

/// The node that a pod is on, or that its affinity names.
pub(super) fn target_node(pod: &Pod) -> Option<&str> {
    let node = pods::node(pod);
    if !node.is_empty() {
        return Some(node);
    }
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let mut fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    match fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.as_deref()? {
        [node] => Some(node.as_str()),
        _ => None,
    }
}

/// The template's tolerations with those that every daemon pod has. These replace a time-limited one for the same
/// taint, since the shortest limit would apply.
pub(super) fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = spec.tolerations.clone().unwrap_or_default();
    let mut add = |key: &str, effect: &str| {
        let wanted = Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        for own in &mut all {
            if (&own.key, &own.operator, &own.effect) == (&wanted.key, &wanted.operator, &wanted.effect) {
                own.clone_from(&wanted);
            }
        }
        if !all.contains(&wanted) {
            all.push(wanted);
        }
    };
    add("node.kubernetes.io/not-ready", "NoExecute");
    add("node.kubernetes.io/unreachable", "NoExecute");
    add("node.kubernetes.io/disk-pressure", "NoSchedule");
    add("node.kubernetes.io/memory-pressure", "NoSchedule");
    add("node.kubernetes.io/pid-pressure", "NoSchedule");
    add("node.kubernetes.io/unschedulable", "NoSchedule");
    if spec.host_network == Some(true) {
        add("node.kubernetes.io/network-unavailable", "NoSchedule");
    }
    all
}
