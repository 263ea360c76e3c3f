//! Publishes the Service `kube-system/kube-dns` and this node's EndpointSlices for it, one per IP family.
//!
//! As with kubeadm, the Service has one cluster IP, the tenth of the primary Service CIDR, unless `ipFamilyPolicy`
//! requests dual-stack. If the primary CIDR changes IP family, the Service also gets an IP of that family, so pods that
//! use the old IP keep working. A Service whose CIDR no longer exists is recreated.
//!
//! The objects are compared with the shared informer caches at startup, on every change and periodically, and written
//! only if they differ. A Service with a selector belongs to another DNS server: it is left alone, and this node's
//! slices are deleted.
//!
//! For the proxies that use the slices, a server that stops deletes its own first.

use crate::config::Config;
use isopod_api::keys::DNS_MANAGER;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::{
    IPFamily, IPFamilyPolicy, Node, Protocol, Service, ServicePort, ServiceSpec, ServiceType,
};
use isopod_api::view::discovery::{
    AddressType, Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode,
};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::well_known::SERVICE_NAME;
use isopod_backoff::Backoff;
use isopod_client::Client;
use isopod_client::api_error::is_conflict;
use isopod_client::{Api, Informers, ObjectKey};
use isopod_connections::handover::Departure;
use kube::api::{DeleteParams, PostParams, Preconditions};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const PORTS: [(&str, Protocol); 2] = [("dns", Protocol::UDP), ("dns-tcp", Protocol::TCP)];

/// Resync period, and the backoff after a failure.
const RESYNC: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Failures are logged once the backoff has reached this delay, so that transient ones are not.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// How long a stopping server waits for the deletion of its slices, and then for the proxies to see it.
const DEPARTURE_STEP: Duration = Duration::from_millis(500);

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
        .map(|at| Slice { name: slice_name(&config.node_name, at.is_ipv4()), at: *at })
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
    let mut departure = Departure::delay();
    tokio::select! {
        () = shutdown.cancelled() => {}
        never = publisher.follow(&changed) => match never {},
        () = departure.begun() => publisher.depart().await,
    }
}

/// Deletes a slice, if it exists and is one of a built-in DNS server.
async fn withdraw(informers: &Informers, name: &str) -> Result<(), kube::Error> {
    let present = informers.get::<EndpointSlice>().store().get(&ObjectKey::new(NAMESPACE, name));
    if !present.is_some_and(|slice| is_built_in(&slice)) {
        return Ok(());
    }
    let api = Api::<EndpointSlice>::namespaced(informers.client(), NAMESPACE);
    match api.delete(name, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        other => other.map(drop),
    }
}

fn is_built_in(slice: &EndpointSlice) -> bool {
    slice.metadata().labels().get(MANAGED_BY) == Some(DNS_MANAGER)
}

