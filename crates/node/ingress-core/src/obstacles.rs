//! What keeps an Ingress, a Gateway or a route from working, although the object itself is valid.
//!
//! These findings depend on other objects, so a correct `kubectl apply` passes through them. The caller reports only
//! those that last.

use crate::acme;
use crate::classes::{GATEWAY_CONTROLLER, IngressClasses, is_our_gateway_class};
use crate::endpoints::has_port;
use crate::ingress::{service_backends, sockets};
use crate::item::{Item, Kind, non_empty, port};
use crate::objects::{ClusterObjects, Lookup};
use crate::ports::{Socket, Transport};
use crate::table::{Backend, PortName};
use crate::warning::Warning;
use isopod_api::keys::{
    ACME_RETRY, ENABLE_UNDERSCORES_IN_HEADERS, HTTPS_REDIRECT, SERVICE_TYPE, SHARE_HOSTS_WITH,
};
use isopod_api::view::core::Service;
use isopod_api::view::gateway::Route;
use isopod_api::view::networking::Ingress;
use std::collections::BTreeMap;

const BACKEND_NOT_FOUND: &str = "BackendNotFound";
const INVALID_ANNOTATION: &str = "InvalidAnnotation";

/// What has a shared port in place of the ingress controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PortHolder {
    /// A process on the node of this name.
    Process(String),
    /// A Service of type LoadBalancer. It is not named, since it may be in another namespace.
    Service,
}

/// The reason and the message of an event.
type Finding = (&'static str, String);

/// The warnings for all objects, each with the kind of its object.
#[must_use]
pub fn obstacles(
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    taken: &BTreeMap<Socket, PortHolder>,
) -> Vec<(Kind, Warning)> {
    let mut all = Vec::new();
    let mut add = |kind, item: &Item<'_>, findings: Vec<Finding>| {
        all.extend(findings.into_iter().map(|(reason, text)| (kind, Warning::on(item, reason, text))));
    };
    let classes = IngressClasses::new(&world.ingress_classes);
    for ingress in &world.ingresses {
        let findings = match classes.has(ingress) {
            true => of_ingress(ingress, lookup, taken),
            false => Vec::from_iter(unknown_class(ingress, &world.ingress_classes)),
        };
        add(Kind::Ingress, ingress, findings);
    }
    for gateway in &world.gateways {
        let name = gateway.gateway_spec().gateway_class_name();
        let class = world.gateway_classes.iter().find(|class| class.name() == name);
        if let Some(class) = class.filter(|class| is_our_gateway_class(class)) {
            add(Kind::Gateway, gateway, of_gateway(gateway, class, lookup, taken));
        }
    }
    for (kind, routes) in [
        (Kind::HttpRoute, &world.http_routes),
        (Kind::GrpcRoute, &world.grpc_routes),
        (Kind::TlsRoute, &world.tls_routes),
        (Kind::TcpRoute, &world.tcp_routes),
        (Kind::UdpRoute, &world.udp_routes),
    ] {
        routes.iter().for_each(|route| add(kind, route, of_route(route)));
    }
    for (kind, items) in
        [(Kind::ListenerSet, &world.listener_sets), (Kind::IngressClass, &world.ingress_classes)]
    {
        items.iter().for_each(|item| add(kind, item, Vec::from_iter(invalid_sharing(item))));
    }
    all
}

