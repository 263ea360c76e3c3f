//! Ingress on agents: which of them serve it, and how servers learn where they listen.
//!
//! An administrator chooses an agent with a label that no kubelet may set. Only then does the Node authorizer let it
//! read Ingresses, Gateways and the Secrets that they name. An agent writes no EndpointSlice, because that right would
//! let it take the traffic of any Service in `kube-system`. It announces its listeners in an annotation of its Node, and
//! the servers publish them.

use isopod_api::keys::{INGRESS_LISTENERS, INGRESS_NODE};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Node;
use isopod_client::Api;
use isopod_client::Client;
use isopod_client::Scope;
use isopod_rules::node::is_unreachable;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The addresses that a node listens on, by the name of the Service that leads to them.
pub(crate) type Listeners = BTreeMap<String, Vec<SocketAddr>>;

/// Whether an administrator has chosen a node to serve Ingresses and Gateways.
#[must_use]
pub fn is_ingress_node(node: &Node) -> bool {
    node.metadata().labels().get(INGRESS_NODE) == Some("true")
}

/// Selects the chosen nodes.
pub(crate) fn scope() -> Scope {
    Scope::labels(&format!("{INGRESS_NODE}=true"))
}

/// Where a node listens.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) node: String,
    /// Empty if the Node does not exist.
    pub(crate) uid: String,
    pub(crate) listeners: Listeners,
}

impl Announcement {
    /// What an agent has announced. `None` unless it is chosen and its heartbeats arrive.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        if is_unreachable(node) || !is_ingress_node(node) {
            return None;
        }
        let listeners = serde_json::from_str(node.metadata().annotations().get(INGRESS_LISTENERS)?).ok()?;
        Some(Self { node: node.name().to_owned(), uid: node.uid().to_owned(), listeners })
    }
}

/// Records on an agent's Node where it listens. Removes the annotation if that is nowhere.
pub(crate) async fn announce(client: &Client, node: &str, listeners: &Listeners) -> Result<(), kube::Error> {
    let text = (!listeners.is_empty()).then(|| json!(listeners).to_string());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {INGRESS_LISTENERS: text}}}));
    Api::<Node>::all(client.clone()).patch(node, &PatchParams::default(), &patch).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_is_accepted_only_from_a_labelled_ready_node() {
        let listeners = |label: &str, ready: &str, text: &str| {
            let node = json!({"metadata": {"name": "n", "labels": {INGRESS_NODE: label}, "annotations": {INGRESS_LISTENERS: text}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            Announcement::of(&serde_json::from_value(node).unwrap()).map(|announced| announced.listeners)
        };
        let text = r#"{"ingress-80": ["10.42.1.1:20080"]}"#;
        let expected = Listeners::from([("ingress-80".into(), vec!["10.42.1.1:20080".parse().unwrap()])]);
        assert_eq!(listeners("true", "True", text), Some(expected));
        assert_eq!(listeners("false", "True", text), None);
        assert_eq!(listeners("true", "Unknown", text), None);
        assert_eq!(listeners("true", "True", r#"{"ingress-80": ["somewhere"]}"#), None);
    }
}
