//! Gateways: their listeners, addresses and status.

use super::class::service_type;
use super::conditions::{Condition, changed, merged};
use super::dedicated::DedicatedGateway;
use super::listeners::Listener;
use super::references::{Referrer, resolved, unresolved};
use crate::acme::{self, Application, Requests};
use crate::claims::Claim;
use crate::item::{Item, Kind, non_empty};
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::ports::{Owner, Socket};
use crate::table::Builder;
use crate::tls::Secret;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{self, Address, GatewaySpec, GatewayStatus, ListenerStatus};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of addresses in a Gateway's status.
const ADDRESSES_MAX: usize = 16;
/// A condition type that is present only while it is true.
const INSECURE: &str = "InsecureFrontendValidationMode";

pub(super) struct Gateway<'a> {
    pub(super) item: Item<'a>,
    pub(super) dedicated: Option<DedicatedGateway>,
    /// Why the whole Gateway is not served.
    pub(super) refused: Option<Condition>,
    /// Its own listeners, then those of its ListenerSets.
    pub(super) listeners: Vec<Listener<'a>>,
    /// The ListenerSets that it allows, oldest first.
    pub(super) sets: Vec<Item<'a>>,
    /// The certificate that it presents to backends.
    pub(super) client_certificate: Result<Option<Secret>, Condition>,
    requested: Vec<IpAddr>,
    addresses: BTreeMap<Socket, Vec<String>>,
}

/// The addresses in `spec.addresses` that have a value.
fn requested_addresses(spec: &GatewaySpec) -> Result<Vec<IpAddr>, Condition> {
    let unsupported =
        || Condition::no("Accepted", "UnsupportedAddress", "only IP addresses can be requested");
    let mut requested = Vec::new();
    for address in spec.addresses() {
        if non_empty(address.type_()).is_some_and(|kind| kind != "IPAddress") {
            return Err(unsupported());
        }
        requested.extend(
            non_empty(address.value()).map(str::parse::<IpAddr>).transpose().map_err(|_| unsupported())?,
        );
    }
    Ok(requested)
}

impl<'a> Gateway<'a> {
    pub(super) fn new(
        item: Item<'a>,
        class: &Item<'_>,
        world: &'a ClusterObjects<'a>,
        lookup: &'a dyn Lookup,
    ) -> Self {
        let spec = item.gateway_spec();
        let referrer = Referrer::new(Kind::Gateway, &item, world, lookup);
        let (service_type, requested) = (service_type(class), requested_addresses(spec));
        let parameters = spec.infrastructure().parameters_ref().if_set().map(|_| {
            Condition::no("Accepted", "InvalidParameters", "infrastructure.parametersRef is not supported")
        });
        let refused = parameters.or_else(|| service_type.clone().and(requested.clone()).err());
        let requested = requested.unwrap_or_default();
        let dedicated = |service_type| DedicatedGateway::new(&item, service_type, requested.first().copied());
        let client_certificate = spec.tls().backend().client_certificate_ref().if_set();
        let mut gateway = Self {
            item,
            dedicated: service_type.ok().flatten().map(dedicated),
            refused,
            listeners: Vec::new(),
            sets: Vec::new(),
            client_certificate: client_certificate
                .map(|reference| referrer.certificate(reference, "InvalidClientCertificateRef"))
                .transpose(),
            requested,
            addresses: BTreeMap::new(),
        };
        gateway.add_listeners(None, world, lookup);
        gateway
    }

    /// Adds the listeners of one of its ListenerSets, or its own.
    pub(super) fn add_listeners(
        &mut self,
        set: Option<usize>,
        world: &'a ClusterObjects<'a>,
        lookup: &'a dyn Lookup,
    ) {
        let (kind, parent) = set.map_or((Kind::Gateway, self.item), |at| (Kind::ListenerSet, self.sets[at]));
        let gateway = (Referrer::new(Kind::Gateway, &self.item, world, lookup), self.item.gateway_spec());
        let owner = self.dedicated.as_ref().map_or(Owner::Shared, |dedicated| dedicated.owner);
        let claim = Arc::new(Claim::of_listeners(&parent, set.map(|_| self.item.namespace())));
        // A ListenerSet has its listeners, and their statuses, where a Gateway has them.
        for spec in parent.gateway_spec().listeners() {
            let mut listener = Listener::new(
                spec,
                owner,
                Referrer::new(kind, &parent, world, lookup),
                gateway,
                claim.clone(),
            );
            listener.set = set;
            listener.served &= self.refused.is_none();
            self.listeners.push(listener);
        }
    }