fn of_ingress(ingress: &Item<'_>, lookup: &dyn Lookup, taken: &BTreeMap<Socket, PortHolder>) -> Vec<Finding> {
    let backends = service_backends(ingress).filter_map(|backend| missing_backend(&backend, lookup));
    let ports = sockets(ingress).filter_map(|socket| port_in_use(socket, taken));
    let mut findings: Vec<_> = backends.chain(ports).chain(of_common_annotations(ingress, lookup)).collect();
    for key in [HTTPS_REDIRECT, ENABLE_UNDERSCORES_IN_HEADERS] {
        let why = match ingress.annotation(key) {
            Some("true") if key == HTTPS_REDIRECT && ingress.ingress_spec().tls().is_empty() => {
                "add spec.tls"
            }
            None | Some("true" | "false") => continue,
            Some(_) => "its value must be \"true\" or \"false\"",
        };
        findings.push((INVALID_ANNOTATION, format!("Annotation {key} has no effect: {why}")));
    }
    if acme::wants_certificate(ingress) {
        let tls = ingress.ingress_spec().tls();
        if tls.is_empty() {
            let text = "Annotation kubernetes.io/tls-acme has no effect: add spec.tls with the hosts and a secretName";
            findings.push((INVALID_ANNOTATION, text.to_owned()));
        }
        let secrets = tls.iter().filter_map(|entry| non_empty(entry.secret_name()));
        findings.extend(acme_is_off(ingress, secrets, lookup));
    }
    findings
}

fn invalid_sharing(item: &Item<'_>) -> Option<Finding> {
    let is_valid =
        |name: &str| ["", "*"].contains(&name) || isopod_api::names::is_dns1123_label(name).is_empty();
    let mut names = item.annotation(SHARE_HOSTS_WITH).unwrap_or_default().split(',').map(str::trim);
    let name = names.find(|name| !is_valid(name))?;
    let text = format!(
        "Annotation {SHARE_HOSTS_WITH} must be * or namespaces separated by commas; \"{name:.63}\" matches none"
    );
    Some((INVALID_ANNOTATION, text))
}

/// Checks the annotations that both Ingresses and Gateways can have.
fn of_common_annotations(item: &Item<'_>, lookup: &dyn Lookup) -> Vec<Finding> {
    let mut findings = Vec::from_iter(invalid_sharing(item));
    if item.annotation(ACME_RETRY).is_some() && !lookup.orders_certificates() {
        let text = format!(
            "Annotation {ACME_RETRY} has no effect, because ACME is off: start the servers with --acme-email"
        );
        findings.push(("FeatureDisabled", text));
    }
    findings
}

fn missing_backend(backend: &Backend, lookup: &dyn Lookup) -> Option<Finding> {
    let Backend { namespace, service: name, .. } = backend;
    let Some(service) = lookup.service(namespace, name) else {
        let text = format!(
            "Service {name} does not exist in namespace {namespace}: create it, or correct the backend's name"
        );
        return Some((BACKEND_NOT_FOUND, text));
    };
    if has_port(&service, backend) {
        return None;
    }
    let wanted = match &backend.port {
        PortName::Number(number) => number.to_string(),
        PortName::Name(name) => format!("named {name}"),
    };
    let text =
        format!("Service {name} has no TCP port {wanted}: correct the backend's port; {}", ports(&service));
    Some(("BackendPortNotFound", text))
}

fn ports(service: &Service) -> String {
    let ports = crate::endpoints::ports_of(service, Transport::Tcp).map(|port| match port.name() {
        "" => port.port().to_string(),
        name => format!("{} ({name})", port.port()),
    });
    let ports = ports.collect::<Vec<_>>().join(", ");
    let has_udp = crate::endpoints::ports_of(service, Transport::Udp).next().is_some();
    format!(
        "the Service has {}",
        non_empty(&ports).unwrap_or(if has_udp { "only UDP ports" } else { "none" })
    )
}

fn port_in_use(socket: Socket, taken: &BTreeMap<Socket, PortHolder>) -> Option<Finding> {
    let cause: &str = match taken.get(&socket)? {
        PortHolder::Process(node) => &format!(
            "another process on node {node} listens on the port and gets the requests; find the \
             process with `ss -lnptu` and stop it"
        ),
        PortHolder::Service => {
            "a Service of type LoadBalancer uses the port; find the Service with `kubectl get \
             services -A` and change its port or type; if it is another ingress controller, set \
             ingressClassName, or start the servers with --ingress=false"
        }
    };
    Some(("PortInUse", format!("Port {}/{} is not served: {cause}", socket.port.number, socket.transport)))
}

