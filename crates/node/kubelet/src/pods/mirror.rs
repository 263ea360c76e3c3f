//! Mirror pods, which represent static pods in the API.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_client::{Api, Client};
use isopod_rules::pod::{MIRROR, is_mirror};
use kube::api::{DeleteParams, PostParams, Preconditions};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::api_outage::log_api_failure;
use crate::config::Config;
use crate::pods::{CONFIG_HASH, Pods, is_from_url, name_of};

/// The retry delay.
const RETRY: Duration = Duration::from_secs(5);
/// How long to wait before deleting a mirror pod without a manifest, which may not have been read yet.
const ORPHAN_WAIT: Duration = Duration::from_secs(2);

/// The dependencies of mirror pods.
#[derive(isopod_thread_safe::ThreadSafe)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) shutdown: CancellationToken,
}

impl Context {
    /// The Node as last written or seen.
    fn node(&self) -> Arc<Node> {
        self.node.borrow().clone()
    }
}

fn api(cx: &Context, pod: &Pod) -> Api<Pod> {
    Api::namespaced(cx.client.clone(), pod.namespace())
}

fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata().annotations().get(key)
}

/// Whether the mirror pod belongs to this version of the static pod.
pub(crate) fn is_of(pod: &Pod, mirror: &Pod) -> bool {
    annotation(mirror, MIRROR) == annotation(pod, CONFIG_HASH)
}

/// Whether the mirror pod can stay.
pub(crate) fn fits(pod: &Pod, mirror: &Pod) -> bool {
    !mirror.metadata().is_deleting() && is_of(pod, mirror)
}

/// Creates the mirror pod, replacing an outdated one.
pub(crate) async fn ensure(cx: &Context, pod: &Pod, have: Option<&Pod>) {
    if let Some(old) = have {
        // It may have been gone already, in which case no watch event says so.
        if delete(cx, old).await
            && let Some(shared) = cx.pods.get(pod.uid())
        {
            shared.change(|d| d.mirror = d.mirror.take().filter(|m| m.uid() != old.uid()));
        }
        return;
    }
    let node = cx.node();
    if node.uid().is_empty() {
        // Not registered yet; a mirror must be owned by the node.
        tokio::time::sleep(Duration::from_millis(500)).await;
        return;
    }
    let mut mirror = pod.clone();
    mirror.remove(Pod::STATUS);
    let metadata = mirror.metadata_mut();
    metadata.remove(ObjectMeta::UID);
    metadata.remove(ObjectMeta::CREATION_TIMESTAMP);
    metadata.remove(ObjectMeta::RESOURCE_VERSION);
    metadata.annotations_mut().insert(MIRROR, annotation(pod, CONFIG_HASH).unwrap_or_default());
    let owner = crate::objects::owner("Node", &cx.config.node_name, node.uid());
    metadata.set(ObjectMeta::OWNER_REFERENCES, [owner.with(OwnerReference::CONTROLLER, true)]);
    match api(cx, pod).create(&PostParams::default(), &mirror).await {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if status.code == 409 => {
            // The watch delivers the existing pod, unless it has done so to an earlier version of this one.
            let name = pod.name();
            if let Ok(existing) = api(cx, pod).get(name).await
                && is_mirror(&existing)
                && let Some(shared) = cx.pods.get(pod.uid())
            {
                shared.change(|d| {
                    d.mirror.get_or_insert_with(|| Arc::new(existing));
                });
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Err(error) => {
            log_api_failure!(&error, pod = name_of(pod), "failed to create mirror pod");
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Deletes a mirror pod. Returns false if that failed.
pub(crate) async fn delete(cx: &Context, mirror: &Pod) -> bool {
    let params = DeleteParams {
        grace_period_seconds: Some(0),
        preconditions: Some(Preconditions { uid: Some(mirror.uid().to_owned()), resource_version: None }),
        ..DeleteParams::default()
    };
    let name = mirror.name();
    match api(cx, mirror).delete(name, &params).await {
        Err(error) if !matches!(&error, kube::Error::Api(s) if s.code == 404 || s.code == 409) => {
            log_api_failure!(&error, pod = name_of(mirror), "failed to delete mirror pod");
            tokio::time::sleep(RETRY).await;
            false
        }
        _ => true,
    }
}

/// Deletes a mirror pod whose manifest is gone, or hands it to its static pod if that has appeared meanwhile.
pub(crate) async fn delete_orphan(cx: &Context, mirror: &Pod) {
    if is_from_url(mirror) && cx.shutdown.run_until_cancelled(cx.pods.wait_for_url()).await.is_none() {
        return;
    }
    tokio::time::sleep(ORPHAN_WAIT).await;
    loop {
        if let Some(owner) = cx.pods.static_namesakes(mirror).first() {
            owner.change(|d| {
                d.mirror.get_or_insert_with(|| std::sync::Arc::new(mirror.clone()));
            });
            return;
        }
        if delete(cx, mirror).await || cx.shutdown.is_cancelled() {
            return;
        }
    }
}
