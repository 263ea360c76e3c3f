//! Collects the data for `isopod top`: nodes, pods and events from watches, and usage and failures from periodic samples.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{ContainerStatus, Event, Node, Pod};
use isopod_api::view::metrics::{NodeMetrics, PodMetrics};
use isopod_api::view::{QuantityString, StringMap, Time, View, meta};
use isopod_client::{Client, Clock, Informer, Informers, SystemClock};
use isopod_diagnosis::{Inquiry, Limits, Reader, diagnose};
use isopod_installation::access::Access;
use isopod_rules::node::is_ready;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::view::{EventLine, Forbidden, NodeLine, Overview, PodLine, ResourceUsage};

/// Interval between usage samples; the server refreshes them at most every ten seconds.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// Usage by node name, or by a pod's namespace and name.
type UsageByName = HashMap<String, ResourceUsage>;

/// The cause of each failing pod, by its namespace and name.
type CauseByName = HashMap<String, String>;

/// The informer of one kind, unless the user may not list it.
type Source<K> = Result<Informer<K>, Forbidden>;

/// The data sources of the view.
pub(super) struct Sources {
    title: String,
    nodes: Source<Node>,
    pods: Source<Pod>,
    events: Source<Event>,
    uses: watch::Receiver<Option<UsageByName>>,
    causes: watch::Receiver<Option<CauseByName>>,
    _stop: tokio_util::sync::DropGuard,
}

async fn get(client: &Client, path: &str) -> Result<Value, kube::Error> {
    let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    client.request(request).await
}

/// Lists one object to check the user's permission. Any error other than 403 is fatal.
async fn refusal(client: &Client, resource: &str) -> Result<Option<Forbidden>> {
    match get(client, &format!("/api/v1/{resource}?limit=1")).await {
        Ok(_) => Ok(None),
        Err(kube::Error::Api(status)) if status.code == 403 => {
            Ok(Some(Forbidden { message: status.message.clone() }))
        }
        Err(error) => Err(error).with_context(|| format!("failed to list {resource}")),
    }
}

fn number(usage: &StringMap<QuantityString>, name: &str) -> f64 {
    usage.entry(name).get().map_or(0.0, |quantity| quantity.as_f64())
}

/// The usage in one `metrics.k8s.io` item: a node's, or the sum of a pod's containers.
fn read(item: &Value) -> (String, ResourceUsage) {
    let sum = |resource: &str| match PodMetrics::of(item).containers().if_set() {
        Some(containers) => containers.iter().map(|container| number(container.usage(), resource)).sum(),
        None => number(NodeMetrics::of(item).usage(), resource),
    };
    (
        key(item.metadata().namespace(), item.metadata().name()),
        ResourceUsage { cores: sum("cpu"), bytes: sum("memory") },
    )
}