/// cert-manager can serve the annotation too, so nothing is reported once the Secrets exist.
fn acme_is_off<'a>(
    item: &Item<'_>,
    mut secrets: impl Iterator<Item = &'a str>,
    lookup: &dyn Lookup,
) -> Option<Finding> {
    let text = "isopod orders no certificate for the annotation kubernetes.io/tls-acme, because ACME is off: unless \
                cert-manager issues it, start the servers with --acme-email";
    (!lookup.orders_certificates() && secrets.any(|name| !lookup.has_certificate(item.namespace(), name)))
        .then(|| ("FeatureDisabled", text.to_owned()))
}

/// A controller may serve the legacy annotation without an IngressClass, so only the field counts. An address shows
/// that one serves the Ingress anyway.
fn unknown_class(ingress: &Item<'_>, classes: &[Item<'_>]) -> Option<Finding> {
    let name = ingress.ingress_spec().ingress_class_name().and_then(non_empty)?;
    let has_address = !ingress.data.view::<Ingress>().status().load_balancer().ingress().is_empty();
    if has_address || classes.iter().any(|class| class.name() == name) {
        return None;
    }
    let mut known: Vec<_> = classes.iter().map(Item::name).collect();
    known.sort_unstable();
    let next = match known.is_empty() {
        true => String::new(),
        false => format!(", or set spec.ingressClassName to one of: {}", known.join(", ")),
    };
    Some((
        "IngressClassNotFound",
        format!("IngressClass {name} does not exist: install its controller{next}"),
    ))
}

fn of_gateway(
    gateway: &Item<'_>,
    class: &Item<'_>,
    lookup: &dyn Lookup,
    taken: &BTreeMap<Socket, PortHolder>,
) -> Vec<Finding> {
    let listeners = gateway.gateway_spec().listeners();
    let mut findings = of_common_annotations(gateway, lookup);
    if class.annotation(SERVICE_TYPE).is_some_and(|kind| !["ClusterIP", "LoadBalancer"].contains(&kind)) {
        let text = format!(
            "Annotation {SERVICE_TYPE} of GatewayClass {} must be ClusterIP or LoadBalancer",
            class.name()
        );
        findings.push((INVALID_ANNOTATION, text));
    }
    // A dedicated Gateway's Service is in its namespace, and gets the events about its ports.
    if class.annotation(SERVICE_TYPE).is_none() {
        findings.extend(listeners.iter().filter_map(|listener| {
            let is_udp = listener.protocol() == "UDP";
            let transport = if is_udp { Transport::Udp } else { Transport::Tcp };
            port_in_use(Socket { port: port(listener.port())?.into(), transport }, taken)
        }));
    }
    if acme::wants_certificate(gateway) {
        let references = listeners.iter().flat_map(|listener| listener.tls().certificate_refs());
        let own =
            references.filter(|to| non_empty(to.namespace()).is_none_or(|name| name == gateway.namespace()));
        findings.extend(acme_is_off(gateway, own.filter_map(|to| non_empty(to.name())), lookup));
    }
    findings
}

/// Repeats the route's condition, which has been through the checks of ReferenceGrants and so reveals nothing.
fn of_route(route: &Item<'_>) -> Vec<Finding> {
    let parents = route.view::<Route>().status().parents().iter();
    let ours = parents.filter(|parent| parent.controller_name() == GATEWAY_CONTROLLER);
    ours.flat_map(|parent| parent.conditions())
        .filter(|condition| condition.reason() == BACKEND_NOT_FOUND)
        .filter_map(|condition| non_empty(condition.message()))
        .map(|cause| (BACKEND_NOT_FOUND, format!("{cause}: correct the route's backendRefs or the Service")))
        .chain(invalid_sharing(route))
        .collect()
}
