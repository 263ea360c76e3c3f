//! Publishes the Service `kube-system/kube-dns` and this node's EndpointSlices for it, one per IP family.
//!
//! As with kubeadm, the Service has one cluster IP, the tenth of the primary Service CIDR, unless `ipFamilyPolicy`
//! requests dual-stack. If the primary CIDR changes IP family, the Service also gets an IP of that family, so pods that
//! use the old IP keep working. A Service whose CIDR no longer exists is recreated.
//!
//! The objects are compared with the shared informer caches at startup, on every change and periodically, and written
//! only if they differ. A Service with a selector belongs to another DNS server: it is left alone, and this node's
//! slices are deleted.

use crate::config::Config;
use isopod_api::keys::DNS_MANAGER;
use isopod_api::well_known::SERVICE_NAME;
use isopod_backoff::Backoff;
use isopod_client::api_error::is_conflict;
use isopod_client::{Api, Informers, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{DeleteParams, PostParams, Preconditions};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// Resync period, and the backoff after a failure.
const RESYNC: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Failures are logged once the backoff has reached this delay, so that transient ones are not.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Reconciles the Service and the EndpointSlices until `shutdown`.
pub(crate) async fn run(
    config: &Config,
    informers: &Informers,
    at: &[SocketAddr],
    shutdown: &CancellationToken,
) {
    let Some(service_ip) = config.service_ip.filter(|_| config.publish) else { return };
    let slices: Vec<Slice> = [true, false]
        .into_iter()
        .filter_map(|ipv4| at.iter().find(|at| at.is_ipv4() == ipv4))
        .map(|at| Slice { name: slice_name(&config.node_name, at.ip()), at: *at })
        .collect();
    if !slices.iter().any(|slice| slice.at.is_ipv4() == service_ip.is_ipv4()) {
        return tracing::warn!(%service_ip, "not publishing the DNS Service: no listen address in its IP family");
    }
    let changed = Arc::new(Notify::new());
    let wake = |relevant: bool, changed: &Notify| {
        if relevant {
            changed.notify_one();
        }
    };
    informers.get::<Service>().on_change({
        let changed = changed.clone();
        move |change| wake(change.key().as_str() == "kube-system/kube-dns", &changed)
    });
    informers.get::<EndpointSlice>().on_change({
        let own: Vec<String> = slices.iter().map(|slice| format!("{NAMESPACE}/{}", slice.name)).collect();
        let changed = changed.clone();
        move |change| wake(own.iter().any(|own| own == change.key().as_str()), &changed)
    });
    let mut publisher = Publisher { config, informers, service_ip, slices, node: None };
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        let wait = match publisher.sync().await {
            Ok(()) => {
                backoff.reset();
                RESYNC
            }
            Err(error) => {
                let pause = backoff.next_delay();
                if pause >= WARN_AFTER {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "failed to publish the DNS Service, retrying"
                    );
                }
                pause
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
            () = changed.notified(), if wait == RESYNC => {}
        }
    }
}

/// Each node has one slice per IP family.
fn slice_name(node: &str, ip: IpAddr) -> String {
    format!("{NAME}-{node}{}", if ip.is_ipv6() { "-v6" } else { "" })
}

/// An EndpointSlice of ours, and where we listen.
struct Slice {
    name: String,
    at: SocketAddr,
}

struct Publisher<'a> {
    config: &'a Config,
    informers: &'a Informers,
    service_ip: IpAddr,
    slices: Vec<Slice>,
    /// UID of the node object, once known.
    node: Option<String>,
}

