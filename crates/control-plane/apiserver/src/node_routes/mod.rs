//! isopod's own routes to what only nodes know: the logs of deleted pods, listening sockets, the usage of the last
//! hour, the symptoms of containers, and the responses of routes. Each is authorized as a resource request ([`Route::attributes`]).
//!
//! Nodes keep usage and response counts in memory, so a restart of a node's process resets them. The listening sockets
//! of a pod in a sandboxed runtime, such as gVisor, are unknown.

mod route;

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use isopod_api::kind::ApiObject as _;
use isopod_api::names::url_encode;
use isopod_api::status::Status;
use isopod_api::view::View as _;
use isopod_api::view::core::{Node, Pod};
use isopod_api::{Value, json};
use isopod_rules::node::is_unreachable;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::body::Body;
use crate::context::Ctx;
use crate::layers::Objects as _;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::tunnel::kubelet;
use crate::tunnel::scrape::ScrapeError;
pub(crate) use route::Route;

/// Kubelets that one request asks at a time.
const IN_FLIGHT_MAX: usize = 64;
/// Nodes that have not responded after this time count as unreachable.
const FAN_OUT_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a diagnosis, which must have the other nodes' answers in its own time.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);
/// The query parameters of a kept log that are passed on.
const LOG_PARAMETERS: &[&str] =
    &["limitBytes", "previous", "sinceSeconds", "sinceTime", "stream", "tailLines", "timestamps"];

/// A deleted pod, as a kubelet lists it and as the client gets it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeletedPod {
    #[serde(skip_deserializing)]
    node: String,
    pod: String,
    uid: String,
    owners: serde_json::Value,
    created_at: Timestamp,
    deleted_at: Timestamp,
    containers: serde_json::Value,
    /// The API may still have it.
    #[serde(skip_serializing)]
    is_terminating: bool,
}

/// The responses of an Ingress on one node.
#[derive(Deserialize)]
struct NodeResponses {
    since: Timestamp,
    classes: [u64; 5],
}

/// Serves an authorized request.
pub(crate) async fn serve(server: &Arc<ApiServer>, ctx: &Ctx, route: Route<'_>) -> HandlerResult {
    match route {
        Route::Sockets { namespace, pod } => ask_about_pod(server, "sockets", namespace, pod).await,
        Route::PodUsage { namespace, pod } => ask_about_pod(server, "usage", namespace, pod).await,
        Route::NodeUsage { node } => relay(server, node, "/isopod/usage", "application/json").await,
        Route::Identity { namespace, pod } => {
            // In this order: a pod that still exists cannot belong to an earlier namespace of this name.
            let parent = get(server, "", "namespaces", "", namespace).await?;
            let pod = get(server, "", "pods", namespace, pod).await?;
            let identity = json!({"podUid": pod.metadata().uid(), "namespaceUid": parent.metadata().uid(), "jobOwner": job_owner(server, &pod).await});
            Ok(respond::json_value(200, &identity))
        }
        Route::DeletedPods { namespace } => deleted_pods(server, ctx, namespace).await,
        Route::KeptLog { namespace, node, uid, container } => {
            kubelet::check_log_options(ctx)?;
            let query = log_query(server, ctx, namespace, LOG_PARAMETERS).await?;
            relay(server, node, &format!("/isopod/logs/{namespace}/{uid}/{container}?{query}"), "text/plain")
                .await
        }
        Route::Responses { namespace, ingress } => responses(server, namespace, ingress).await,
        Route::Vitals { namespace } => concatenated(server, "vitals", namespace).await,
        Route::Requests { namespace } => concatenated(server, "requests", namespace).await,
    }
}

/// The lists of all nodes as one.
async fn concatenated(server: &ApiServer, topic: &str, namespace: &str) -> HandlerResult {
    let path = format!("/isopod/{topic}/{namespace}");
    let (lists, unreachable) =
        ask_all::<Vec<serde_json::Value>>(server, path.trim_end_matches('/'), DIAGNOSIS_TIMEOUT).await?;
    let items = Vec::from_iter(lists.into_iter().flat_map(|(_, items)| items));
    Ok(document(&serde_json::json!({"items": items, "unreachableNodes": unreachable})))
}

