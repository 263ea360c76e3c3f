//! The Gateway API: GatewayClasses, Gateways, their listeners, and the routes that attach to them.

mod conditions;
mod filters;
mod grants;
mod listeners;
mod matches;
mod routes;

use crate::classes::{is_our_gateway, is_our_gateway_class};
use crate::item::{Item, Kind, list};
use crate::table::Builder;
use crate::{ClusterObjects, Lookup, Status, matching};
use conditions::{Condition, merged};
use jiff::Timestamp;
use listeners::Listener;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";

/// Maximum number of addresses in a Gateway's status.
const ADDRESSES_MAX: usize = 16;

pub(crate) fn evaluate(
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
    table: &mut Builder,
    now: Timestamp,
) -> Vec<Status> {
    let classes = world.gateway_classes.iter().filter(|class| is_our_gateway_class(class));
    let mut statuses: Vec<_> = classes.filter_map(|class| class_status(class, now)).collect();
    let ours = world.gateways.iter().filter(|gateway| is_our_gateway(gateway, &world.gateway_classes));
    let mut gateways: Vec<_> = ours.map(|gateway| Gateway::new(*gateway, world, lookup)).collect();
    for gateway in &gateways {
        let age = gateway.item.age();
        gateway.listeners.iter().for_each(|listener| listener.open(&age, table));
    }
    for gateway in &gateways {
        gateway.listeners.iter().for_each(|listener| listener.guard(gateway.item.age(), table));
    }
    for (kind, all) in [(Kind::HttpRoute, &world.http_routes), (Kind::GrpcRoute, &world.grpc_routes)] {
        for route in all {
            let mut attaching = routes::RouteAttacher { world, lookup, gateways: &mut gateways, table, now };
            statuses.extend(attaching.attach(kind, route));
        }
    }
    matching::tidy();
    statuses.extend(gateways.iter().filter_map(|gateway| gateway.status(world, now)));
    statuses
}

/// A status if it differs from what the object has.
fn changed(kind: Kind, item: &Item<'_>, status: Value) -> Option<Status> {
    let (namespace, name) = (item.namespace().to_owned(), item.name().to_owned());
    (item.data["status"] != status).then_some(Status { kind, namespace, name, status })
}

fn class_status(class: &Item<'_>, now: Timestamp) -> Option<Status> {
    let accepted = if class.spec()["parametersRef"].is_object() {
        Condition::no("Accepted", "InvalidParameters", "parametersRef is not supported")
    } else {
        Condition::yes("Accepted", "Accepted", "served by isopod")
    };
    let mut status = class.data["status"].clone();
    status["conditions"] = merged(&status["conditions"], &[accepted], &[], class.generation(), now);
    changed(Kind::GatewayClass, class, status)
}

struct Gateway<'a> {
    item: Item<'a>,
    /// Why the whole Gateway is not served.
    refused: Option<Condition>,
    listeners: Vec<Listener<'a>>,
}

impl<'a> Gateway<'a> {
    fn new(item: Item<'a>, world: &ClusterObjects<'_>, lookup: &dyn Lookup) -> Self {
        let refused = refusal(&item, world);
        let mut listeners: Vec<_> = list(item.spec(), "listeners")
            .iter()
            .map(|spec| Listener::new(&item, spec, world, lookup))
            .collect();
        listeners::find_conflicts(&mut listeners);
        if refused.is_some() {
            listeners.iter_mut().for_each(|listener| listener.served = false);
        }
        Self { item, refused, listeners }
    }

    fn status(&self, world: &ClusterObjects<'_>, now: Timestamp) -> Option<Status> {
        let valid = self.listeners.iter().filter(|listener| listener.served).count();
        let ports: BTreeSet<u16> =
            self.listeners.iter().filter(|listener| listener.served).map(|listener| listener.port).collect();
        let at = |port: &u16| world.addresses.get(&crate::Socket::tcp(*port)).map_or(&[][..], Vec::as_slice);
        let addresses: BTreeSet<&String> = ports.iter().flat_map(at).collect();
        let without = ports.iter().find(|port| at(port).is_empty());
        let accepted = match &self.refused {
            Some(refused) => refused.clone(),
            None if valid == self.listeners.len() => {
                Condition::yes("Accepted", "Accepted", "the Gateway is served")
            }
            None if valid == 0 => Condition::no("Accepted", "ListenersNotValid", "no listener can be served"),
            None => Condition::yes("Accepted", "ListenersNotValid", "some listeners cannot be served"),
        };
        let programmed = match without {
            _ if valid == 0 => Condition::no("Programmed", "Invalid", "no listener can be served"),
            Some(port) => Condition::no("Programmed", "AddressNotAssigned", &no_address(*port)),
            None => Condition::yes("Programmed", "Programmed", "the Gateway is served"),
        };
        let mut status = self.item.data["status"].clone();
        let generation = self.item.generation();
        status["conditions"] = merged(&status["conditions"], &[accepted, programmed], &[], generation, now);
        let addresses = addresses.iter().take(ADDRESSES_MAX);
        let kind = |address: &str| if address.parse::<IpAddr>().is_ok() { "IPAddress" } else { "Hostname" };
        status["addresses"] = addresses.map(|at| json!({"type": kind(at), "value": at})).collect();
        let known = list(&status, "listeners").to_vec();
        let listeners = self.listeners.iter().map(|listener| {
            let before = known.iter().find(|known| known["name"] == listener.name);
            listener.status(before, !at(&listener.port).is_empty(), generation, now)
        });
        status["listeners"] = listeners.collect();
        changed(Kind::Gateway, &self.item, status)
    }
}

fn no_address(port: u16) -> String {
    format!("port {port} has no address: the events of Service kube-system/ingress-{port} explain why")
}

/// The condition that rejects a Gateway because it requests an unsupported feature.
fn refusal(gateway: &Item<'_>, world: &ClusterObjects<'_>) -> Option<Condition> {
    let spec = gateway.spec();
    let refuse = |reason, text| Some(Condition::no("Accepted", reason, text));
    if spec.pointer("/infrastructure/parametersRef").is_some() {
        return refuse("InvalidParameters", "infrastructure.parametersRef is not supported");
    }
    // Serving it without client certificate validation would admit everyone.
    if spec.pointer("/tls/frontend").is_some() {
        return refuse("Invalid", "tls.frontend, client certificate validation, is not supported");
    }
    let known: Vec<&String> = world.addresses.values().flatten().collect();
    let asked = list(spec, "addresses").iter().filter_map(|address| {
        let value = address["value"].as_str().filter(|value| !value.is_empty());
        let kind = address["type"].as_str().unwrap_or("IPAddress");
        (kind != "IPAddress" || value.is_some_and(|value| !known.iter().any(|ip| *ip == value))).then_some(())
    });
    if !known.is_empty() && asked.count() > 0 {
        return refuse("UnsupportedAddress", "only the nodes' addresses can be requested");
    }
    None
}
