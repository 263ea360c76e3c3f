//! Publishes the Service of each dedicated Gateway, and this server's EndpointSlices for it.
//!
//! The Gateway owns the Service, which owns the slices, so the garbage collector removes them with it. All servers apply
//! the same Service, so no leader election is needed.

use crate::publish::{owner, port, proxy_slice, settled};
use crate::upstream::ServiceEndpoints;
use isopod_api::keys::DEDICATED_GATEWAY;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{
    self, IPFamilyPolicy, Service, ServiceExternalTrafficPolicy, ServicePort, ServiceSpec,
};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_client::Api;
use isopod_client::Client;
use isopod_client::ObjectKey;
use isopod_ingress_core::{DedicatedGateway, MANAGED_BY, MANAGER, ServiceType, Socket};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

fn port_name(socket: &Socket) -> String {
    format!("{}-{}", socket.transport, socket.port.number).to_ascii_lowercase()
}

fn service(gateway: &DedicatedGateway) -> Service {
    let ports = gateway.sockets.iter().map(|socket| port(&port_name(socket), *socket, socket.port.number));
    let address = gateway.address.map(|address| address.to_string());
    let spec = ServiceSpec::default()
        .with(ServiceSpec::IP_FAMILY_POLICY, IPFamilyPolicy::PreferDualStack)
        .with(ServiceSpec::PORTS, Vec::from_iter(ports));
    let spec = match gateway.service_type {
        ServiceType::ClusterIp => {
            spec.with(ServiceSpec::TYPE, core::ServiceType::ClusterIP).with(ServiceSpec::CLUSTER_IP, address)
        }
        // The policy preserves the client IP.
        ServiceType::LoadBalancer => spec
            .with(ServiceSpec::TYPE, core::ServiceType::LoadBalancer)
            .with(ServiceSpec::EXTERNAL_TRAFFIC_POLICY, ServiceExternalTrafficPolicy::Local)
            .with(ServiceSpec::LOAD_BALANCER_IP, address),
    };
    let owner = OwnerReference::default()
        .with(OwnerReference::API_VERSION, "gateway.networking.k8s.io/v1")
        .with(OwnerReference::KIND, "Gateway")
        .with(OwnerReference::NAME, &gateway.name)
        .with(OwnerReference::UID, &gateway.uid)
        .with(OwnerReference::CONTROLLER, true);
    let mut service = Service::named(&gateway.namespace, &gateway.service).with(Service::SPEC, spec);
    let metadata = service.metadata_mut();
    metadata
        .set(ObjectMeta::LABELS, &gateway.labels)
        .set(ObjectMeta::ANNOTATIONS, &gateway.annotations)
        .set(ObjectMeta::OWNER_REFERENCES, [owner]);
    metadata.labels_mut().insert(MANAGED_BY, MANAGER);
    metadata.labels_mut().insert(DEDICATED_GATEWAY, "true");
    service
}

/// This node's slice of each address family.
fn slices(
    gateway: &DedicatedGateway,
    service_uid: &str,
    node: &str,
    open: &BTreeMap<Socket, Vec<SocketAddr>>,
) -> Vec<EndpointSlice> {
    let mut ports = BTreeMap::<_, Vec<_>>::new();
    for socket in &gateway.sockets {
        for at in open.get(socket).into_iter().flatten() {
            ports.entry(at.ip()).or_default().push(port(&port_name(socket), *socket, at.port()));
        }
    }
    let service = ObjectKey::new(&gateway.namespace, &gateway.service);
    let slice = |(ip, ports): (IpAddr, Vec<ServicePort>)| {
        let name = format!("{}-{node}{}", gateway.service, if ip.is_ipv4() { "" } else { "-v6" });
        let mut slice = proxy_slice(&service, &name, MANAGER, (node, ip), &ports);
        slice.metadata_mut().labels_mut().insert(DEDICATED_GATEWAY, "true");
        slice
            .metadata_mut()
            .push(ObjectMeta::OWNER_REFERENCES, owner::<Service>(&gateway.service, service_uid));
        slice
    };
    ports.into_iter().map(slice).collect()
}

/// Whether the Gateway asks for another cluster IP than its Service has, which cannot be changed.
fn needs_new_ip(gateway: &DedicatedGateway, service: &Service) -> bool {
    let known = isopod_api::ip::parse(service.spec().cluster_ip());
    gateway.service_type == ServiceType::ClusterIp
        && gateway.address.is_some_and(|wanted| known != Some(wanted))
}

