//! A server's part: serves the metrics of the scheduler and the controller manager, and writes the [`objects`].

use crate::listener::{self, Credentials, Listener, RETRY};
use crate::objects::{self, CONTROLLER_MANAGER, Component, NAMESPACE, Observed, PROXY, SCHEDULER};
use anyhow::Result;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::{ObjectMeta, PartialObjectMetadata};
use isopod_client::{Api, Change, Client, Informer, Informers, Scope};
use isopod_component_server::query::query_pairs;
use isopod_component_server::{ExtraPage, PageRenderer};
use isopod_controller_manager::OwnerGraph;
use isopod_scheduler::ResourceMetrics;
use kube::api::{DeleteParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

const MONITORS: &str = "servicemonitors.monitoring.coreos.com";
/// Changes within this time are handled together, since all nodes announce their ports at once.
const SETTLE: Duration = Duration::from_millis(200);

/// The server whose components are offered.
pub struct Config<'a> {
    /// The server's node name.
    pub name: &'a str,
    /// The primary node IP.
    pub ip: IpAddr,
    /// `--metrics-targets`.
    pub forced: Option<bool>,
    /// The kubelet's serving certificate and client CA, which the metrics ports use too.
    pub tls: &'a isopod_kubelet::Tls,
    /// The TLS versions and cipher suites to serve.
    pub tls_options: &'a isopod_pki::TlsOptions,
    /// Writes the objects.
    pub admin: Client,
    /// A client with the scheduler's identity.
    pub scheduler: Client,
    /// The scheduler's pods.
    pub resource_metrics: ResourceMetrics,
    /// The garbage collector's graph.
    pub owner_graph: OwnerGraph,
    /// Where flags make the scheduler listen itself, instead of on loopback.
    pub scheduler_address: Option<SocketAddr>,
    /// The same for the controller manager.
    pub controller_manager_address: Option<SocketAddr>,
}

/// Runs in the background until `shutdown`. `informers` are the controller manager's.
pub fn start(config: Config<'_>, informers: &Informers, shutdown: &CancellationToken) -> Result<()> {
    let credentials = Credentials::new(config.tls, config.tls_options)?;
    let (mut loopback, mut published) = (Vec::new(), Vec::new());
    for (component, client, page, own) in [
        (SCHEDULER, config.scheduler, resources(config.resource_metrics), config.scheduler_address),
        (
            CONTROLLER_MANAGER,
            informers.client(),
            owner_graph(config.owner_graph),
            config.controller_manager_address,
        ),
    ] {
        let endpoint = credentials.endpoint(component, client, Some(page));
        if own.is_none() {
            loopback.push(Listener::new(component, Ipv4Addr::LOCALHOST.into(), endpoint.clone()));
        }
        if objects::is_publishable(config.ip) {
            published.push(Listener::new(component, config.ip, endpoint).beside(own));
        }
    }
    let definitions = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let monitors = Scope::fields(&format!("metadata.name={MONITORS}"));
    let publisher = Publisher {
        name: config.name.to_owned(),
        ip: config.ip,
        forced: config.forced,
        client: config.admin,
        definitions: informers.metadata(&ApiResource::from_gvk(&definitions), monitors),
        services: informers.get(),
        slices: informers.get(),
        nodes: informers.get(),
        monitored: None,
    };
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
        listener::switch(&mut loopback, true).await;
        publisher.run(published).await;
    }));
    Ok(())
}

/// The scheduler's `/metrics/resources`.
pub fn resources(metrics: ResourceMetrics) -> ExtraPage {
    let render: PageRenderer = Arc::new(move |_: &str| {
        let metrics = metrics.clone();
        Box::pin(async move { tokio::time::timeout(RETRY, metrics.render()).await.ok() })
    });
    ExtraPage { path: "/metrics/resources", content_type: isopod_metrics::CONTENT_TYPE, render }
}

/// The garbage collector's graph in Graphviz's format, or the part that is connected to each `uid` in the query.
pub fn owner_graph(graph: OwnerGraph) -> ExtraPage {
    let render: PageRenderer = Arc::new(move |query: &str| {
        let uids = query_pairs(query).filter(|(key, _)| key == "uid").map(|(_, uid)| uid);
        Box::pin(std::future::ready(graph.dot(&uids.collect::<Vec<_>>())))
    });
    let path = "/debug/controllers/garbage-collector-controller/graph";
    ExtraPage { path, content_type: "text/vnd.graphviz", render }
}

struct Publisher {
    name: String,
    ip: IpAddr,
    forced: Option<bool>,
    client: Client,
    definitions: Informer<PartialObjectMetadata>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    /// The UIDs of the CRD and the Service for which the ServiceMonitor was created. Later changes to it are kept.
    monitored: Option<(String, String)>,
}

impl Publisher {
    async fn run(mut self, mut listeners: Vec<Listener>) {
        let changed = self.watch().await;
        let mut has_failed = false;
        loop {
            let is_on = self.forced.unwrap_or_else(|| !self.definitions.store().is_empty());
            let open = listener::switch(&mut listeners, is_on).await;
            let synced = self.sync(is_on, &open).await;
            // A single failure is a stale cache, or a CRD that is not established yet.
            if let (Err(error), true) = (&synced, has_failed) {
                warn!(%error, "failed to publish the metrics targets, retrying");
            }
            has_failed = synced.is_err();
            if has_failed || is_on && open.len() < listeners.len() {
                let _ = tokio::time::timeout(RETRY, changed.notified()).await;
            } else {
                changed.notified().await;
            }
            tokio::time::sleep(SETTLE).await;
        }
    }