fn key(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

/// Samples until the receiver is dropped. Usage that the user may not read is omitted.
async fn sample(client: Client, uses: watch::Sender<Option<UsageByName>>) {
    while !uses.is_closed() {
        let mut all = UsageByName::new();
        for resource in ["nodes", "pods"] {
            let answer = get(&client, &format!("/apis/metrics.k8s.io/v1beta1/{resource}")).await;
            all.extend(meta::List::of(&answer.unwrap_or_default()).items().values().iter().map(read));
        }
        uses.send_replace(Some(all));
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}

/// Diagnoses the workloads until the receiver is dropped.
async fn find_causes(client: Client, causes: watch::Sender<Option<CauseByName>>) {
    while !causes.is_closed() {
        let (reader, question) = (Reader::new(client.clone().into()), Inquiry::Workloads(None));
        let diagnosis = diagnose(&reader, &question, SystemClock.now(), Limits::within(SAMPLE_EVERY)).await;
        let mut all = CauseByName::new();
        for step in diagnosis.problems() {
            let (Some(subject), Some(cause)) = (&step.subject, &step.cause) else { continue };
            for pod in step.pods.iter().chain((subject.kind == "Pod").then_some(&subject.name)) {
                all.entry(key(&subject.namespace, pod)).or_insert_with(|| cause.as_str().to_owned());
            }
        }
        causes.send_replace(Some(all));
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}

impl Sources {
    /// Starts the informers and the sampler, and waits for the caches to sync.
    pub(super) async fn open(access: &Access) -> Result<Sources> {
        let client = &access.client;
        let version =
            client.apiserver_version().await.with_context(|| format!("failed to query {}", access.server))?;
        let stop = CancellationToken::new();
        let informers = Informers::new(client.clone(), stop.clone());
        let (sender, uses) = watch::channel(None);
        tokio::spawn(sample(client.clone(), sender));
        let (sender, causes) = watch::channel(None);
        tokio::spawn(find_causes(client.clone(), sender));
        let nodes = refusal(client, "nodes").await?.map_or_else(|| Ok(informers.get()), Err);
        let pods = refusal(client, "pods").await?.map_or_else(|| Ok(informers.get()), Err);
        let events = refusal(client, "events").await?.map_or_else(|| Ok(informers.get()), Err);
        let sources = Sources {
            title: format!("isopod top  {}  {}", access.server, version.git_version),
            nodes,
            pods,
            events,
            uses,
            causes,
            _stop: stop.drop_guard(),
        };
        sources.synced().await;
        Ok(sources)
    }

    async fn synced(&self) {
        if let Ok(nodes) = &self.nodes {
            nodes.wait_synced().await;
        }
        if let Ok(pods) = &self.pods {
            pods.wait_synced().await;
        }
        if let Ok(events) = &self.events {
            events.wait_synced().await;
        }
    }

    /// The current state. Waits for the first sample.
    pub(super) async fn overview(&self) -> Overview {
        let uses = self.uses.clone().wait_for(Option::is_some).await.map(|uses| uses.clone());
        let uses = uses.ok().flatten().unwrap_or_default();
        let causes = self.causes.clone().wait_for(Option::is_some).await.map(|causes| causes.clone());
        let causes = causes.ok().flatten().unwrap_or_default();
        let now = SystemClock.now().as_second();
        let pods =
            list(&self.pods).map(|pods| pods.iter().map(|pod| pod_line(pod, &uses, &causes, now)).collect());
        let on = |node: &str| {
            let pods: &[PodLine] = pods.as_ref().map_or(&[], Vec::as_slice);
            pods.iter().filter(|pod| pod.node == node).count()
        };
        let nodes = list(&self.nodes)
            .map(|nodes| nodes.iter().map(|node| node_line(node, &uses, &on)).collect::<Vec<_>>());
        let events =
            list(&self.events).map(|events| events.iter().map(|event| event_line(event, now)).collect());
        Overview { title: self.title.clone(), nodes, pods, events }
    }
}

fn list<K: Send + Sync + 'static>(source: &Source<K>) -> Result<Vec<Arc<K>>, Forbidden> {
    source.as_ref().map(|informer| informer.store().list()).map_err(Clone::clone)
}

fn node_line(node: &Node, uses: &UsageByName, pods_on: &dyn Fn(&str) -> usize) -> NodeLine {
    let (name, allocatable) = (node.name(), node.status().allocatable());
    NodeLine {
        ready: is_ready(node),
        used: uses.get(name).copied(),
        allocatable: ResourceUsage {
            cores: number(allocatable, "cpu"),
            bytes: number(allocatable, "memory"),
        },
        pods: pods_on(name),
        name: name.to_owned(),
    }
}

/// Seconds since a time, if it is set.
fn since(time: &Time, now: i64) -> Option<i64> {
    time.get().map(|time| now - time.as_second())
}

fn pod_line(pod: &Pod, uses: &UsageByName, causes: &CauseByName, now: i64) -> PodLine {
    let name = key(pod.namespace(), pod.name());
    PodLine {
        used: uses.get(&name).copied(),
        node: pod.spec().node_name().to_owned(),
        age_seconds: since(pod.metadata().creation_timestamp(), now).unwrap_or(0),
        cause: causes.get(&name).cloned(),
        name,
        restarts: pod.status().container_statuses().iter().map(ContainerStatus::restart_count).sum(),
    }
}

fn event_line(event: &Event, now: i64) -> EventLine {
    let times = [event.last_timestamp(), event.event_time(), event.metadata().creation_timestamp()];
    let about = event.involved_object();
    EventLine {
        age_seconds: times.into_iter().find_map(|time| since(time, now)).unwrap_or(0),
        warning: event.type_() == "Warning",
        about: format!("{} {}", about.kind(), key(about.namespace(), about.name())),
        reason: event.reason().to_owned(),
        message: event.message().to_owned(),
    }
}
