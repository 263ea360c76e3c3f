//! Registers the node and then reconciles its labels.
//!
//! Unlike upstream, a Node that is deleted is registered again at once, and still cordoned if it was, so that a node
//! that runs pods stays visible. An external cloud provider gets the node's addresses even without `--node-ip`, since
//! the pod network and the node's certificate use them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::keys::LOCAL_VOLUMES;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{Node, NodeSpec, Taint, TaintEffect};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Str, StringMap, View};
use isopod_backoff::Backoff;
use isopod_client::Api;
use kube::api::{Patch, PatchParams, PostParams};

use super::context::Context;
use super::facts;

const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(7);

/// The node's IP addresses, which a cloud controller manager checks and lists first.
const PROVIDED_IPS: &str = "alpha.kubernetes.io/provided-node-ip";

/// Labels that the kubelet owns. Configured labels are only set when the Node is created.
fn labels(cx: &Context) -> BTreeMap<String, String> {
    let mut out = BTreeMap::new();
    let own = [
        ("kubernetes.io/hostname", cx.config.node_name.as_str()),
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
fn annotations(cx: &Context) -> BTreeMap<String, String> {
    let volumes = cx.config.local_volume_dir.display().to_string();
    let mut out = BTreeMap::from([
        ("volumes.kubernetes.io/controller-managed-attach-detach".to_owned(), "true".to_owned()),
        // For the provisioner of the class `local`.
        (LOCAL_VOLUMES.to_owned(), volumes),
    ]);
    if cx.config.external_cloud_provider {
        out.insert(PROVIDED_IPS.to_owned(), cx.config.host_ips().join(","));
    }
    out
}

/// The node as it registers, with its first status, so that it is Ready as early as it can be.
pub(crate) async fn initial(cx: &Context) -> Node {
    let mut node = Node::named("", &cx.config.node_name);
    let labels: BTreeMap<_, _> = cx.config.node_labels.clone().into_iter().chain(labels(cx)).collect();
    node.metadata_mut().set(ObjectMeta::LABELS, labels).set(ObjectMeta::ANNOTATIONS, annotations(cx));
    let mut taints = cx.config.register_with_taints.clone();
    if cx.config.external_cloud_provider {
        let key = "node.cloudprovider.kubernetes.io/uninitialized";
        taints.retain(|taint| taint.key() != key);
        taints.push(
            Taint::default()
                .with(Taint::KEY, key)
                .with(Taint::VALUE, "true")
                .with(Taint::EFFECT, TaintEffect::NoSchedule),
        );
    }
    node.spec_mut()
        .set_or_omit(NodeSpec::TAINTS, taints)
        .set(NodeSpec::PROVIDER_ID, cx.config.provider_id.as_deref());
    node.with(Node::STATUS, super::report::status(cx, &Node::default()).await)
}

/// Creates the Node, or updates the labels of the existing one. Retries until it succeeds.
pub(crate) async fn register(cx: &Arc<Context>) {
    let api: Api<Node> = Api::all(cx.client.clone());
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    if !cx.config.register_node {
        tracing::info!(node = cx.config.node_name, "registerNode is false: waiting until the Node exists");
    }
    loop {
        match once(cx, &api).await {
            Ok(node) => {
                tracing::info!(node = cx.config.node_name, "node registered");
                cx.node.send_replace(Arc::new(node));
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

async fn once(cx: &Context, api: &Api<Node>) -> Result<Node, kube::Error> {
    if cx.config.register_node {
        let mut node = initial(cx).await;
        // A node that is drained, deleted and then switched off must get no pods in between.
        let is_cordoned = cx.node.borrow().spec().unschedulable();
        node.spec_mut().set(NodeSpec::UNSCHEDULABLE, is_cordoned.then_some(true));
        match api.create(&PostParams::default(), &node).await {
            // An administrator may have created the Node, and not allow the kubelet to.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 409) => {}
            result => return result,
        }
    }
    let name = &cx.config.node_name;
    let have = api.get(name).await?;
    report_unapplied(&cx.config, &have);
    let missing = |wanted: BTreeMap<String, String>, have: &StringMap<Str>| {
        let lacks = |(k, v): &(String, String)| have.get(k) != Some(v.as_str());
        wanted.into_iter().filter(lacks).collect::<BTreeMap<String, String>>()
    };
    let labels = missing(labels(cx), have.metadata().labels());
    let annotations = missing(annotations(cx), have.metadata().annotations());
    let mut annotations: BTreeMap<String, Option<String>> =
        annotations.into_iter().map(|(k, v)| (k, Some(v))).collect();
    if !cx.config.external_cloud_provider && have.metadata().annotations().contains_key(PROVIDED_IPS) {
        annotations.insert(PROVIDED_IPS.to_owned(), None);
    }
    if labels.is_empty() && annotations.is_empty() {
        return Ok(have);
    }
    let patch = json!({"metadata": {"labels": labels, "annotations": annotations}});
    api.patch(name, &PatchParams::default(), &Patch::Strategic(patch)).await
}

/// Logs the configured labels and taints that an existing Node lacks.
fn report_unapplied(config: &crate::Config, node: &Node) {
    let labels = config
        .node_labels
        .iter()
        .filter(|(key, value)| node.metadata().labels().get(key) != Some(value.as_str()));
    let present = node.spec().taints();
    let taints =
        config.register_with_taints.iter().filter(|taint| present.iter().all(|t| t.key() != taint.key()));
    let missing: Vec<&str> = labels.map(|(key, _)| key.as_str()).chain(taints.map(|t| t.key())).collect();
    if !missing.is_empty() {
        tracing::warn!(
            missing = missing.join(","),
            "labels and taints are only set when the Node is created: use kubectl label and kubectl taint"
        );
    }
}

/// Restores the OS and architecture labels, on which the placement of pods relies.
pub(crate) async fn restore_platform_labels(api: &Api<Node>, node: &Node) {
    let wanted = BTreeMap::from([("kubernetes.io/os", "linux"), ("kubernetes.io/arch", facts::arch())]);
    if wanted.iter().all(|(key, value)| node.metadata().labels().get(key) == Some(*value)) {
        return;
    }
    let name = node.name();
    let patch = Patch::Strategic(json!({"metadata": {"labels": wanted}}));
    if let Err(error) = api.patch(name, &PatchParams::default(), &patch).await {
        tracing::debug!(error = &error as &dyn std::error::Error, "failed to restore node labels");
    }
}