    /// Waits for the caches, and returns what is notified when something relevant changes in them.
    async fn watch(&self) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        let waker = || {
            let changed = changed.clone();
            move |is_relevant: bool| {
                if is_relevant {
                    changed.notify_one();
                }
            }
        };
        let wake = waker();
        self.definitions.on_change(move |_| wake(true));
        let wake = waker();
        self.services.on_change(move |change| wake(objects::is_managed(change.object().metadata())));
        let wake = waker();
        self.slices.on_change(move |change| {
            let metadata = change.object().metadata();
            wake(objects::is_managed(metadata) || metadata.name() == "kubernetes");
        });
        let wake = waker();
        self.nodes.on_change(move |change| match change {
            Change::Updated { old, new } => wake(objects::announced(old) != objects::announced(new)),
            _ => wake(objects::announced(change.object()).is_some()),
        });
        self.definitions.wait_synced().await;
        self.services.wait_synced().await;
        self.slices.wait_synced().await;
        self.nodes.wait_synced().await;
        changed
    }

    /// Tries every write, and returns the first error.
    async fn sync(&mut self, is_on: bool, open: &[Component]) -> kube::Result<()> {
        let kubernetes = self.slices.store().find("default", "kubernetes");
        let servers: Vec<IpAddr> = kubernetes.iter().flat_map(|slice| objects::addresses(slice)).collect();
        let mut present = self.slices.store().list_namespace(NAMESPACE);
        present.retain(|slice| objects::is_managed(slice.metadata()));
        let (server, nodes) = ((self.name.as_str(), self.ip), self.nodes.store().list());
        let (services, slices) =
            Observed { is_on, server, open, servers: &servers, nodes: &nodes, slices: &present }.wanted();
        // Slices come first: they tell the other servers that the Services are wanted.
        let mut results = self.write_slices(&present, slices).await;
        results.extend(self.write_services(&services).await);
        results.push(self.create_monitor().await);
        results.into_iter().collect()
    }

    async fn write_slices(
        &self,
        present: &[Arc<EndpointSlice>],
        wanted: Vec<EndpointSlice>,
    ) -> Vec<kube::Result<()>> {
        let api = Api::<EndpointSlice>::namespaced(self.client.clone(), NAMESPACE);
        let (mut results, params) = (Vec::new(), PostParams::default());
        for slice in present {
            if !wanted.iter().any(|wanted| wanted.name() == slice.name()) {
                results.push(unless(404, api.delete(slice.name(), &DeleteParams::default()).await));
            }
        }
        for mut slice in wanted {
            match present.iter().find(|present| present.name() == slice.name()) {
                None => results.push(unless(409, api.create(&params, &slice).await)),
                Some(present)
                    if present.endpoints() == slice.endpoints() && present.ports() == slice.ports() => {}
                Some(present) => {
                    slice.metadata_mut().copy_from(ObjectMeta::RESOURCE_VERSION, present.metadata());
                    results.push(unless(409, api.replace(slice.name(), &params, &slice).await));
                }
            }
        }
        results
    }

    /// A Service that exists is left as it is, so that an administrator can add labels.
    async fn write_services(&self, wanted: &[Service]) -> Vec<kube::Result<()>> {
        let api = Api::<Service>::namespaced(self.client.clone(), NAMESPACE);
        let (mut results, present) = (Vec::new(), self.services.store().list_namespace(NAMESPACE));
        for service in present.iter().filter(|service| objects::is_managed(service.metadata())) {
            if !wanted.iter().any(|wanted| wanted.name() == service.name()) {
                results.push(unless(404, api.delete(service.name(), &DeleteParams::default()).await));
            }
        }
        for service in wanted {
            if !present.iter().any(|present| present.name() == service.name()) {
                results.push(unless(409, api.create(&PostParams::default(), service).await));
            }
        }
        results
    }

    async fn create_monitor(&mut self) -> kube::Result<()> {
        let definition = self.definitions.store().find("", MONITORS).map(|crd| crd.uid().to_owned());
        let service = self.services.store().find(NAMESPACE, PROXY.service);
        let uids = definition.zip(service.map(|service| service.uid().to_owned()));
        let Some(uids) = uids.filter(|uids| Some(uids) != self.monitored.as_ref()) else { return Ok(()) };
        let path = format!("/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/servicemonitors");
        let body = objects::proxy_monitor(&uids.1).to_string().into_bytes();
        let request = kube::core::Request::new(path).create(&PostParams::default(), body);
        unless(409, self.client.request_text(request.map_err(kube::Error::BuildRequest)?).await)?;
        self.monitored = Some(uids);
        Ok(())
    }
}

/// The error of a write, unless it has this status code, which means that another server was first.
fn unless<T>(code: u16, result: kube::Result<T>) -> kube::Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.code == code => Ok(()),
        other => other.map(drop),
    }
}
