//! The pods of a DaemonSet: their node affinity, tolerations and labels.

use isopod_api::view::View;
use isopod_api::view::apps::{DaemonSet, DaemonSetSpec};
use isopod_api::view::core::{
    NodeAffinity, NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, Pod,
    PodSpec, TaintEffect, Toleration, TolerationOperator,
};

use crate::history::REVISION_HASH;
use crate::meta::set_label;
use crate::pods;
use isopod_api::kind::ApiObject;

/// Annotation of a set that the API server increments with each change of the template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
/// Label of a pod with the template generation that it was made from.
const POD_TEMPLATE_GENERATION: &str = "pod-template-generation";

/// The pod for a node.
pub(super) fn make(set: &DaemonSet, spec: &DaemonSetSpec, hash: &str, node: &str) -> Pod {
    let mut pod = pods::from_template(spec.template(), set);
    set_label(pod.metadata_mut(), REVISION_HASH, hash);
    if let Some(generation) = set.annotations().get(TEMPLATE_GENERATION) {
        set_label(pod.metadata_mut(), POD_TEMPLATE_GENERATION, generation);
    }
    let by_name = NodeSelectorRequirement::default()
        .with(NodeSelectorRequirement::KEY, "metadata.name")
        .with(NodeSelectorRequirement::OPERATOR, NodeSelectorOperator::In)
        .with(NodeSelectorRequirement::VALUES, [node]);
    let term = NodeSelectorTerm::default().with(NodeSelectorTerm::MATCH_FIELDS, [by_name]);
    let selector = NodeSelector::default().with(NodeSelector::NODE_SELECTOR_TERMS, [term]);
    let pod_spec = pod.spec_mut().set(PodSpec::TOLERATIONS, tolerations(spec.template().spec()));
    pod_spec
        .affinity_mut()
        .node_affinity_mut()
        .set(NodeAffinity::REQUIRED_DURING_SCHEDULING_IGNORED_DURING_EXECUTION, selector);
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
    let affinity = pod.spec().affinity().node_affinity().if_set()?;
    let terms = affinity.required_during_scheduling_ignored_during_execution().node_selector_terms();
    let mut fields = terms.iter().flat_map(|term| term.match_fields().iter());
    let nodes = fields
        .find(|field| field.key() == "metadata.name" && field.operator() == NodeSelectorOperator::In)?
        .values();
    nodes.first().filter(|_| nodes.len() == 1)
}

/// The template's tolerations with those that every daemon pod has. These replace a time-limited one for the same
/// taint, since the shortest limit would apply.
pub(super) fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = spec.tolerations().to_vec();
    let mut add = |key: &str, effect: TaintEffect| {
        let wanted = Toleration::default()
            .with(Toleration::KEY, key)
            .with(Toleration::OPERATOR, TolerationOperator::Exists)
            .with(Toleration::EFFECT, effect);
        for own in &mut all {
            if (own.key(), own.operator(), own.effect()) == (wanted.key(), wanted.operator(), wanted.effect())
            {
                own.clone_from(&wanted);
            }
        }
        if !all.contains(&wanted) {
            all.push(wanted);
        }
    };
    add("node.kubernetes.io/not-ready", TaintEffect::NoExecute);
    add("node.kubernetes.io/unreachable", TaintEffect::NoExecute);
    add("node.kubernetes.io/disk-pressure", TaintEffect::NoSchedule);
    add("node.kubernetes.io/memory-pressure", TaintEffect::NoSchedule);
    add("node.kubernetes.io/pid-pressure", TaintEffect::NoSchedule);
    add("node.kubernetes.io/unschedulable", TaintEffect::NoSchedule);
    if spec.host_network() {
        add("node.kubernetes.io/network-unavailable", TaintEffect::NoSchedule);
    }
    all
}
