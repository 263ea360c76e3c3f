//! Publishes the controller's own objects: the classes, and for each port a Service and this server's EndpointSlice.
//!
//! All servers write the same content, so no leader election is needed.

use crate::sources::resource;
use isopod_client::ObjectKey;
use isopod_ingress_core::{GATEWAY_CONTROLLER, INGRESS_CONTROLLER, NAME};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::core::{ApiResource, DynamicObject};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;

const NAMESPACE: &str = "kube-system";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const MANAGER: &str = "isopod-ingress";

fn service_name(port: u16) -> String {
    format!("ingress-{port}")
}

/// The Service by which clients reach a port.
pub(crate) fn service_key(port: u16) -> ObjectKey {
    ObjectKey::new(NAMESPACE, &service_name(port))
}

/// Whether a Service is one that this controller publishes.
pub(crate) fn is_ours(service: &ObjectKey) -> bool {
    service.namespace() == NAMESPACE && service.name().starts_with("ingress-")
}

/// Whether `slice` is one that the server on `node` publishes.
pub(crate) fn is_own_slice(slice: &EndpointSlice, node: &str) -> bool {
    let manager = slice.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY));
    manager.is_some_and(|manager| manager == MANAGER)
        && slice.endpoints.iter().flatten().any(|endpoint| endpoint.node_name.as_deref() == Some(node))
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
pub(crate) async fn gateway_class(client: &Client, classes: &ApiResource) -> Result<(), kube::Error> {
    let class = json!({
        "apiVersion": classes.api_version,
        "kind": classes.kind,
        "metadata": {"name": NAME},
        "spec": {"controllerName": GATEWAY_CONTROLLER},
    });
    create(&Api::all_with(client.clone(), classes), class).await
}

fn service(port: u16) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": service_name(port), "namespace": NAMESPACE, "labels": {MANAGED_BY: MANAGER}},
        "spec": {
            "type": "LoadBalancer",
            // Preserves the client IP, which is passed on to backends.
            "externalTrafficPolicy": "Local",
            "allocateLoadBalancerNodePorts": false,
            "ports": [{"name": "http", "port": port, "protocol": "TCP"}],
        },
    })
}

fn slice(port: u16, at: SocketAddr, node: &str, node_uid: Option<&str>) -> Value {
    let family = if at.is_ipv4() { "IPv4" } else { "IPv6" };
    let mut metadata = json!({
        "name": format!("{}-{node}{}", service_name(port), if at.is_ipv4() { "" } else { "-v6" }),
        "namespace": NAMESPACE,
        "labels": {
            MANAGED_BY: MANAGER,
            "endpointslice.kubernetes.io/managed-by": MANAGER,
            "kubernetes.io/service-name": service_name(port),
        },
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
        "ports": [{"name": "http", "port": at.port(), "protocol": "TCP"}],
    })
}

/// Lists the objects that this controller manages.
async fn ours(api: &Api<DynamicObject>) -> Result<Vec<DynamicObject>, kube::Error> {
    let ours = ListParams::default().labels(&format!("{MANAGED_BY}={MANAGER}"));
    let mut found = api.list(&ours).await?.items;
    let is_ours = |object: &DynamicObject| {
        object
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(MANAGED_BY))
            .is_some_and(|by| by == MANAGER)
    };
    found.retain(is_ours);
    Ok(found)
}

async fn delete(api: &Api<DynamicObject>, object: &DynamicObject) -> Result<(), kube::Error> {
    let name = object.metadata.name.as_deref().unwrap_or_default();
    settled(api.delete(name, &DeleteParams::default()).await)
}

/// Creates the Services and this node's EndpointSlices for these ports, and deletes those of other ports.
pub(crate) async fn ports(
    client: &Client,
    node: &str,
    wanted: &BTreeMap<u16, Vec<SocketAddr>>,
) -> Result<(), kube::Error> {
    let (services, slices) = (services(client), slices(client));
    let known = ours(&services).await?;
    let is_named = |object: &DynamicObject, name: &str| object.metadata.name.as_deref() == Some(name);
    for service in &known {
        if !wanted.keys().any(|port| is_named(service, &service_name(*port))) {
            delete(&services, service).await?;
        }
    }
    for port in wanted.keys() {
        if !known.iter().any(|service| is_named(service, &service_name(*port))) {
            create(&services, service(*port)).await?;
        }
    }
    let mut known = ours(&slices).await?;
    known.retain(|slice| slice.data["endpoints"][0]["nodeName"] == node);
    if known.is_empty() && wanted.is_empty() {
        return Ok(());
    }
    let nodes: Api<DynamicObject> = Api::all_with(client.clone(), &resource("", "v1", "Node", "nodes"));
    let uid = nodes.get_opt(node).await?.and_then(|node| node.metadata.uid);
    let all = wanted.iter().flat_map(|(port, at)| at.iter().map(|at| (*port, *at)));
    let wanted: Vec<_> = all.map(|(port, at)| slice(port, at, node, uid.as_deref())).collect();
    for slice in &known {
        let same = |wanted: &&Value| {
            let field = |name| slice.data[name] == wanted[name];
            is_named(slice, wanted["metadata"]["name"].as_str().unwrap_or_default())
                && field("ports")
                && field("endpoints")
        };
        if !wanted.iter().any(|wanted| same(&wanted)) {
            delete(&slices, slice).await?;
        }
    }
    for slice in wanted {
        let same = |known: &&DynamicObject| {
            is_named(known, slice["metadata"]["name"].as_str().unwrap_or_default())
                && known.data["ports"] == slice["ports"]
                && known.data["endpoints"] == slice["endpoints"]
        };
        if !known.iter().any(|known| same(&known)) {
            create(&slices, slice).await?;
        }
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
        ports(&client, &node, &BTreeMap::new()).await
    })
}
