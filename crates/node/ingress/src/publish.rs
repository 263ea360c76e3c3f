//! Publishes the controller's own objects: the classes, and for each shared socket a Service with the EndpointSlices of
//! this server and of the [agents](crate::agents).
//!
//! All servers write the same content, so no leader election is needed.

use crate::agents::{Announcement, Listeners};
use crate::service_endpoints::is_managed;
use isopod_api::keys::{DEDICATED_GATEWAY, INGRESS_AGENTS_MANAGER, SERVICE_TYPE};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    IPFamily, IPFamilyPolicy, Node, Service, ServiceExternalTrafficPolicy, ServicePort, ServiceSpec,
    ServiceType,
};
use isopod_api::view::discovery::{AddressType, Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::view::networking::{IngressClass, IngressClassSpec};
use isopod_api::well_known::{ENDPOINT_SLICE_MANAGED_BY, SERVICE_NAME};
use isopod_client::Api;
use isopod_client::Client;
use isopod_client::ObjectKey;
use isopod_ingress_core::{
    GATEWAY_CONTROLLER, INGRESS_CONTROLLER, MANAGED_BY, MANAGER, NAME, Socket, Transport,
};
use isopod_rules::load_balancer::FIXED_ADDRESSES;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::ApiResource;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

pub(crate) const NAMESPACE: &str = "kube-system";

/// The Service by which clients reach a shared socket.
pub(crate) fn service_key(socket: Socket) -> ObjectKey {
    ObjectKey::new(NAMESPACE, &socket.service_name())
}

/// Whether a Service is one that this controller publishes, or has the name of one.
pub(crate) fn is_ours(service: &Service) -> bool {
    is_managed(service.metadata())
        || (service.namespace() == NAMESPACE && service.name().starts_with("ingress-"))
}

/// Whether `slice` is one that the server on `node` publishes.
pub(crate) fn is_published_by(slice: &EndpointSlice, node: &str) -> bool {
    let is_own = slice.endpoints().iter().any(|endpoint| endpoint.node_name() == Some(node));
    (is_own && is_managed(slice.metadata())) || is_of_agent(slice)
}

fn is_of_agent(slice: &EndpointSlice) -> bool {
    slice.metadata().labels().get(ENDPOINT_SLICE_MANAGED_BY) == Some(INGRESS_AGENTS_MANAGER)
}

/// Ignores an error if the desired state holds already, or another sync will follow.
pub(crate) fn settled<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        result => result.map(drop),
    }
}

async fn create<K: ApiObject + serde::Serialize>(api: &Api<K>, object: K) -> Result<(), kube::Error> {
    settled(api.create(&PostParams::default(), &object).await)
}

/// Creates the IngressClass. Changes by users are preserved.
pub(crate) async fn ingress_class(client: &Client, default: bool) -> Result<(), kube::Error> {
    let spec = IngressClassSpec::default().with(IngressClassSpec::CONTROLLER, INGRESS_CONTROLLER);
    let mut class = IngressClass::named("", NAME).with(IngressClass::SPEC, spec);
    class
        .metadata_mut()
        .annotations_mut()
        .insert("ingressclass.kubernetes.io/is-default-class", default.to_string());
    create(&Api::all(client.clone()), class).await
}

/// Creates the GatewayClass.
pub(crate) async fn gateway_class(
    client: &Client,
    classes: &ApiResource,
    dedicates: bool,
) -> Result<(), kube::Error> {
    let mut class =
        AnyObject::from_json(isopod_api::json!({"apiVersion": classes.api_version, "kind": classes.kind,
        "metadata": {"name": NAME}, "spec": {"controllerName": GATEWAY_CONTROLLER}}));
    if dedicates {
        class.meta_mut().annotations_mut().insert(SERVICE_TYPE, "LoadBalancer");
    }
    create(&Api::all_with(client.clone(), classes), class).await
}

/// The port of a Service or of its slices that leads to a socket. Both kinds of port have these fields.
pub(crate) fn port(name: &str, socket: Socket, number: u16) -> ServicePort {
    ServicePort::default()
        .with(ServicePort::NAME, name)
        .with(ServicePort::PORT, number)
        .with(ServicePort::PROTOCOL, socket.transport.to_string().as_str())
}

fn shared_port(socket: Socket, number: u16) -> ServicePort {
    port(if socket.transport == Transport::Udp { "udp" } else { "http" }, socket, number)
}

/// A reference to an owner of a built-in kind.
pub(crate) fn owner<K: BuiltInKind>(name: &str, uid: &str) -> OwnerReference {
    OwnerReference::default()
        .with(OwnerReference::API_VERSION, K::GROUP_VERSION)
        .with(OwnerReference::KIND, K::KIND_NAME)
        .with(OwnerReference::NAME, name)
        .with(OwnerReference::UID, uid)
}

