//! Records events about pods, containers and the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::release::changes::kubelet::{NODE_EVENTS_HAVE_API_VERSION, NODE_EVENTS_HAVE_UID};
use isopod_api::view::View;
use isopod_api::view::core::{Node, ObjectReference, Pod};
use isopod_client::{Client, EventRecorder, EventType, object_reference};
use isopod_kubelet_core::spec;
use tokio::sync::watch;

use crate::config::Config;
use crate::pods::{Pods, name_of};

/// The kubelet's event recorder. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Events {
    pub(crate) recorder: EventRecorder,
    node_name: String,
    node: watch::Receiver<Arc<Node>>,
    pods: Arc<Pods>,
    /// There is no API server, so events go to the log.
    is_standalone: bool,
}

impl Events {
    pub(crate) fn new(
        client: Client,
        config: &Config,
        pods: Arc<Pods>,
        node: watch::Receiver<Arc<Node>>,
    ) -> Self {
        let node_name = &config.node_name;
        Self {
            recorder: EventRecorder::new(client, "kubelet", node_name).of(isopod_metrics::Target::Kubelet),
            node_name: node_name.clone(),
            node,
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
        about.set(ObjectReference::FIELD_PATH, container.map(|name| field_path(pod, name)));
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
        let uid = pod.uid();
        let mirror = self.pods.get(uid).and_then(|p| p.mirror());
        object_reference(mirror.as_deref().unwrap_or(pod))
    }

    /// Records an event about the node.
    pub(crate) fn node(&self, warning: bool, reason: &str, text: String) {
        if self.is_standalone {
            return log(None, warning, reason, &text);
        }
        let node = Arc::clone(&self.node.borrow());
        self.recorder.event(node_reference(&self.node_name, node.uid()), event_type(warning), reason, text);
    }
}

/// `uid` is that of the Node, once it is registered. Upstream's v1.35 and v1.36 have no UID at all, so that
/// `kubectl describe node` misses their events.
fn node_reference(name: &str, uid: &str) -> ObjectReference {
    ObjectReference::default()
        .with(ObjectReference::API_VERSION, NODE_EVENTS_HAVE_API_VERSION.is_on().then_some("v1"))
        .with(ObjectReference::KIND, "Node")
        .with(ObjectReference::NAME, name)
        .with(ObjectReference::UID, if NODE_EVENTS_HAVE_UID.is_on() && !uid.is_empty() { uid } else { name })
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

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};

    use super::*;

    #[test]
    fn node_events_refer_to_the_node_as_the_release_does() {
        isopod_testkit::own_process!();
        for (release, uid, want) in [
            (Release::V1_34, Some("7"), (None, "n")),
            (Release::V1_36, Some("7"), (Some("v1"), "n")),
            (Release::V1_37, Some("7"), (Some("v1"), "7")),
            (Release::V1_37, None, (Some("v1"), "n")),
        ] {
            Selection::of(release).apply();
            let found = node_reference("n", uid.unwrap_or_default());
            assert_eq!((found.field(ObjectReference::API_VERSION).get(), found.uid()), want, "{release}");
        }
    }
}
