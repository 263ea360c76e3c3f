//! The resources of the Gateway API, and what a Gateway refers to.

use isopod_api::Value;
use isopod_api::view::gateway::{Gateway, ObjectReference};

use crate::Resource;

const GROUP: &str = "gateway.networking.k8s.io";
pub(super) const CLASSES: Resource = Resource::cluster(GROUP, "v1", "GatewayClass", "gatewayclasses");
pub(super) const GATEWAYS: Resource = Resource::namespaced(GROUP, "v1", "Gateway", "gateways");
pub(super) const LISTENER_SETS: Resource = Resource::namespaced(GROUP, "v1", "ListenerSet", "listenersets");
pub(super) const GRANTS: Resource =
    Resource::namespaced(GROUP, "v1beta1", "ReferenceGrant", "referencegrants");
pub(super) const HTTP_ROUTES: Resource = Resource::namespaced(GROUP, "v1", "HTTPRoute", "httproutes");
pub(super) const ROUTES: [Resource; 2] =
    [HTTP_ROUTES, Resource::namespaced(GROUP, "v1", "GRPCRoute", "grpcroutes")];

/// The namespace of what an object in the namespace `own` refers to.
pub(super) fn namespace_of<'a>(reference: &'a ObjectReference, own: &'a str) -> &'a str {
    if reference.namespace().is_empty() { own } else { reference.namespace() }
}

/// The Secrets of a Gateway's listeners, each with the listener's host.
pub(super) fn certificates(gateway: &Value) -> impl Iterator<Item = ((&str, &str), Option<&str>)> {
    gateway.view::<Gateway>().spec().listeners().iter().flat_map(move |listener| {
        listener.tls().certificate_refs().iter().filter(|secret| ["", "Secret"].contains(&secret.kind())).map(
            move |secret| {
                (
                    (namespace_of(secret, gateway.metadata().namespace()), secret.name()),
                    Some(listener.hostname()).filter(|host| !host.is_empty()),
                )
            },
        )
    })
}
