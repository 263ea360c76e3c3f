//! Records events about pods, containers and the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_client::{EventRecorder, EventType, object_reference};
use isopod_kubelet_core::spec;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};

use crate::pods::Pods;

/// The kubelet's event recorder. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Events {
    pub(crate) recorder: EventRecorder,
    node_name: String,
    pods: Arc<Pods>,
}

impl Events {
    pub(crate) fn new(client: kube::Client, node_name: &str, pods: Arc<Pods>) -> Self {
        Self {
            recorder: EventRecorder::new(client, "kubelet", node_name).of(isopod_metrics::Target::Kubelet),
            node_name: node_name.to_owned(),
            pods,
        }
    }

    /// Records an event about a pod or one of its containers. Events of a static pod refer to its mirror pod.
    pub(crate) fn pod(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, text: String) {
        let mut about = self.reference(pod);
        about.field_path = container.map(|name| field_path(pod, name));
        self.recorder.event(about, event_type(warning), reason, text);
    }

    /// Records the eviction of a pod.
    pub(crate) fn evicted(&self, pod: &Pod, annotations: Option<BTreeMap<String, String>>, text: String) {
        self.recorder.annotated(self.reference(pod), annotations, EventType::Warning, "Evicted", text, None);
    }

    fn reference(&self, pod: &Pod) -> ObjectReference {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let mirror = self.pods.get(uid).and_then(|p| p.mirror());
        object_reference(mirror.as_deref().unwrap_or(pod))
    }

    /// Records an event about the node.
    pub(crate) fn node(&self, warning: bool, reason: &str, text: String) {
        let about = ObjectReference {
            kind: Some("Node".into()),
            name: Some(self.node_name.clone()),
            uid: Some(self.node_name.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(about, event_type(warning), reason, text);
    }
}

fn event_type(warning: bool) -> EventType {
    if warning { EventType::Warning } else { EventType::Normal }
}

fn field_path(pod: &Pod, container: &str) -> String {
    let list = match spec::find(pod, container).map(|(role, _)| role) {
        Some(spec::Role::Init | spec::Role::Sidecar) => "initContainers",
        Some(spec::Role::Ephemeral) => "ephemeralContainers",
        _ => "containers",
    };
    format!("spec.{list}{{{container}}}")
}
