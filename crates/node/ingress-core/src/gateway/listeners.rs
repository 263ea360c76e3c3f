//! The listeners of Gateways and ListenerSets: what they accept, and the reasons for which they are rejected.

use super::conditions::{Condition, merged};
use super::references::{GROUP, Referrer, is_core, resolved, selects, unresolved};
use crate::access::Access;
use crate::claims::{Claim, Standing};
use crate::guard::{Coverage, Guard, Rank};
use crate::hosts::Pattern;
use crate::item::{Kind, non_empty, port};
use crate::objects::Lookup;
use crate::ports::{Owner, Port, Socket, Transport};
use crate::routes::Routes;
use crate::table::Builder;
use crate::tls::{Certificate, ClientValidation, Secret, TlsMode};
use isopod_api::json;
use isopod_api::view::List;
use isopod_api::view::View as _;
use isopod_api::view::gateway::{
    self, FrontendTLSValidation, GatewaySpec, ListenerStatus, ListenerTLS, Namespaces, RouteGroupKind,
};
use jiff::Timestamp;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Https,
    Tls(TlsMode),
    Tcp,
    Udp,
}

impl Protocol {
    fn parse(listener: &gateway::Listener) -> Result<Self, &'static str> {
        let is_passthrough = listener.tls().mode() == "Passthrough";
        match listener.protocol() {
            _ if has_legacy_validation(listener) => {
                Err("frontendValidation is not supported; use the Gateway's tls.frontend")
            }
            "HTTP" => Ok(Self::Http),
            "HTTPS" if is_passthrough => Err("TLS passthrough needs the protocol TLS"),
            "HTTPS" => Ok(Self::Https),
            "TLS" if is_passthrough => Ok(Self::Tls(TlsMode::Passthrough)),
            "TLS" => Ok(Self::Tls(TlsMode::Terminate)),
            "TCP" => Ok(Self::Tcp),
            "UDP" => Ok(Self::Udp),
            _ => Err("the supported protocols are HTTP, HTTPS, TLS, TCP and UDP"),
        }
    }

    fn route_kinds(self) -> &'static [Kind] {
        match self {
            Self::Http | Self::Https => &[Kind::HttpRoute, Kind::GrpcRoute],
            Self::Tls(_) => &[Kind::TlsRoute],
            Self::Tcp => &[Kind::TcpRoute],
            Self::Udp => &[Kind::UdpRoute],
        }
    }
}

/// Whether a listener has the field for client certificates of earlier experimental releases.
fn has_legacy_validation(listener: &gateway::Listener) -> bool {
    listener.tls().frontend_validation().is_set()
}

/// The field `validation` of a Gateway's `tls.frontend` that applies to a port.
fn frontend_validation(gateway: &GatewaySpec, number: u16) -> Option<&FrontendTLSValidation> {
    let frontend = gateway.tls().frontend();
    let own = frontend.per_port().iter().find(|entry| port(entry.port()) == Some(number));
    own.map_or(frontend.default(), |entry| entry.tls()).validation().if_set()
}

pub(super) struct Listener<'a> {
    pub(super) name: &'a str,
    pub(super) socket: Socket,
    /// `None` if it is not supported.
    pub(super) protocol: Option<Protocol>,
    pub(super) host: Pattern,
    /// The index of its ListenerSet among the Gateway's; `None` for the Gateway's own listeners.
    pub(super) set: Option<usize>,
    /// The route kinds that it accepts.
    kinds: Vec<Kind>,
    route_namespaces: &'a Namespaces,
    /// The namespace of its Gateway or ListenerSet.
    pub(super) namespace: &'a str,
    /// The claim of that object.
    pub(super) claim: Arc<Claim>,
    certificates: Vec<Secret>,
    /// Its first certificate's Secret, which need not exist, if that is in its own namespace.
    pub(super) own_secret: Option<&'a str>,
    /// Whether it asks for client certificates, even if it cannot validate them.
    checks_clients: bool,
    pub(super) client_validation: Option<ClientValidation>,
    accepted: Condition,
    pub(super) resolved: Condition,
    pub(super) conflict: Option<&'static str>,
    pub(super) served: bool,
    pub(super) attached_routes: usize,
}

