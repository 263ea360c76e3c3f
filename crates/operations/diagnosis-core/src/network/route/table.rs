//! The routing table of the built-in ingress, built from the objects that the user may read.

use super::gateway_api::namespace_of;
use isopod_api::view::gateway::{self, Gateway};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{Secret, Service};
use isopod_api::view::networking::{Ingress, IngressClass};
use isopod_api::{Value, json};
use isopod_ingress_core::{
    Access, BasicAuth, ClusterObjects, Head, Item, Kind, Outcome, PasswordProblem, SecretFormat, Warning,
};

use crate::network::cluster::Cluster;
use crate::{Resource, Subject, Unknown};

use isopod_ingress_core::{Lookup, Route, Table};

use super::gateway_api;
use crate::network::request::Request;

pub(super) struct Routing<'f> {
    pub(super) ingresses: Vec<&'f Ingress>,
    pub(super) classes: Result<Vec<&'f IngressClass>, Unknown>,
    pub(super) gateway_api: Vec<(Resource, Vec<&'f Value>)>,
}

impl<'f> Routing<'f> {
    pub(super) fn read(cluster: &Cluster<'f>, scope: Option<&str>) -> Result<Self, Unknown> {
        let facts = cluster.facts;
        let ingresses = facts.list(&Resource::INGRESSES, scope);
        let classes = facts.list(&Resource::INGRESS_CLASSES, None);
        let mut is_pending = matches!(classes, Err(Unknown::Pending));
        let mut gateway_api = Vec::new();
        for resource in gateway_api::ROUTES.into_iter().chain([
            gateway_api::GATEWAYS,
            gateway_api::CLASSES,
            gateway_api::GRANTS,
            gateway_api::LISTENER_SETS,
        ]) {
            let objects = facts.list::<AnyObject>(&resource, scope);
            is_pending |= matches!(objects, Err(Unknown::Pending));
            gateway_api.push((
                resource,
                objects.unwrap_or_default().into_iter().map(|object| object.json()).collect(),
            ));
        }
        if is_pending {
            return Err(Unknown::Pending);
        }
        Ok(Routing { ingresses: ingresses?, classes, gateway_api })
    }

    fn of(&self, resource: &Resource) -> &[&'f Value] {
        self.gateway_api
            .iter()
            .find(|(known, _)| known.kind == resource.kind)
            .map_or(&[], |(_, objects)| objects)
    }