    /// The listeners of one of its ListenerSets, or its own.
    pub(super) fn listeners_of(&self, set: Option<usize>) -> impl Iterator<Item = &Listener<'a>> {
        self.listeners.iter().filter(move |listener| listener.set == set)
    }

    /// Adds the certificates that it and its ListenerSets ask for by ACME, once the table has all ports.
    pub(super) fn request_certificates(&self, table: &Builder, requests: &mut Requests) {
        for listener in
            self.listeners.iter().filter(|listener| self.refused.is_none() && listener.terminates_tls())
        {
            let (kind, item) =
                listener.set.map_or((Kind::Gateway, self.item), |at| (Kind::ListenerSet, self.sets[at]));
            if acme::wants_certificate(&item) {
                let Listener { claim, host, socket, own_secret, .. } = listener;
                requests.add(
                    &Application { kind, item, claim, owner: socket.port.owner, host, secret: *own_secret },
                    table,
                );
            }
        }
    }

    /// Looks up the addresses of the listeners that are served.
    pub(super) fn find_addresses(&mut self, world: &ClusterObjects<'_>, lookup: &dyn Lookup) {
        for socket in self.listeners.iter().filter(|listener| listener.served).map(|listener| listener.socket)
        {
            let addresses = match &mut self.dedicated {
                Some(dedicated) => {
                    dedicated.sockets.insert(socket);
                    dedicated.addresses(socket, lookup)
                }
                None => world.addresses.get(&socket).cloned().unwrap_or_default(),
            };
            self.addresses.insert(socket, addresses);
        }
    }

    /// A requested address that it does not have. Its routes are not served on other addresses instead.
    pub(super) fn missing_address(&self) -> Option<IpAddr> {
        let has = |ip: &IpAddr| {
            self.addresses.values().flatten().any(|known| isopod_api::ip::parse(known) == Some(*ip))
        };
        self.requested.iter().find(|ip| !has(ip)).copied()
    }

    /// Why a listener that is served has no address.
    pub(super) fn pending(&self, listener: &Listener<'_>) -> Option<String> {
        self.addresses.get(&listener.socket).filter(|addresses| addresses.is_empty())?;
        let service = match &self.dedicated {
            Some(dedicated) => format!("{}/{}", dedicated.namespace, dedicated.service),
            None => format!("kube-system/{}", listener.socket.service_name()),
        };
        Some(format!(
            "port {} has no address: the events of Service {service} explain why",
            listener.socket.port.number
        ))
    }

    /// `status.listeners` of one of its ListenerSets, or its own.
    pub(super) fn listener_statuses(&self, set: Option<usize>, now: Timestamp) -> Vec<ListenerStatus> {
        let parent = set.map_or(&self.item, |at| &self.sets[at]);
        let known = parent.view::<gateway::Gateway>().status().listeners();
        let status = |listener: &Listener<'_>| {
            listener.status(known, self.pending(listener).as_deref(), parent.generation(), now)
        };
        self.listeners_of(set).map(status).collect()
    }

    fn conditions(&self) -> Vec<Condition> {
        let own = || self.listeners_of(None);
        let (any_served, all_served) = (own().any(|one| one.served), own().all(|one| one.served));
        let accepted = match &self.refused {
            Some(refused) => refused.clone(),
            None if all_served => Condition::yes("Accepted", "Accepted", "the Gateway is served"),
            None if any_served => {
                Condition::yes("Accepted", "ListenersNotValid", "some listeners cannot be served")
            }
            None => Condition::no("Accepted", "ListenersNotValid", "no listener can be served"),
        };
        let programmed = match (self.missing_address(), own().find_map(|listener| self.pending(listener))) {
            _ if !any_served => Condition::no("Programmed", "Invalid", "no listener can be served"),
            (Some(ip), _) => Condition::no(
                "Programmed",
                "AddressNotUsable",
                &format!("the Gateway's Service does not have {ip}"),
            ),
            (None, Some(why)) => Condition::no("Programmed", "AddressNotAssigned", &why),
            (None, None) => Condition::yes("Programmed", "Programmed", "the Gateway is served"),
        };
        let references = match &self.client_certificate {
            Err(condition) => condition.clone(),
            Ok(_) if own().all(|listener| listener.resolved.holds) => resolved(),
            Ok(_) => unresolved("ListenersNotResolved", "a listener has a reference that is not resolved"),
        };
        let is_insecure = |one: &Listener<'_>| one.client_validation.as_ref().is_some_and(|it| !it.required);
        let insecure = self.listeners.iter().any(is_insecure).then(|| {
            Condition::yes(
                INSECURE,
                "ConfigurationChanged",
                "clients without a valid certificate are admitted",
            )
        });
        [accepted, programmed, references].into_iter().chain(insecure).collect()
    }

    pub(super) fn status(&self, now: Timestamp) -> Option<Status> {
        let mut status = self.item.view::<gateway::Gateway>().status().clone();
        let generation = self.item.generation();
        let conditions = merged(status.conditions(), &self.conditions(), &[INSECURE], generation, now);
        let addresses: BTreeSet<&String> = self.addresses.values().flatten().collect();
        let kind =
            |address: &str| if isopod_api::ip::parse(address).is_some() { "IPAddress" } else { "Hostname" };
        let addresses = addresses.into_iter().take(ADDRESSES_MAX);
        let address =
            |at: &String| Address::default().with(Address::TYPE, kind(at)).with(Address::VALUE, at.as_str());
        status
            .set(GatewayStatus::CONDITIONS, conditions)
            .set(GatewayStatus::ADDRESSES, Vec::from_iter(addresses.map(address)))
            .set(GatewayStatus::LISTENERS, self.listener_statuses(None, now));
        // CRDs without ListenerSets would drop the field, which would then look like a change at every sync.
        if !self.sets.is_empty() || status.attached_listener_sets().is_some() {
            let is_attached = |at: &usize| self.listeners_of(Some(*at)).any(|listener| listener.served);
            status.set(
                GatewayStatus::ATTACHED_LISTENER_SETS,
                i64::try_from((0..self.sets.len()).filter(is_attached).count()).ok(),
            );
        }
        changed(Kind::Gateway, &self.item, status.into_json())
    }
}