/// Each node has one slice per IP family.
fn slice_name(node: &str, is_ipv4: bool) -> String {
    format!("{NAME}-{node}{}", if is_ipv4 { "" } else { "-v6" })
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
    async fn follow(&mut self, changed: &Notify) -> Infallible {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let wait = match self.sync().await {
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
                () = tokio::time::sleep(wait) => {}
                () = changed.notified(), if wait == RESYNC => {}
            }
        }
    }

    /// The last server stays published, and stops without a delay.
    async fn depart(&self) {
        let is_own =
            |slice: &EndpointSlice| self.slices.iter().any(|own| own.name == slice.metadata().name());
        let all = self.informers.get::<EndpointSlice>().store().list();
        if !all.iter().any(|slice| is_built_in(slice) && !is_own(slice)) {
            return;
        }
        let deletions = self.slices.iter().map(|slice| withdraw(self.informers, &slice.name));
        let deleted = tokio::time::timeout(DEPARTURE_STEP, futures::future::try_join_all(deletions)).await;
        if matches!(deleted, Ok(Ok(_))) {
            tokio::time::sleep(DEPARTURE_STEP).await;
        }
    }

    async fn sync(&mut self) -> Result<(), kube::Error> {
        let client = self.informers.client();
        // A Node that was deleted and registered again has a new UID, and its old slices were garbage collected.
        if self.node.is_none() || self.slices.iter().all(|slice| self.present(slice).is_none()) {
            let node = Api::<Node>::all(client.clone()).get_opt(&self.config.node_name).await?;
            self.node = node
                .and_then(|node| node.metadata().field(ObjectMeta::UID).get().map(str::to_owned))
                .or(self.node.take());
        }
        let services = self.informers.get::<Service>().store();
        let api = Api::<Service>::namespaced(client.clone(), NAMESPACE);
        // Even if this fails, pods that use the Service's current IP are still served.
        let mut followed = Ok(());
        let (service, theirs) = match services.get(&ObjectKey::new(NAMESPACE, NAME)) {
            None => {
                let service = self.service();
                match api.create(&PostParams::default(), &service).await {
                    Err(error) if !is_conflict(&error) => return Err(error),
                    _ => (vec![self.service_ip], false),
                }
            }
            Some(service) => {
                let theirs = !service.spec().selector().is_empty();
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
                withdraw(self.informers, &slice.name).await?;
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
            let uid = service.metadata().field(ObjectMeta::UID).get().map(str::to_owned);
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
            let ips = [old, self.service_ip];
            wanted
                .spec_mut()
                .set(ServiceSpec::IP_FAMILY_POLICY, IPFamilyPolicy::PreferDualStack)
                .set(
                    ServiceSpec::IP_FAMILIES,
                    ips.map(|ip| if ip.is_ipv4() { IPFamily::IPv4 } else { IPFamily::IPv6 }),
                )
                .set(ServiceSpec::CLUSTER_IPS, ips.map(|ip| ip.to_string()));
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
        let mut wanted = self.object(slice);
        let present = self.present(slice);
        let result = match present {
            None => api.create(&PostParams::default(), &wanted).await,
            Some(present) if same(&present, &wanted) => return Ok(()),
            Some(present) => {
                wanted.metadata_mut().copy_from(ObjectMeta::RESOURCE_VERSION, present.metadata());
                api.replace(&slice.name, &PostParams::default(), &wanted).await
            }
        };
        match result {
            // The cache is stale; its update triggers another sync.
            Err(error) if is_conflict(&error) => Ok(()),
            other => other.map(drop),
        }
    }

    fn service(&self) -> Service {
        let ports = PORTS.map(|(name, protocol)| {
            ServicePort::default()
                .with(ServicePort::NAME, name)
                .with(ServicePort::PORT, 53)
                .with(ServicePort::PROTOCOL, protocol)
                .with(ServicePort::TARGET_PORT, 53)
        });
        let spec = ServiceSpec::default()
            .with(ServiceSpec::TYPE, ServiceType::ClusterIP)
            .with(ServiceSpec::CLUSTER_IP, self.service_ip.to_string())
            .with(ServiceSpec::CLUSTER_IPS, [self.service_ip.to_string()])
            .with(ServiceSpec::PORTS, ports);
        let labels = [
            ("k8s-app", "kube-dns"),
            ("kubernetes.io/cluster-service", "true"),
            ("kubernetes.io/name", "CoreDNS"),
        ];
        let mut service = Service::named(NAMESPACE, NAME).with(Service::SPEC, spec);
        service.metadata_mut().set(ObjectMeta::LABELS, BTreeMap::from(labels));
        service
    }

    fn object(&self, Slice { name, at }: &Slice) -> EndpointSlice {
        let node = &self.config.node_name;
        let ports = PORTS.map(|(name, protocol)| {
            EndpointPort::default()
                .with(EndpointPort::NAME, name)
                .with(EndpointPort::PORT, at.port())
                .with(EndpointPort::PROTOCOL, protocol)
        });
        let conditions = EndpointConditions::default()
            .with(EndpointConditions::READY, true)
            .with(EndpointConditions::SERVING, true)
            .with(EndpointConditions::TERMINATING, false);
        let hints = EndpointHints::default()
            .with(EndpointHints::FOR_NODES, [ForNode::default().with(ForNode::NAME, node)]);
        let endpoint = Endpoint::default()
            .with(Endpoint::ADDRESSES, [at.ip().to_string()])
            .with(Endpoint::CONDITIONS, conditions)
            .with(Endpoint::NODE_NAME, node)
            .with(Endpoint::HINTS, hints);
        let address_type = if at.is_ipv4() { AddressType::IPv4 } else { AddressType::IPv6 };
        let mut slice = EndpointSlice::named(NAMESPACE, name)
            .with(EndpointSlice::ADDRESS_TYPE, address_type)
            .with(EndpointSlice::ENDPOINTS, [endpoint])
            .with(EndpointSlice::PORTS, ports);
        slice
            .metadata_mut()
            .set(ObjectMeta::LABELS, BTreeMap::from([(SERVICE_NAME, NAME), (MANAGED_BY, DNS_MANAGER)]));
        // The slice is garbage collected with its Node.
        if let Some(uid) = &self.node {
            let owner = OwnerReference::default()
                .with(OwnerReference::API_VERSION, Node::GROUP_VERSION)
                .with(OwnerReference::KIND, Node::KIND_NAME)
                .with(OwnerReference::NAME, node)
                .with(OwnerReference::UID, uid);
            slice.metadata_mut().push(ObjectMeta::OWNER_REFERENCES, owner);
        }
        slice
    }
}

fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    service.spec().cluster_ips().iter().filter_map(isopod_api::ip::parse).collect()
}

/// Whether the fields that we manage are up to date.
fn same(present: &EndpointSlice, wanted: &EndpointSlice) -> bool {
    let owners = wanted.metadata().owner_references();
    present.endpoints() == wanted.endpoints()
        && present.ports() == wanted.ports()
        && present.address_type().text() == wanted.address_type().text()
        && wanted
            .metadata()
            .labels()
            .iter()
            .all(|(key, value)| present.metadata().labels().get(key) == Some(value))
        && (owners.is_empty() || present.metadata().owner_references() == owners)
}
