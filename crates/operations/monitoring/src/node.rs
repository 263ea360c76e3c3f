//! A node's part: serves the metrics of kube-proxy and DNS on the node IP while their Services exist.
//!
//! A node may not write EndpointSlices. It announces its open ports on its Node, and the servers publish them.

use crate::listener::{self, Credentials, Listener, RETRY};
use crate::objects::{self, DNS, NAMESPACE, PROXY};
use anyhow::Result;
use isopod_api::json;
use isopod_api::keys::METRICS_TARGETS;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, Service};
use isopod_client::{Api, Client, Informers, Scope};
use kube::api::{Patch, PatchParams};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// The node whose components are offered.
pub struct Config<'a> {
    /// The name of the Node.
    pub name: &'a str,
    /// The primary node IP.
    pub ip: IpAddr,
    /// Where kube-proxy serves its metrics itself; `None` if the node does not run it.
    pub proxy: Option<SocketAddr>,
    /// The kubelet's serving certificate and client CA, which the metrics ports use too.
    pub tls: &'a isopod_kubelet::Tls,
    /// The TLS versions and cipher suites to serve.
    pub tls_options: &'a isopod_pki::TlsOptions,
}

/// Runs in the background until `shutdown`. `client` has the node's identity; `informers` are kube-proxy's, which
/// already watch all that is needed.
pub fn start(
    config: &Config<'_>,
    client: Client,
    informers: Informers,
    shutdown: &CancellationToken,
) -> Result<()> {
    let (credentials, ip) = (Credentials::new(config.tls, config.tls_options)?, config.ip);
    let components = config.proxy.map(|_| PROXY).into_iter().chain([DNS]);
    let listeners = components
        .filter(|_| objects::is_publishable(ip))
        .map(|component| Listener::new(component, ip, credentials.endpoint(component, client.clone(), None)))
        .map(|listener| listener.beside(config.proxy))
        .collect();
    let follow = follow(config.name.to_owned(), ip, listeners, Api::all(client), informers);
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(follow));
    Ok(())
}

async fn follow(
    name: String,
    ip: IpAddr,
    mut listeners: Vec<Listener>,
    api: Api<Node>,
    informers: Informers,
) {
    let services = informers.get::<Service>();
    let nodes = informers.scoped::<Node>(Scope::fields(&format!("metadata.name={name}")));
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    services.on_change(move |change| {
        if change.object().name() == DNS.service {
            wake.notify_one();
        }
    });
    let wake = changed.clone();
    nodes.on_change(move |_| wake.notify_one());
    services.wait_synced().await;
    loop {
        let is_on = services.store().find(NAMESPACE, DNS.service).is_some();
        let open = listener::switch(&mut listeners, is_on).await;
        let mut is_done = !is_on || open.len() == listeners.len();
        let wanted = objects::announcement(&open, ip);
        if nodes.store().find("", &name).is_some_and(|node| objects::announced(&node) != wanted.as_deref()) {
            let patch = json!({"metadata": {"annotations": {METRICS_TARGETS: wanted}}});
            if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
                warn!(%error, "failed to announce the metrics ports on the Node, retrying");
                is_done = false;
            }
        }
        if is_done {
            changed.notified().await;
        } else {
            let _ = tokio::time::timeout(RETRY, changed.notified()).await;
        }
    }
}