/// What was last written for a Gateway.
#[derive(Default)]
struct Published {
    service: Service,
    /// The UID and the resource version that the Service had then. Empty until it is written.
    uid: String,
    version: String,
    slices: Vec<EndpointSlice>,
    /// Why the API server refused it.
    refusal: Option<String>,
}

/// Keeps the objects of dedicated Gateways current.
pub(crate) struct DedicatedServices {
    client: Client,
    node: String,
    published: HashMap<ObjectKey, Published>,
}

impl DedicatedServices {
    pub(crate) fn new(client: Client, node: &str) -> Self {
        Self { client, node: node.to_owned(), published: HashMap::new() }
    }

    /// The Services that it publishes.
    pub(crate) fn services(&self) -> impl Iterator<Item = ObjectKey> {
        self.published.keys().cloned()
    }

    /// Publishes the objects of these Gateways, and deletes the Services of others. `open` has the listening sockets,
    /// and `cached` a Service and its slices.
    pub(crate) async fn sync(
        &mut self,
        gateways: &[DedicatedGateway],
        open: &BTreeMap<Socket, Vec<SocketAddr>>,
        cached: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Result<(), kube::Error> {
        let gateways = gateways.iter().filter(|gateway| !gateway.sockets.is_empty());
        let wanted: HashMap<_, _> =
            gateways.map(|one| (ObjectKey::new(&one.namespace, &one.service), one)).collect();
        for key in Vec::from_iter(self.published.keys().filter(|key| !wanted.contains_key(*key)).cloned()) {
            let uid = &self.published[&key].uid;
            if !uid.is_empty() {
                self.delete(&key, uid).await?;
            }
            self.published.remove(&key);
        }
        for (key, gateway) in wanted {
            let mut published = self.published.remove(&key).unwrap_or_default();
            let (service, slices) = cached(&key);
            let result = self.publish(gateway, &key, &mut published, (service, &slices), open).await;
            // A quota, an unusable address or a namespace that is being deleted concerns only this Gateway.
            let result = match result {
                Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
                    if status.code != 409 && published.refusal.as_ref() != Some(&status.message) {
                        tracing::warn!(service = %key, error = status.message, "failed to publish a Gateway's Service");
                    }
                    published.refusal = Some(status.message);
                    Ok(())
                }
                other => other,
            };
            self.published.insert(key, published);
            result?;
        }
        Ok(())
    }

    async fn publish(
        &self,
        gateway: &DedicatedGateway,
        key: &ObjectKey,
        published: &mut Published,
        (cached, cached_slices): (Option<Arc<Service>>, &[Arc<EndpointSlice>]),
        open: &BTreeMap<Socket, Vec<SocketAddr>>,
    ) -> Result<(), kube::Error> {
        let wanted = service(gateway);
        let is_unchanged = cached.is_some_and(|cached| cached.resource_version() == published.version);
        if !is_unchanged || published.service != wanted {
            // The cache may lack a Service of this name that belongs to someone else.
            match Api::<Service>::namespaced(self.client.clone(), key.namespace()).get_opt(key.name()).await?
            {
                Some(other) if !gateway.owns(&other) => return Ok(()),
                Some(own) if needs_new_ip(gateway, &own) => self.delete(key, own.uid()).await?,
                _ => {}
            }
            let applied = self.apply(&wanted).await?;
            (published.service, published.uid, published.version) =
                (wanted, applied.uid().to_owned(), applied.resource_version().to_owned());
        }
        let wanted = slices(gateway, &published.uid, &self.node, open);
        for slice in &wanted {
            let is_named = |known: &Arc<EndpointSlice>| known.name() == slice.name();
            if !published.slices.contains(slice) || !cached_slices.iter().any(is_named) {
                self.apply(slice).await?;
            }
        }
        (published.slices, published.refusal) = (wanted, None);
        Ok(())
    }

    async fn apply<K: BuiltInKind>(&self, object: &K) -> Result<K, kube::Error> {
        let api = Api::namespaced(self.client.clone(), object.namespace());
        api.patch(object.name(), &PatchParams::apply(MANAGER).force(), &Patch::Apply(object)).await
    }

    async fn delete(&self, key: &ObjectKey, uid: &str) -> Result<(), kube::Error> {
        let only = DeleteParams::default()
            .preconditions(Preconditions { uid: Some(uid.to_owned()), resource_version: None });
        settled(
            Api::<Service>::namespaced(self.client.clone(), key.namespace()).delete(key.name(), &only).await,
        )
    }
}
