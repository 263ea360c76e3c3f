//! Publishes the controller's own objects: the classes, and for each shared socket a Service with the EndpointSlices of
//! this server and of the [agents](crate::agents).
//!
//! All servers write the same content, so no leader election is needed.

use crate::agents::{Announcement, Listeners};
use crate::watches::resource;
use isopod_api::keys::{DEDICATED_GATEWAY, INGRESS_AGENTS_MANAGER, SERVICE_TYPE};
use isopod_client::Api;
use isopod_client::ObjectKey;
use isopod_ingress_core::{
    GATEWAY_CONTROLLER, INGRESS_CONTROLLER, MANAGED_BY, MANAGER, NAME, Socket, Transport,
};
use isopod_rules::load_balancer::FIXED_ADDRESSES;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, DynamicObject, ObjectMeta};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;

const NAMESPACE: &str = "kube-system";
const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// The Service by which clients reach a shared socket.
pub(crate) fn service_key(socket: Socket) -> ObjectKey {
    ObjectKey::new(NAMESPACE, &socket.service_name())
}

fn label<'m>(metadata: &'m ObjectMeta, name: &str) -> Option<&'m str> {
    metadata.labels.as_ref()?.get(name).map(String::as_str)
}

/// Whether a Service is one that this controller publishes, or has the name of one.
pub(crate) fn is_ours(service: &Service) -> bool {
    let key = ObjectKey::of(service);
    label(&service.metadata, MANAGED_BY) == Some(MANAGER)
        || (key.namespace() == NAMESPACE && key.name().starts_with("ingress-"))
}

/// Whether `slice` is one that the server on `node` publishes.
pub(crate) fn is_published_by(slice: &EndpointSlice, node: &str) -> bool {
    let is_own = slice.endpoints.iter().flatten().any(|endpoint| endpoint.node_name.as_deref() == Some(node));
    (is_own && label(&slice.metadata, MANAGED_BY) == Some(MANAGER)) || is_of_agent(&slice.metadata)
}

fn is_of_agent(slice: &ObjectMeta) -> bool {
    label(slice, SLICE_MANAGED_BY) == Some(INGRESS_AGENTS_MANAGER)
}

fn services(client: &Client) -> Api<DynamicObject> {
    Api::namespaced_with(client.clone(), NAMESPACE, &resource("", "v1", "Service", "services"))
}

fn slices(client: &Client) -> Api<DynamicObject> {
    let slices = resource("discovery.k8s.io", "v1", "EndpointSlice", "endpointslices");
    Api::namespaced_with(client.clone(), NAMESPACE, &slices)
}

fn ingress_classes() -> ApiResource {
    resource("networking.k8s.io", "v1", "IngressClass", "ingressclasses")
}

/// Whether an error can be ignored: the desired state holds already, or another sync will follow.
pub(crate) fn is_settled(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 409))
}

fn settled<T>(result: Result<T, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(error) if !is_settled(&error) => Err(error),
        _ => Ok(()),
    }
}

async fn create(api: &Api<DynamicObject>, object: Value) -> Result<(), kube::Error> {
    let object = serde_json::from_value(object).expect("an object written here");
    settled(api.create(&PostParams::default(), &object).await)
}

/// Creates the IngressClass. Changes by users are preserved.
pub(crate) async fn ingress_class(client: &Client, default: bool) -> Result<(), kube::Error> {
    let api = Api::all_with(client.clone(), &ingress_classes());
    let class = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": NAME, "annotations": {"ingressclass.kubernetes.io/is-default-class": default.to_string()}},
        "spec": {"controller": INGRESS_CONTROLLER},
    });
    create(&api, class).await
}

/// Creates the GatewayClass.
pub(crate) async fn gateway_class(
    client: &Client,
    classes: &ApiResource,
    dedicates: bool,
) -> Result<(), kube::Error> {
    let mut class = json!({
        "apiVersion": classes.api_version,
        "kind": classes.kind,
        "metadata": {"name": NAME},
        "spec": {"controllerName": GATEWAY_CONTROLLER},
    });
    if dedicates {
        class["metadata"]["annotations"] = json!({SERVICE_TYPE: "LoadBalancer"});
    }
    create(&Api::all_with(client.clone(), classes), class).await
}

/// The name and protocol of a socket's port in its Service and slices.
fn port(socket: Socket, number: u16) -> Value {
    let name = if socket.transport == Transport::Udp { "udp" } else { "http" };
    json!({"name": name, "port": number, "protocol": socket.transport.to_string()})
}

fn service(socket: Socket) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": socket.service_name(), "namespace": NAMESPACE, "labels": {MANAGED_BY: MANAGER}},
        "spec": {
            "type": "LoadBalancer",
            // Preserves the client IP, which is passed on to backends.
            "externalTrafficPolicy": "Local",
            "allocateLoadBalancerNodePorts": false,
            "ipFamilyPolicy": "PreferDualStack",
            "ports": [port(socket, socket.port.number)],
        },
    })
}

/// Adds the second IP family to a Service that an earlier release created. If an administrator has set the field, this
/// is a conflict and changes nothing.
async fn make_dual_stack(services: &Api<DynamicObject>, name: &str) -> Result<(), kube::Error> {
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name},
        "spec": {"ipFamilyPolicy": "PreferDualStack"},
    });
    settled(services.patch(name, &PatchParams::apply(MANAGER), &Patch::Apply(service)).await)
}