impl Publisher<'_> {
    async fn sync(&mut self) -> Result<(), kube::Error> {
        let client = self.informers.client();
        // A Node that was deleted and registered again has a new UID, and its old slices were garbage collected.
        if self.node.is_none() || self.slices.iter().all(|slice| self.present(slice).is_none()) {
            let node = Api::<Node>::all(client.clone()).get_opt(&self.config.node_name).await?;
            self.node = node.and_then(|node| node.metadata.uid).or(self.node.take());
        }
        let services = self.informers.get::<Service>().store();
        let api = Api::<Service>::namespaced(client.clone(), NAMESPACE);
        // Even if this fails, pods that use the Service's current IP are still served.
        let mut followed = Ok(());
        let (service, theirs) = match services.get(&ObjectKey::new(NAMESPACE, NAME)) {
            None => {
                let service = parse(self.service());
                match api.create(&PostParams::default(), &service).await {
                    Err(error) if !is_conflict(&error) => return Err(error),
                    _ => (vec![self.service_ip], false),
                }
            }
            Some(service) => {
                let theirs = has_selector(&service);
                if !theirs {
                    followed = self.follow_ranges(&api, &service).await;
                }
                (cluster_ips(&service), theirs)
            }
        };
        if theirs && self.slices.iter().any(|slice| self.present(slice).is_some()) {
            tracing::info!("Service kube-dns has a selector, leaving it to another DNS server");
        }
        for slice in &self.slices {
            if !theirs && service.iter().any(|ip| ip.is_ipv4() == slice.at.is_ipv4()) {
                self.write(slice, client.clone()).await?;
            } else {
                self.withdraw(slice, client.clone()).await?;
            }
        }
        followed
    }

    /// Ensures that the Service has the cluster IP that pods are configured with. An update triggers another sync.
    async fn follow_ranges(&self, api: &Api<Service>, service: &Service) -> Result<(), kube::Error> {
        let ips = cluster_ips(service);
        if ips.is_empty() || ips.contains(&self.service_ip) {
            return Ok(());
        }
        let ranges = &self.config.cluster_cidrs;
        let is_known = |ip: &IpAddr| ranges.is_empty() || ranges.iter().any(|range| range.contains(ip));
        let result = if !ips.iter().all(is_known) {
            tracing::info!(?ips, service_ip = %self.service_ip, "recreating the DNS Service: its ServiceCIDR no longer exists");
            let uid = service.metadata.uid.clone();
            let params = DeleteParams {
                preconditions: Some(Preconditions { uid, resource_version: None }),
                ..DeleteParams::default()
            };
            api.delete(NAME, &params).await.map(drop)
        } else if let [old] = ips[..]
            && old.is_ipv4() != self.service_ip.is_ipv4()
        {
            tracing::info!(%old, new = %self.service_ip, "moving the DNS Service to the other IP family");
            let mut wanted = service.clone();
            let spec = wanted.spec.get_or_insert_default();
            spec.ip_family_policy = Some("PreferDualStack".into());
            let family = |ip: IpAddr| if ip.is_ipv4() { "IPv4" } else { "IPv6" }.to_owned();
            spec.ip_families = Some(vec![family(old), family(self.service_ip)]);
            spec.cluster_ips = Some(vec![old.to_string(), self.service_ip.to_string()]);
            api.replace(NAME, &PostParams::default(), &wanted).await.map(drop)
        } else {
            // An administrator chose this IP, and presumably configured the kubelets with it.
            return Ok(());
        };
        match result {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            other => other,
        }
    }

    fn present(&self, slice: &Slice) -> Option<Arc<EndpointSlice>> {
        self.informers.get::<EndpointSlice>().store().get(&ObjectKey::new(NAMESPACE, &slice.name))
    }

    async fn write(&self, slice: &Slice, client: Client) -> Result<(), kube::Error> {
        let api = Api::<EndpointSlice>::namespaced(client, NAMESPACE);
        let mut wanted: EndpointSlice = parse(self.object(slice));
        let present = self.present(slice);
        let result = match present {
            None => api.create(&PostParams::default(), &wanted).await,
            Some(present) if same(&present, &wanted) => return Ok(()),
            Some(present) => {
                wanted.metadata.resource_version = present.metadata.resource_version.clone();
                api.replace(&slice.name, &PostParams::default(), &wanted).await
            }
        };
        match result {
            // The cache is stale; its update triggers another sync.
            Err(error) if is_conflict(&error) => Ok(()),
            other => other.map(drop),
        }
    }

    async fn withdraw(&self, slice: &Slice, client: Client) -> Result<(), kube::Error> {
        if self.present(slice).is_none() {
            return Ok(());
        }
        let api = Api::<EndpointSlice>::namespaced(client, NAMESPACE);
        match api.delete(&slice.name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            other => other.map(drop),
        }
    }

    fn service(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
            }},
            "spec": {
                "type": "ClusterIP",
                "clusterIP": self.service_ip.to_string(),
                "clusterIPs": [self.service_ip.to_string()],
                "ports": [
                    {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53},
                    {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
                ],
            },
        })
    }

    fn object(&self, Slice { name, at }: &Slice) -> Value {
        let ports = [
            json!({"name": "dns", "port": at.port(), "protocol": "UDP"}),
            json!({"name": "dns-tcp", "port": at.port(), "protocol": "TCP"}),
        ];
        let mut metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {
            SERVICE_NAME: NAME,
            MANAGED_BY: DNS_MANAGER,
        }});
        // The slice is garbage collected with its Node.
        if let Some(uid) = &self.node {
            metadata["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": "Node", "name": self.config.node_name, "uid": uid}]);
        }
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": metadata,
            "addressType": if at.is_ipv4() { "IPv4" } else { "IPv6" },
            "endpoints": [{
                "addresses": [at.ip().to_string()],
                "conditions": {"ready": true, "serving": true, "terminating": false},
                "nodeName": self.config.node_name,
                "hints": {"forNodes": [{"name": self.config.node_name}]},
            }],
            "ports": ports,
        })
    }
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("an object written here")
}

fn has_selector(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty())
}

fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let all = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
    all.filter_map(|ip| isopod_api::ip::parse(ip)).collect()
}

/// Whether the fields that we manage are up to date.
fn same(present: &EndpointSlice, wanted: &EndpointSlice) -> bool {
    present.endpoints == wanted.endpoints
        && present.ports == wanted.ports
        && present.address_type == wanted.address_type
        && present.metadata.labels == wanted.metadata.labels
        && (wanted.metadata.owner_references.is_none()
            || present.metadata.owner_references == wanted.metadata.owner_references)
}