impl<'a> Listener<'a> {
    /// `parent` is the Gateway or ListenerSet that has `spec`; `gateway` is the Gateway, with its spec.
    pub(super) fn new(
        spec: &'a gateway::Listener,
        owner: Owner,
        parent: Referrer<'a>,
        gateway: (Referrer<'_>, &GatewaySpec),
        claim: Arc<Claim>,
    ) -> Self {
        let parsed = Protocol::parse(spec);
        let protocol = parsed.ok();
        let transport = if protocol == Some(Protocol::Udp) { Transport::Udp } else { Transport::Tcp };
        let mut listener = Self {
            name: spec.name(),
            socket: Socket { port: Port { owner, number: port(spec.port()).unwrap_or_default() }, transport },
            protocol,
            host: Pattern::parse(non_empty(spec.hostname())),
            set: None,
            kinds: Vec::new(),
            route_namespaces: spec.allowed_routes().namespaces(),
            namespace: parent.namespace,
            claim,
            certificates: Vec::new(),
            own_secret: spec
                .tls()
                .certificate_refs()
                .first()
                .filter(|to| {
                    is_core(to, "Secret")
                        && non_empty(to.namespace()).is_none_or(|own| own == parent.namespace)
                })
                .and_then(|to| non_empty(to.name())),
            checks_clients: has_legacy_validation(spec),
            client_validation: None,
            accepted: Condition::yes("Accepted", "Accepted", "the listener is valid"),
            resolved: resolved(),
            conflict: None,
            served: true,
            attached_routes: 0,
        };
        match parsed {
            Ok(protocol) => {
                if listener.terminates_tls() {
                    listener.resolve_certificates(spec.tls(), parent);
                }
                let validation = frontend_validation(gateway.1, listener.socket.port.number);
                if let Some(validation) = validation.filter(|_| protocol == Protocol::Https) {
                    listener.resolve_validation(validation, gateway.0);
                }
                listener.choose_kinds(protocol, spec.allowed_routes().kinds());
            }
            Err(why) => listener.reject("UnsupportedProtocol", why),
        }
        listener
    }

    pub(super) fn terminates_tls(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Https | Protocol::Tls(TlsMode::Terminate)))
    }

    pub(super) fn reject(&mut self, reason: &'static str, text: &str) {
        (self.accepted, self.served) = (Condition::no("Accepted", reason, text), false);
    }

    /// Keeps the first reference that is not resolved.
    fn report(&mut self, unresolved: Option<Condition>) {
        if let Some(condition) = unresolved.filter(|_| self.resolved.holds) {
            self.resolved = condition;
        }
    }

    fn resolve_certificates(&mut self, tls: &ListenerTLS, parent: Referrer<'_>) {
        const INVALID: &str = "InvalidCertificateRef";
        let found = match tls.certificate_refs().as_slice() {
            [] => Err(unresolved(INVALID, "certificateRefs is empty")),
            references => references.iter().map(|reference| parent.certificate(reference, INVALID)).collect(),
        };
        match found {
            Ok(secrets) => self.certificates = secrets,
            Err(condition) => (self.resolved, self.served) = (condition, false),
        }
    }

    fn resolve_validation(&mut self, validation: &FrontendTLSValidation, gateway: Referrer<'_>) {
        let cas = gateway.cas(validation.ca_certificate_refs(), "InvalidCACertificateKind");
        self.checks_clients = true;
        self.report(cas.unresolved);
        let required = validation.mode() != "AllowInsecureFallback";
        match cas.bundle {
            Some(ca) => self.client_validation = Some(ClientValidation { ca, required }),
            None => {
                self.reject("NoValidCACertificate", "there is no CA to validate client certificates with")
            }
        }
    }

    fn choose_kinds(&mut self, protocol: Protocol, allowed_kinds: &List<RouteGroupKind>) {
        let names = |entry: &RouteGroupKind, kind: Kind| {
            non_empty(entry.group()).is_none_or(|group| group == GROUP) && entry.kind() == kind.name()
        };
        let possible = protocol.route_kinds().iter().copied();
        self.kinds = possible
            .filter(|kind| allowed_kinds.is_empty() || allowed_kinds.iter().any(|one| names(one, *kind)))
            .collect();
        self.served &= !self.kinds.is_empty();
        let is_invalid = allowed_kinds.iter().any(|one| !self.kinds.iter().any(|kind| names(one, *kind)));
        self.report(
            is_invalid.then(|| unresolved("InvalidRouteKinds", "a route kind does not fit the protocol")),
        );
    }

    /// Whether routes of that kind and namespace may attach.
    pub(super) fn allows(&self, kind: Kind, namespace: &str, lookup: &dyn Lookup) -> bool {
        self.kinds.contains(&kind)
            && selects(self.route_namespaces, "Same", self.namespace, namespace, lookup)
    }

    /// Whether hostnames choose among its routes.
    pub(super) fn uses_hosts(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Http | Protocol::Https | Protocol::Tls(_)))
    }

    pub(super) fn has_hostname(&self) -> bool {
        self.uses_hosts() && self.host != Pattern::Any
    }

    /// Whether its hostname belongs to another namespace, which does not share it.
    pub(super) fn is_refused(&self, table: &Builder) -> bool {
        self.has_hostname()
            && table.claims.standing(self.socket.port, &self.host, &self.claim) == Standing::Refused
    }

    /// Like [`routes`](Self::routes), and tells them who owns a host.
    pub(super) fn routes_of<'t>(&self, host: &Pattern, table: &'t mut Builder) -> &'t mut Routes {
        let owner = table.claims.owner(self.socket.port, host);
        let routes = self.routes(table);
        routes.set_owner(host, owner);
        routes
    }

    /// Where the routes of an HTTP or HTTPS listener go. On a shared port, requests fall through to other listeners.
    fn routes<'t>(&self, table: &'t mut Builder) -> &'t mut Routes {
        let port = self.socket.port;
        let is_secure = self.protocol == Some(Protocol::Https);
        let routes = if is_secure { &mut table.secure(port).routes } else { table.plain(port) };
        if port.owner == Owner::Shared { routes } else { routes.isolate(&self.host) }
    }

    /// Opens the port, even if no route is attached.
    pub(super) fn open(&self, table: &mut Builder) {
        let (port, age) = (self.socket.port, &self.claim.age);
        let certificate =
            |secret: &Secret| Certificate { age: age.clone(), of_ingress: false, secret: secret.clone() };
        let certificates = self.certificates.iter().map(certificate);
        match self.protocol {
            Some(Protocol::Http) => {
                self.routes_of(&self.host, table);
            }
            Some(Protocol::Https) => {
                self.routes_of(&self.host, table);
                table.secure(port).client_validation.clone_from(&self.client_validation);
                certificates.for_each(|certificate| table.certificate(port, &self.host, certificate));
            }
            Some(Protocol::Tls(_)) => {
                let tls = table.tls(port);
                certificates.for_each(|certificate| tls.add_stream_certificate(&self.host, certificate));
            }
            Some(Protocol::Tcp) => drop(table.table.tcp.insert(port, Arc::default())),
            Some(Protocol::Udp) => drop(table.table.udp.insert(port, Arc::default())),
            None => {}
        }
    }

    /// If it asks for client certificates and is not served, keeps less specific listeners from serving its hostname.
    pub(super) fn guard(&self, table: &mut Builder) {
        let is_restricted = self.checks_clients && !self.served && self.host != Pattern::Any;
        if !is_restricted || self.is_refused(table) {
            return;
        }
        let (port, owner) = (self.socket.port, self.claim.age.clone());
        let host_owner = table.claims.owner(port, &self.host);
        let Some(secure) = table.table.secure.get_mut(&port) else { return };
        let routes =
            if port.owner == Owner::Shared { &mut secure.routes } else { secure.routes.isolate(&self.host) };
        let (coverage, access) = (Coverage::all(Rank::Host), Arc::new(Access::Denied));
        routes.set_owner(&self.host, host_owner);
        routes.add_guard(
            &self.host,
            Guard { coverage, conditions: Arc::default(), owner, of_ingress: false, access },
        );
    }

    /// Its entry in `status.listeners`, of which `known` are the present ones. `pending` says why it has no address.
    pub(super) fn status(
        &self,
        known: &List<ListenerStatus>,
        pending: Option<&str>,
        generation: i64,
        now: Timestamp,
    ) -> ListenerStatus {
        let conflicted = match self.conflict {
            Some(reason) => {
                Condition::yes("Conflicted", reason, "another listener of the Gateway has the same port")
            }
            None => Condition::no("Conflicted", "NoConflicts", "no conflicts with other listeners"),
        };
        let programmed = match (self.served, pending) {
            (false, _) => {
                Condition::no("Programmed", self.conflict.unwrap_or("Invalid"), "the listener is not served")
            }
            (true, Some(why)) => Condition::no("Programmed", "Pending", why),
            (true, None) => Condition::yes("Programmed", "Programmed", "the listener is served"),
        };
        let wanted = [self.accepted.clone(), self.resolved.clone(), conflicted, programmed];
        let before = known.iter().find(|known| known.name() == self.name);
        let before = before.map(ListenerStatus::conditions).unwrap_or_default();
        let kinds: Vec<_> =
            self.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()})).collect();
        ListenerStatus::from_json(json!({
            "name": self.name,
            "supportedKinds": kinds,
            "attachedRoutes": self.attached_routes,
            "conditions": merged(before, &wanted, &[], generation, now),
        }))
    }
}