async fn get(
    server: &ApiServer,
    group: &str,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Result<Value, Status> {
    let object = server.objects.get_latest(group, resource, namespace, name).await?;
    object.ok_or_else(|| Status::not_found(group, resource, name))
}

/// The CronJob or other controller of a pod's Job. The name of a Job that was started by hand does not show it.
async fn job_owner(server: &ApiServer, pod: &Value) -> Option<Value> {
    let reference = pod.metadata().owner_references().iter().find(|owner| owner.kind() == "Job")?;
    let job = get(server, "batch", "jobs", pod.metadata().namespace(), reference.name()).await.ok()?;
    let owner = job.metadata().owner_references().iter().find(|owner| owner.controller() == Some(true))?;
    (job.metadata().uid() == reference.uid()).then(|| json!({"kind": owner.kind(), "name": owner.name()}))
}

async fn relay(server: &ApiServer, node: &str, uri: &str, content_type: &'static str) -> HandlerResult {
    let body = kubelet::get(server, &server.kubelet(node).await?, uri).await?;
    Ok(respond::with_body(200, content_type, body))
}

async fn ask_about_pod(server: &ApiServer, topic: &str, namespace: &str, name: &str) -> HandlerResult {
    let pod = Pod::from_json(get(server, "", "pods", namespace, name).await?);
    match pod.spec().node_name() {
        "" => Err(Status::bad_request(format!("pod {name} does not have a host assigned"))),
        node => relay(server, node, &format!("/isopod/{topic}/{namespace}/{name}"), "application/json").await,
    }
}

/// The query by which a kubelet tells a namespace from its predecessors, and these parameters of the client.
async fn log_query(
    server: &ApiServer,
    ctx: &Ctx,
    namespace: &str,
    passed: &[&str],
) -> Result<String, Status> {
    let namespace = get(server, "", "namespaces", "", namespace).await?;
    let created_at = namespace.metadata().creation_timestamp().get().unwrap_or(ctx.now).to_string();
    let own = [("namespaceUid", namespace.metadata().uid()), ("namespaceCreatedAt", &created_at)];
    let passed = passed.iter().filter(|name| ctx.query.has(name)).map(|name| (*name, ctx.query.get(name)));
    let pairs = own.into_iter().chain(passed).map(|(name, value)| format!("{name}={}", url_encode(value)));
    Ok(Vec::from_iter(pairs).join("&"))
}

async fn deleted_pods(server: &Arc<ApiServer>, ctx: &Ctx, namespace: &str) -> HandlerResult {
    let query = log_query(server, ctx, namespace, &["kind", "name"]).await?;
    let (lists, unreachable) =
        ask_all::<Vec<DeletedPod>>(server, &format!("/isopod/logs/{namespace}?{query}"), FAN_OUT_TIMEOUT)
            .await?;
    let mut items = Vec::new();
    for (node, pods) in lists {
        for pod in pods {
            if pod.is_terminating
                && let Some(stored) = server.objects.get_latest("", "pods", namespace, &pod.pod).await?
                && stored.metadata().uid() == pod.uid
            {
                continue;
            }
            items.push(DeletedPod { node: node.clone(), ..pod });
        }
    }
    items.sort_by_key(|pod| std::cmp::Reverse((pod.deleted_at, pod.created_at)));
    Ok(document(&serde_json::json!({"items": items, "unreachableNodes": unreachable})))
}

async fn responses(server: &Arc<ApiServer>, namespace: &str, name: &str) -> HandlerResult {
    let ingress = get(server, "networking.k8s.io", "ingresses", namespace, name).await?;
    let created = ingress.metadata().creation_timestamp().get().unwrap_or_default();
    let path = format!("/isopod/responses/{namespace}/{name}/{}", created.as_second());
    let (nodes, unreachable) = ask_all::<NodeResponses>(server, &path, FAN_OUT_TIMEOUT).await?;
    let since = nodes.iter().map(|(_, node)| node.since).min().unwrap_or(created).max(created);
    let sum = |class: usize| nodes.iter().map(|(_, node)| node.classes[class]).fold(0, u64::saturating_add);
    let counts =
        serde_json::Map::from_iter((0..5).map(|class| (format!("{}xx", class + 1), sum(class).into())));
    Ok(document(&serde_json::json!({"since": since, "counts": counts, "unreachableNodes": unreachable})))
}

fn document(value: &serde_json::Value) -> http::Response<Body> {
    respond::with_body(200, "application/json", Body::full(value.to_string()))
}

/// The responses of all kubelets that have the path, and the names of the nodes that did not respond.
async fn ask_all<T: DeserializeOwned + Send>(
    server: &ApiServer,
    path: &str,
    timeout: Duration,
) -> Result<(Vec<(String, T)>, Vec<String>), Status> {
    let deadline = tokio::time::Instant::now() + timeout;
    let (mut asks, mut responses, mut unreachable) = (Vec::new(), Vec::new(), Vec::new());
    for node in server.objects.list("", "nodes", "").await?.into_iter().map(Node::from_json) {
        let name = node.name().to_owned();
        if kubelet::is_simulated(&node) {
            continue;
        } else if is_unreachable(&node) {
            unreachable.push(name);
            continue;
        }
        let ask = async move {
            let text = server.scraper.scrape(server.kubelet(&name), &name, path);
            let text = tokio::time::timeout_at(deadline, text).await;
            (name, text.unwrap_or(Err(ScrapeError::Timeout)))
        };
        asks.push(ask.boxed());
    }
    let mut answers = futures::stream::iter(asks).buffer_unordered(IN_FLIGHT_MAX);
    while let Some((node, text)) = answers.next().await {
        match text.map(|text| serde_json::from_str(&text)) {
            Ok(Ok(response)) => responses.push((node, response)),
            // Upstream's kubelet, or one of an earlier release.
            Err(ScrapeError::Status(http::StatusCode::NOT_FOUND)) => {}
            _ => unreachable.push(node),
        }
    }
    unreachable.sort();
    Ok((responses, unreachable))
}