/// A slice of `service` whose only endpoint is the proxy on a node.
pub(crate) fn proxy_slice(
    service: &ObjectKey,
    name: &str,
    manager: &str,
    (node, ip): (&str, IpAddr),
    ports: &[ServicePort],
) -> EndpointSlice {
    let conditions = EndpointConditions::default()
        .with(EndpointConditions::READY, true)
        .with(EndpointConditions::SERVING, true)
        .with(EndpointConditions::TERMINATING, false);
    let endpoint = Endpoint::default()
        .with(Endpoint::ADDRESSES, [ip.to_string()])
        .with(Endpoint::CONDITIONS, conditions)
        .with(Endpoint::NODE_NAME, node);
    let labels =
        [(MANAGED_BY, MANAGER), (ENDPOINT_SLICE_MANAGED_BY, manager), (SERVICE_NAME, service.name())];
    let mut slice = EndpointSlice::named(service.namespace(), name)
        .with(EndpointSlice::ADDRESS_TYPE, if ip.is_ipv4() { AddressType::IPv4 } else { AddressType::IPv6 })
        .with(EndpointSlice::ENDPOINTS, [endpoint])
        .with(EndpointSlice::PORTS, Vec::from_iter(ports.iter().map(View::cast::<EndpointPort>)));
    slice.metadata_mut().set(ObjectMeta::LABELS, BTreeMap::from(labels));
    slice
}

fn service(socket: Socket) -> Service {
    let spec = ServiceSpec::default()
        .with(ServiceSpec::TYPE, ServiceType::LoadBalancer)
        // Preserves the client IP, which is passed on to backends.
        .with(ServiceSpec::EXTERNAL_TRAFFIC_POLICY, ServiceExternalTrafficPolicy::Local)
        .with(ServiceSpec::ALLOCATE_LOAD_BALANCER_NODE_PORTS, false)
        .with(ServiceSpec::IP_FAMILY_POLICY, IPFamilyPolicy::PreferDualStack)
        .with(ServiceSpec::PORTS, [shared_port(socket, socket.port.number)]);
    let mut service = Service::named(NAMESPACE, &socket.service_name()).with(Service::SPEC, spec);
    service.metadata_mut().labels_mut().insert(MANAGED_BY, MANAGER);
    service
}

/// Adds the second IP family to a Service from before the cluster had it, or that an earlier release created. If an
/// administrator has set one of the fields, this is a conflict and changes nothing.
async fn make_dual_stack(services: &Api<Service>, old: &Service) -> Result<(), kube::Error> {
    let mut families = vec![IPFamily::IPv4, IPFamily::IPv6];
    if old.spec().ip_families().iter().any(|family| family == IPFamily::IPv6) {
        families.reverse();
    }
    let spec = ServiceSpec::default()
        .with(ServiceSpec::IP_FAMILY_POLICY, IPFamilyPolicy::PreferDualStack)
        .with(ServiceSpec::IP_FAMILIES, families);
    let service = Service::named("", old.name()).with(Service::SPEC, spec);
    match services.patch(old.name(), &PatchParams::apply(MANAGER), &Patch::Apply(service)).await {
        // Only the nodes have both families.
        Err(error) if isopod_client::api_error::has_code(&error, 422) => Ok(()),
        patched => settled(patched),
    }
}

fn slice(socket: Socket, at: SocketAddr, node: &Announcement, is_agent: bool) -> EndpointSlice {
    let (service, Announcement { node, uid, .. }) = (socket.service_name(), node);
    let suffix = if at.is_ipv4() { "" } else { "-v6" };
    let (name, manager) = match is_agent {
        // Servers delete the slices of `MANAGER` whose node runs no API server.
        true => (format!("{service}{suffix}.{node}"), INGRESS_AGENTS_MANAGER),
        false => (format!("{service}-{node}{suffix}"), MANAGER),
    };
    let ports = [shared_port(socket, at.port())];
    let mut slice = proxy_slice(&service_key(socket), &name, manager, (node, at.ip()), &ports);
    // The slice is garbage collected with its Node.
    if !uid.is_empty() {
        slice.metadata_mut().push(ObjectMeta::OWNER_REFERENCES, owner::<Node>(node, uid));
    }
    slice
}

