//! Records events about pods, containers and the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_client::{EventRecorder, EventType, object_reference};
use isopod_kubelet_core::spec;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};

use crate::config::Config;
use crate::pods::{Pods, name_of};

/// The kubelet's event recorder. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Events {
    pub(crate) recorder: EventRecorder,
    node_name: String,
    pods: Arc<Pods>,
    /// There is no API server, so events go to the log.
    is_standalone: bool,
}

impl Events {
    pub(crate) fn new(client: kube::Client, config: &Config, pods: Arc<Pods>) -> Self {
        let node_name = &config.node_name;
        Self {
            recorder: EventRecorder::new(client, "kubelet", node_name).of(isopod_metrics::Target::Kubelet),
            node_name: node_name.clone(),
            pods,
            is_standalone: config.standalone.is_some(),
        }
    }

    /// Records an event about a pod or one of its containers. Events of a static pod refer to its mirror pod.
    pub(crate) fn pod(&self, pod: &Pod, container: Option<&str>, warning: bool, reason: &str, text: String) {
        if self.is_standalone {
            return log(Some(pod), warning, reason, &text);
        }
        let mut about = self.reference(pod);
        about.field_path = container.map(|name| field_path(pod, name));
        self.recorder.event(about, event_type(warning), reason, text);
    }

    /// Records the eviction of a pod.
    pub(crate) fn evicted(&self, pod: &Pod, annotations: Option<BTreeMap<String, String>>, text: String) {
        if self.is_standalone {
            return log(Some(pod), true, "Evicted", &text);
        }
        self.recorder.annotated(self.reference(pod), annotations, EventType::Warning, "Evicted", text, None);
    }

    fn reference(&self, pod: &Pod) -> ObjectReference {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let mirror = self.pods.get(uid).and_then(|p| p.mirror());
        object_reference(mirror.as_deref().unwrap_or(pod))
    }

    /// Records an event about the node.
    pub(crate) fn node(&self, warning: bool, reason: &str, text: String) {
        if self.is_standalone {
            return log(None, warning, reason, &text);
        }
        let about = ObjectReference {
            kind: Some("Node".into()),
            name: Some(self.node_name.clone()),
            uid: Some(self.node_name.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(about, event_type(warning), reason, text);
    }
}

fn log(pod: Option<&Pod>, warning: bool, reason: &str, text: &str) {
    let pod = pod.map(name_of);
    if warning {
        tracing::warn!(pod, reason, "{text}");
    } else {
        tracing::info!(pod, reason, "{text}");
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