fn slice(socket: Socket, at: SocketAddr, node: &Announcement, is_agent: bool) -> Value {
    let (service, node_uid, node) = (socket.service_name(), node.uid.as_deref(), &node.node);
    let (family, suffix) = if at.is_ipv4() { ("IPv4", "") } else { ("IPv6", "-v6") };
    let (name, manager) = match is_agent {
        // Servers delete the slices of `MANAGER` whose node runs no API server.
        true => (format!("{service}{suffix}.{node}"), INGRESS_AGENTS_MANAGER),
        false => (format!("{service}-{node}{suffix}"), MANAGER),
    };
    let mut metadata = json!({
        "name": name,
        "namespace": NAMESPACE,
        "labels": {MANAGED_BY: MANAGER, SLICE_MANAGED_BY: manager, "kubernetes.io/service-name": service},
    });
    // The slice is garbage collected with its Node.
    if let Some(uid) = node_uid {
        metadata["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}]);
    }
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": metadata,
        "addressType": family,
        "endpoints": [{
            "addresses": [at.ip().to_string()],
            "conditions": {"ready": true, "serving": true, "terminating": false},
            "nodeName": node,
        }],
        "ports": [port(socket, at.port())],
    })
}

/// Lists the objects of shared sockets.
async fn ours(api: &Api<DynamicObject>) -> Result<Vec<DynamicObject>, kube::Error> {
    let ours = ListParams::default().labels(&format!("{MANAGED_BY}={MANAGER}"));
    let mut found = api.list(&ours).await?.items;
    found.retain(|object| {
        label(&object.metadata, MANAGED_BY) == Some(MANAGER)
            && label(&object.metadata, DEDICATED_GATEWAY).is_none()
    });
    Ok(found)
}

async fn delete(api: &Api<DynamicObject>, object: &DynamicObject) -> Result<(), kube::Error> {
    let name = object.metadata.name.as_deref().unwrap_or_default();
    settled(api.delete(name, &DeleteParams::default()).await)
}

/// Creates the Services of these sockets with the EndpointSlices of this node and of `agents`, and deletes all others
/// whose address is not pinned.
pub(crate) async fn sockets(
    client: &Client,
    node: &str,
    wanted: &BTreeMap<Socket, Vec<SocketAddr>>,
    agents: &[Announcement],
) -> Result<(), kube::Error> {
    publish_services(&services(client), wanted).await?;
    let slices = slices(client);
    let mut known = ours(&slices).await?;
    known.retain(|slice| slice.data["endpoints"][0]["nodeName"] == node || is_of_agent(&slice.metadata));
    if known.is_empty() && wanted.is_empty() {
        return Ok(());
    }
    let nodes: Api<DynamicObject> = Api::all_with(client.clone(), &resource("", "v1", "Node", "nodes"));
    let uid = nodes.get_opt(node).await?.and_then(|node| node.metadata.uid);
    let listeners: Listeners =
        wanted.iter().map(|(socket, at)| (socket.service_name(), at.clone())).collect();
    let own = Announcement { node: node.to_owned(), uid, listeners };
    let mut missing = BTreeMap::new();
    for (node, is_agent) in agents.iter().map(|agent| (agent, true)).chain([(&own, false)]) {
        for socket in wanted.keys() {
            for at in node.listeners.get(&socket.service_name()).into_iter().flatten() {
                let slice = slice(*socket, *at, node, is_agent);
                missing.insert(slice["metadata"]["name"].as_str().unwrap_or_default().to_owned(), slice);
            }
        }
    }
    for slice in &known {
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        let is_same =
            |wanted: &Value| ["ports", "endpoints"].iter().all(|field| slice.data[field] == wanted[field]);
        if missing.get(name).is_some_and(is_same) {
            missing.remove(name);
        } else {
            delete(&slices, slice).await?;
        }
    }
    for (name, slice) in missing {
        let is_agent = slice["metadata"]["labels"][SLICE_MANAGED_BY] == INGRESS_AGENTS_MANAGER;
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
fn is_pinned(service: &DynamicObject) -> bool {
    let mut annotations = service.metadata.annotations.iter().flatten();
    service.data["spec"]["loadBalancerIP"].as_str().is_some_and(|text| !text.is_empty())
        || annotations.any(|(key, value)| FIXED_ADDRESSES.contains(&key.as_str()) && !value.is_empty())
}

async fn publish_services(
    services: &Api<DynamicObject>,
    wanted: &BTreeMap<Socket, Vec<SocketAddr>>,
) -> Result<(), kube::Error> {
    let mut missing: BTreeMap<_, _> =
        wanted.iter().map(|(socket, at)| (socket.service_name(), (*socket, at))).collect();
    for service in &ours(services).await? {
        let name = service.metadata.name.as_deref().unwrap_or_default();
        match missing.remove(name) {
            None if is_pinned(service) => {}
            None => delete(services, service).await?,
            Some((_, at)) if at.len() > 1 && service.data["spec"]["ipFamilyPolicy"] == "SingleStack" => {
                make_dual_stack(services, name).await?;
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
        let classes: Api<DynamicObject> = Api::all_with(client.clone(), &ingress_classes());
        if let Some(class) = classes.get_opt(NAME).await?
            && class.data["spec"]["controller"] == INGRESS_CONTROLLER
        {
            delete(&classes, &class).await?;
        }
        let services = services(&client);
        for service in &ours(&services).await? {
            delete(&services, service).await?;
        }
        sockets(&client, &node, &BTreeMap::new(), &[]).await
    })
}