    fn class_items(&self) -> Vec<Item<'f>> {
        self.classes.iter().flatten().map(|class| Item::of(class.json())).collect()
    }

    /// Whether the built-in ingress is known to serve it.
    pub(super) fn serves(&self, ingress: &Ingress) -> bool {
        isopod_ingress_core::is_used(&ClusterObjects {
            ingress_classes: self.class_items(),
            ingresses: vec![Item::of(ingress.json())],
            ..ClusterObjects::default()
        })
    }

    /// With `takes_all`, as if the built-in ingress served every class.
    pub(super) fn evaluate(&self, cluster: &Cluster<'_>, takes_all: bool) -> Outcome {
        let names: BTreeSet<&str> = self
            .ingresses
            .iter()
            .map(|ingress| super::class_missing::class_of(ingress).unwrap_or_default())
            .collect();
        let class = |name: &str| {
            json!({"spec": {"controller": isopod_ingress_core::INGRESS_CONTROLLER},
            "metadata": {"name": name, "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}}})
        };
        let assumed: Vec<Value> = names.into_iter().map(class).collect();
        let of = |resource| self.of(resource).iter().copied().map(Item::of).collect();
        let objects = ClusterObjects {
            ingress_classes: if takes_all || self.classes.is_err() {
                assumed.iter().map(Item::of).collect()
            } else {
                self.class_items()
            },
            ingresses: self.ingresses.iter().map(|ingress| Item::of(ingress.json())).collect(),
            gateway_classes: of(&gateway_api::CLASSES),
            gateways: of(&gateway_api::GATEWAYS),
            http_routes: of(&gateway_api::HTTP_ROUTES),
            listener_sets: of(&gateway_api::LISTENER_SETS),
            grants: of(&gateway_api::GRANTS),
            ..ClusterObjects::default()
        };
        let mut outcome = isopod_ingress_core::evaluate(&objects, cluster, cluster.facts.now());
        outcome.warnings.extend(invalid_annotations(cluster, &objects, Kind::Ingress));
        outcome
    }

    /// The object that a route of the table comes from.
    pub(super) fn owner(&self, route: &Route) -> Option<(Subject, &'f Value)> {
        let (namespace, name) = route.source()?;
        let is_it =
            |object: &&Value| object.metadata().namespace() == namespace && object.metadata().name() == name;
        if route.comes_from_ingress() {
            return Some((
                Resource::INGRESSES.subject(namespace, name),
                self.ingresses.iter().map(|ingress| ingress.json()).find(is_it)?,
            ));
        }
        Some((
            gateway_api::HTTP_ROUTES.subject(namespace, name),
            self.of(&gateway_api::HTTP_ROUTES).iter().copied().find(is_it)?,
        ))
    }

    /// The Gateway that names one of these Secrets.
    pub(super) fn gateway_with(&self, secrets: &[(String, String)]) -> Option<&'f Value> {
        let is_among = |found: (&str, &str)| {
            secrets.iter().any(|(namespace, name)| (namespace.as_str(), name.as_str()) == found)
        };
        self.of(&gateway_api::GATEWAYS)
            .iter()
            .copied()
            .find(|object| gateway_api::certificates(object).any(|(secret, _)| is_among(secret)))
    }

    /// The IP addresses of the Gateways that a route names.
    pub(super) fn gateway_addresses(&self, route: &Value) -> Vec<&'f str> {
        let is_parent = |gateway: &&Value| {
            route.view::<gateway::Route>().spec().parent_refs().iter().any(|parent| {
                parent.name() == gateway.metadata().name()
                    && namespace_of(parent.as_object_reference(), route.metadata().namespace())
                        == gateway.metadata().namespace()
            })
        };
        let parents = self.of(&gateway_api::GATEWAYS).iter().copied().filter(is_parent);
        let addresses = parents.flat_map(|gateway| gateway.view::<Gateway>().status().addresses());
        addresses.map(|address| address.value()).filter(|ip| ip.parse::<std::net::IpAddr>().is_ok()).collect()
    }

    /// The oldest Ingress or route that has a host, outside a namespace.
    pub(super) fn oldest_with(&self, host: &str, outside: &str) -> Option<Subject> {
        let ingresses =
            self.ingresses_of(host).into_iter().filter(|found| self.serves(found) && !is_canary(found));
        let kind = Resource::INGRESSES;
        let all = ingresses.map(|found| (&kind, found.json())).chain(self.routes_of(host));
        let (resource, object) = all
            .filter(|(_, object)| object.metadata().namespace() != outside)
            .min_by_key(|&(_, object)| object.metadata().creation_timestamp().text())?;
        Some(resource.subject(object.metadata().namespace(), object.metadata().name()))
    }

    pub(super) fn ingresses_of(&self, host: &str) -> Vec<&'f Ingress> {
        self.ingresses
            .iter()
            .copied()
            .filter(|ingress| ingress.spec().rules().iter().any(|rule| covers(rule.host(), host)))
            .collect()
    }

    pub(super) fn routes_of(&self, host: &str) -> Vec<(&Resource, &'f Value)> {
        let all = self
            .gateway_api
            .iter()
            .flat_map(|(resource, objects)| objects.iter().map(move |object| (resource, *object)));
        all.filter(|(_, object)| {
            object.view::<gateway::Route>().spec().hostnames().iter().any(|name| covers(name, host))
        })
        .collect()
    }

    pub(super) fn hosts(&self) -> BTreeSet<&'f str> {
        let of_routes = self
            .of(&gateway_api::HTTP_ROUTES)
            .iter()
            .flat_map(|route| route.view::<gateway::Route>().spec().hostnames());
        self.ingresses
            .iter()
            .flat_map(|ingress| ingress.spec().rules().iter())
            .map(|rule| rule.host())
            .chain(of_routes)
            .filter(|host| !host.is_empty())
            .collect()
    }
}