/// Lists the objects of shared sockets.
async fn ours<K: BuiltInKind>(api: &Api<K>) -> Result<Vec<K>, kube::Error> {
    let ours = ListParams::default().labels(&format!("{MANAGED_BY}={MANAGER}"));
    let mut found = api.list(&ours).await?.items;
    found.retain(|object| {
        is_managed(object.meta()) && !object.meta().labels().contains_key(DEDICATED_GATEWAY)
    });
    Ok(found)
}

async fn delete<K: ApiObject>(api: &Api<K>, object: &K) -> Result<(), kube::Error> {
    settled(api.delete(object.name(), &DeleteParams::default()).await)
}

/// Creates the Services of these sockets with the EndpointSlices of this node and of `agents`, and deletes all others
/// whose address is not pinned.
pub(crate) async fn sockets(
    client: &Client,
    node: &str,
    wanted: &BTreeMap<Socket, Vec<SocketAddr>>,
    agents: &[Announcement],
) -> Result<(), kube::Error> {
    publish_services(&Api::namespaced(client.clone(), NAMESPACE), wanted).await?;
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), NAMESPACE);
    let mut known = ours(&slices).await?;
    known.retain(|slice| {
        slice.endpoints().first().and_then(Endpoint::node_name) == Some(node) || is_of_agent(slice)
    });
    if known.is_empty() && wanted.is_empty() {
        return Ok(());
    }
    let uid = Api::<Node>::all(client.clone()).get_opt(node).await?.unwrap_or_default().uid().to_owned();
    let listeners: Listeners =
        wanted.iter().map(|(socket, at)| (socket.service_name(), at.clone())).collect();
    let own = Announcement { node: node.to_owned(), uid, listeners };
    let mut missing = BTreeMap::new();
    for (node, is_agent) in agents.iter().map(|agent| (agent, true)).chain([(&own, false)]) {
        for socket in wanted.keys() {
            for at in node.listeners.get(&socket.service_name()).into_iter().flatten() {
                let slice = slice(*socket, *at, node, is_agent);
                missing.insert(slice.name().to_owned(), slice);
            }
        }
    }
    for slice in &known {
        let name = slice.name();
        let is_same = |wanted: &EndpointSlice| {
            slice.ports() == wanted.ports() && slice.endpoints() == wanted.endpoints()
        };
        if missing.get(name).is_some_and(is_same) {
            missing.remove(name);
        } else {
            delete(&slices, slice).await?;
        }
    }
    for (name, slice) in missing {
        let is_agent = is_of_agent(&slice);
        match create(&slices, slice).await {
            // What one agent announces must not block the others, or the statuses.
            Err(kube::Error::Api(status)) if is_agent && status.code == 422 => {
                tracing::warn!(
                    slice = name,
                    error = status.message,
                    "failed to publish an agent's ingress listener"
                );
            }
            created => created?,
        }
    }
    Ok(())
}

/// Whether an administrator has chosen the Service's address. It then holds that while no Ingress needs its port.
fn is_pinned(service: &Service) -> bool {
    let mut annotations = service.metadata().annotations().iter();
    !service.spec().load_balancer_ip().is_empty()
        || annotations.any(|(key, value)| FIXED_ADDRESSES.contains(&key) && !value.is_empty())
}

async fn publish_services(
    services: &Api<Service>,
    wanted: &BTreeMap<Socket, Vec<SocketAddr>>,
) -> Result<(), kube::Error> {
    let mut missing: BTreeMap<_, _> =
        wanted.iter().map(|(socket, at)| (socket.service_name(), (*socket, at))).collect();
    for service in &ours(services).await? {
        let name = service.name();
        match missing.remove(name) {
            None if is_pinned(service) => {}
            None => delete(services, service).await?,
            Some((_, at)) if at.len() > 1 && service.spec().ip_families().len() == 1 => {
                make_dual_stack(services, service).await?;
            }
            Some(_) => {}
        }
    }
    for (socket, _) in missing.into_values() {
        create(services, service(socket)).await?;
    }
    Ok(())
}

/// Deletes the objects left by a previous run with ingress enabled, so that classless Ingresses are not assigned to a
/// controller that is not running.
///
/// # Errors
/// If an API request fails.
pub fn remove(client: Client, node: String) -> futures::future::BoxFuture<'static, Result<(), kube::Error>> {
    Box::pin(async move {
        let classes = Api::<IngressClass>::all(client.clone());
        if let Some(class) = classes.get_opt(NAME).await?
            && class.spec().controller() == INGRESS_CONTROLLER
        {
            delete(&classes, &class).await?;
        }
        let services = Api::<Service>::namespaced(client.clone(), NAMESPACE);
        for service in &ours(&services).await? {
            delete(&services, service).await?;
        }
        sockets(&client, &node, &BTreeMap::new(), &[]).await
    })
}
