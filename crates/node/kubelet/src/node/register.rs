//! Registers the node and then reconciles its labels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_backoff::Backoff;
use k8s_openapi::api::core::v1::{Node, NodeSpec};
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};

use super::facts;
use crate::kubelet::Kubelet;

const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(7);

/// Labels that the kubelet owns.
fn labels(kubelet: &Kubelet) -> BTreeMap<String, String> {
    let mut out = kubelet.config.node_labels.clone();
    let own = [
        ("kubernetes.io/hostname", kubelet.config.node_name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", facts::arch()),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", facts::arch()),
    ];
    for (k, v) in own {
        out.insert(k.to_owned(), v.to_owned());
    }
    out
}

/// Annotations that the kubelet owns.
fn annotations(kubelet: &Kubelet) -> BTreeMap<String, String> {
    let volumes = kubelet.config.local_volumes().display().to_string();
    BTreeMap::from([
        ("volumes.kubernetes.io/controller-managed-attach-detach".to_owned(), "true".to_owned()),
        // For the provisioner of the class `local`.
        ("isopod.io/local-volumes".to_owned(), volumes),
    ])
}

/// The node as it registers, with its first status, so that it is Ready as early as it can be.
pub(crate) async fn initial(kubelet: &Kubelet) -> Node {
    let mut node = Node::default();
    node.metadata.name = Some(kubelet.config.node_name.clone());
    node.metadata.labels = Some(labels(kubelet));
    node.metadata.annotations = Some(annotations(kubelet));
    let taints = kubelet.config.register_with_taints.clone();
    node.spec = Some(NodeSpec {
        taints: (!taints.is_empty()).then_some(taints),
        provider_id: kubelet.config.provider_id.clone(),
        ..NodeSpec::default()
    });
    node.status = Some(super::report::status(kubelet, &Node::default()).await);
    node
}

/// Creates the Node, or updates the labels of the existing one. Retries until it succeeds.
pub(crate) async fn register(kubelet: &Arc<Kubelet>) {
    let api: Api<Node> = Api::all(kubelet.client.clone());
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        match once(kubelet, &api).await {
            Ok(node) => {
                tracing::info!(node = kubelet.config.node_name, "node registered");
                kubelet.node.send_replace(Arc::new(node));
                return;
            }
            Err(error) => {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "failed to register node, retrying"
                );
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

async fn once(kubelet: &Kubelet, api: &Api<Node>) -> Result<Node, kube::Error> {
    let node = initial(kubelet).await;
    match api.create(&PostParams::default(), &node).await {
        Err(kube::Error::Api(status)) if status.code == 409 => {}
        result => return result,
    }
    let name = &kubelet.config.node_name;
    let have = api.get(name).await?;
    let missing = |wanted: BTreeMap<String, String>, have: &Option<BTreeMap<String, String>>| {
        let lacks = |(k, v): &(String, String)| have.as_ref().and_then(|have| have.get(k)) != Some(v);
        wanted.into_iter().filter(lacks).collect::<BTreeMap<String, String>>()
    };
    let labels = missing(labels(kubelet), &have.metadata.labels);
    let annotations = missing(annotations(kubelet), &have.metadata.annotations);
    if labels.is_empty() && annotations.is_empty() {
        return Ok(have);
    }
    let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
    api.patch(name, &PatchParams::default(), &Patch::Strategic(patch)).await
}