pub(super) fn is_canary(ingress: &Ingress) -> bool {
    ingress.metadata().annotations().get("nginx.ingress.kubernetes.io/canary") == Some("true")
}

/// The warnings about isopod's own annotations. The other obstacles have steps of their own.
pub(super) fn invalid_annotations(
    cluster: &Cluster<'_>,
    objects: &ClusterObjects<'_>,
    wanted: Kind,
) -> Vec<Warning> {
    let all = isopod_ingress_core::obstacles(objects, cluster, &BTreeMap::new()).into_iter();
    all.filter(|(kind, warning)| *kind == wanted && warning.reason == "InvalidAnnotation")
        .map(|(_, warning)| warning)
        .collect()
}

/// Whether an object names a host. This chooses what to explain; the table decides where a request goes.
pub(super) fn covers(pattern: &str, host: &str) -> bool {
    pattern == host
        || pattern
            .strip_prefix("*.")
            .is_some_and(|domain| host.split_once('.').is_some_and(|(_, rest)| rest == domain))
}

/// Certificates are checked for the one route of a chain, so the table reads none.
impl Lookup for Cluster<'_> {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        let services = self.facts.list::<Service>(&Resource::SERVICES, Some(namespace)).ok()?;
        services
            .into_iter()
            .find(|service| service.metadata().name() == name)
            .map(|service| Arc::new(service.clone()))
    }

    fn has_certificate(&self, _: &str, _: &str) -> bool {
        true
    }

    fn password_problem(&self, auth: &BasicAuth) -> Option<PasswordProblem> {
        let Some(secret) =
            self.facts.get::<Secret>(&Resource::SECRETS, &auth.secret.0, &auth.secret.1).ok()?
        else {
            return Some(PasswordProblem::Missing);
        };
        let has_users = match auth.format {
            SecretFormat::Map => !secret.data().is_empty(),
            SecretFormat::File => secret.data().entry("auth").decode().contains(&b':'),
        };
        (!has_users).then_some(PasswordProblem::NoUsers)
    }

    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        Cluster::namespace_labels(self, name).unwrap_or_default()
    }
}

pub(super) fn head<'a>(request: &'a Request<'_>, headers: &'a http::HeaderMap) -> Head<'a> {
    Head {
        host: &request.host,
        path: request.url.path(),
        query: request.url.query(),
        method: &http::Method::GET,
        headers,
    }
}

/// The restrictions that a GET of the URL has to pass, which other Ingresses of the host may add to.
pub(super) fn restrictions<'t>(table: &'t Table, request: &Request<'_>) -> Vec<&'t Arc<Access>> {
    let headers = http::HeaderMap::new();
    let plain = table.plain.iter().filter(|_| !request.is_secure);
    let secure = table.secure.iter().filter(|_| request.is_secure).map(|(port, tls)| (port, &tls.routes));
    let ports = plain.chain(secure).filter(|(port, _)| port.number == request.port);
    ports.flat_map(|(_, routes)| routes.find(&head(request, &headers)).restrictions).collect()
}

/// The route that takes a GET of the URL, and the Secrets of the host's certificates.
pub(super) fn find<'t>(
    table: &'t Table,
    request: &Request<'_>,
) -> (Option<&'t Route>, Vec<(String, String)>) {
    let headers = http::HeaderMap::new();
    let head = head(request, &headers);
    if !request.is_secure {
        let mut ports = table.plain.iter().filter(|(port, _)| port.number == request.port);
        return (ports.find_map(|(_, routes)| routes.find(&head).route), Vec::new());
    }
    let mut ports = table.secure.iter().filter(|(port, _)| port.number == request.port);
    let found = ports.find_map(|(_, tls)| {
        Some((Some(tls.routes.find(&head).route?), tls.certificates(&request.host).cloned().collect()))
    });
    found.unwrap_or_default()
}
