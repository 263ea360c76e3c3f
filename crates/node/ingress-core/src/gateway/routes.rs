//! Attaches routes of all kinds to the listeners that their parentRefs select.

use super::backend_tls::Policies;
use super::backends::Backends;
use super::conditions::{Condition, Parents};
use super::gateways::Gateway;
use super::listener_sets::names;
use super::listeners::{Listener, Protocol};
use super::references::Referrer;
use super::rules::ParsedRules;
use crate::claims::{Claim, Claims, Standing};
use crate::error::RuleError;
use crate::hosts::Pattern;
use crate::item::{Item, Kind, non_empty, port};
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::rule::Split;
use crate::table::Builder;
use crate::tls::{TlsMode, TlsStream};
use crate::warning::HostProblem;
use isopod_api::keys::HOST_CONFLICT;
use isopod_api::view::View as _;
use isopod_api::view::gateway::ParentReference;
use jiff::Timestamp;
use std::sync::Arc;

/// A condition type that is present only while it is true, as [`HOST_CONFLICT`] is.
const PARTIAL: &str = "PartiallyInvalid";

pub(super) struct RouteAttacher<'w, 'a> {
    pub(super) world: &'a ClusterObjects<'a>,
    pub(super) lookup: &'a dyn Lookup,
    pub(super) gateways: &'w mut [Gateway<'a>],
    pub(super) policies: &'w mut Policies<'a>,
    pub(super) table: &'w mut Builder,
    pub(super) now: Timestamp,
}

/// A listener that accepts a route, by its index in the Gateway, and the hostnames that they have in common.
type Attachment = (usize, Vec<Pattern>);

fn refuse(reason: &'static str, text: &str) -> Condition {
    Condition::no("Accepted", reason, text)
}

fn accept() -> Condition {
    Condition::yes("Accepted", "Accepted", "the route is attached")
}

/// The indices of the Gateway that a parentRef leads to, and of the ListenerSet if it names one.
fn find_parent(
    gateways: &[Gateway<'_>],
    parent: &ParentReference,
    namespace: &str,
) -> Option<(usize, Option<usize>)> {
    gateways.iter().enumerate().find_map(|(at, gateway)| {
        let set = gateway
            .sets
            .iter()
            .position(|set| names(parent.as_object_reference(), namespace, Kind::ListenerSet, set));
        (set.is_some() || names(parent.as_object_reference(), namespace, Kind::Gateway, &gateway.item))
            .then_some((at, set))
    })
}

/// The listeners that a parentRef selects and that accept the route.
fn attachments(
    kind: Kind,
    route: &Item<'_>,
    parent: &ParentReference,
    listeners: &[Listener<'_>],
    set: Option<usize>,
    lookup: &dyn Lookup,
) -> Result<Vec<Attachment>, Condition> {
    let (section, number) = (non_empty(parent.section_name()), port(parent.port()));
    let is_named = |(_, listener): &(usize, &Listener<'_>)| {
        listener.set == set
            && section.is_none_or(|name| name == listener.name)
            && number.is_none_or(|port| port == listener.socket.port.number)
    };
    let mut named: Vec<_> = listeners.iter().enumerate().filter(is_named).collect();
    if named.is_empty() {
        return Err(refuse("NoMatchingParent", "the parent has no such listener"));
    }
    named.retain(|(_, listener)| listener.allows(kind, route.namespace(), lookup));
    if named.is_empty() {
        return Err(refuse(
            "NotAllowedByListeners",
            "the listener's protocol or allowedRoutes excludes this route",
        ));
    }
    let hosts: Vec<_> = match route.route_spec().hostnames().as_slice() {
        [] => vec![Pattern::Any],
        hosts => hosts.iter().map(|host| Pattern::parse(host.get())).collect(),
    };
    let common =
        |listener: &Listener<'_>| hosts.iter().filter_map(|host| host.common(&listener.host)).collect();
    let mut found: Vec<Attachment> = named.into_iter().map(|(at, listener)| (at, common(listener))).collect();
    found.retain(|(_, hosts)| !hosts.is_empty());
    if found.is_empty() {
        return Err(refuse("NoMatchingListenerHostname", "no listener matches a hostname of the route"));
    }
    Ok(found)
}

/// Claims the hostnames that a route has on the listeners that accept it.
pub(super) fn claim(
    kind: Kind,
    route: &Item<'_>,
    gateways: &[Gateway<'_>],
    lookup: &dyn Lookup,
    claims: &mut Claims,
) {
    for parent in route.route_spec().parent_refs() {
        let Some((gateway, set)) = find_parent(gateways, parent, route.namespace()) else { continue };
        let listeners = &gateways[gateway].listeners;
        for (at, hosts) in attachments(kind, route, parent, listeners, set, lookup).unwrap_or_default() {
            let listener = &listeners[at];
            if listener.uses_hosts() {
                let claim = Arc::new(Claim::new(route, Some(listener.namespace)));
                hosts.iter().for_each(|host| claims.add(listener.socket.port, host, &claim));
            }
        }
    }
}

impl<'a> RouteAttacher<'_, 'a> {
    /// Attaches a route to those of its parents that this controller manages. Older routes must come first.
    pub(super) fn attach(&mut self, kind: Kind, route: &Item<'a>) -> Option<Status> {
        let mut parents = Parents::of_route(route);
        for parent in route.route_spec().parent_refs() {
            let Some((gateway, set)) = find_parent(self.gateways, parent, route.namespace()) else {
                continue;
            };
            let mut conflict = None;
            let found = attachments(kind, route, parent, &self.gateways[gateway].listeners, set, self.lookup)
                .and_then(|found| self.admit(route, gateway, found, &mut conflict));
            let mut conditions = match kind {
                Kind::HttpRoute | Kind::GrpcRoute => {
                    self.attach_http(kind, route, gateway, found, &mut conflict)
                }
                _ => self.attach_stream(kind, route, gateway, found),
            };
            conditions.extend(conflict.map(|text| Condition::yes(HOST_CONFLICT, "HostnameConflict", &text)));
            parents.set(parent.json(), &conditions, &[PARTIAL, HOST_CONFLICT], self.now);
        }
        parents.finish(kind)
    }

    /// Removes the hostnames that other namespaces keep from a route. `conflict` gets the first reason.
    fn admit(
        &self,
        route: &Item<'_>,
        gateway: usize,
        mut attachments: Vec<Attachment>,
        conflict: &mut Option<String>,
    ) -> Result<Vec<Attachment>, Condition> {
        for (at, hosts) in &mut attachments {
            let listener = &self.gateways[gateway].listeners[*at];
            if !listener.uses_hosts() {
                continue;
            }
            let claim = Claim::new(route, Some(listener.namespace));
            hosts.retain(|host| {
                let problem = match self.table.claims.standing(listener.socket.port, host, &claim) {
                    Standing::Refused => HostProblem::NotShared,
                    Standing::Guest if matches!(listener.protocol, Some(Protocol::Tls(_))) => {
                        HostProblem::Stream
                    }
                    _ => return true,
                };
                conflict.get_or_insert_with(|| problem.text(host));
                false
            });
        }
        attachments.retain(|(_, hosts)| !hosts.is_empty());
        match conflict {
            Some(text) if attachments.is_empty() => Err(refuse("HostnameConflict", text)),
            _ => Ok(attachments),
        }
    }

    /// `gateway` is the one that may start TLS to the backends.
    fn backends(&mut self, kind: Kind, route: &Item<'a>, gateway: Option<usize>) -> Backends<'_, 'a> {
        Backends {
            kind,
            route: *route,
            referrer: Referrer::new(kind, route, self.world, self.lookup),
            gateway: gateway.map(|at| &self.gateways[at]),
            policies: self.policies,
            table: self.table,
            unresolved: None,
        }
    }

    fn attach_http(
        &mut self,
        kind: Kind,
        route: &Item<'a>,
        gateway: usize,
        attachments: Result<Vec<Attachment>, Condition>,
        conflict: &mut Option<String>,
    ) -> Vec<Condition> {
        let mut backends = self.backends(kind, route, attachments.is_ok().then_some(gateway));
        let rules = ParsedRules::new(&mut backends, attachments.is_ok());
        let resolved = backends.condition();
        let attachments = match attachments {
            Ok(attachments) => attachments,
            Err(refused) => return vec![refused, resolved],
        };
        let gateway = &mut self.gateways[gateway];
        let has_addresses = gateway.missing_address().is_none();
        for (at, hosts) in attachments {
            let listener = &mut gateway.listeners[at];
            listener.attached_routes += usize::from(rules.works);
            let claim = Claim::new(route, Some(listener.namespace));
            for host in hosts.iter().filter(|_| listener.served && has_addresses) {
                let is_guest =
                    self.table.claims.standing(listener.socket.port, host, &claim) == Standing::Guest;
                let routes = listener.routes_of(host, self.table);
                if is_guest && let Some(path) = rules.lost_path(routes, host, &claim.age) {
                    conflict.get_or_insert_with(|| HostProblem::Path(path.to_owned()).text(host));
                }
                rules.add_to(routes, host, &claim.age, is_guest);
            }
        }
        let faults = rules.faults.join("; ");
        if !rules.works {
            return vec![refuse("UnsupportedValue", &faults), resolved];
        }
        let partial = (!faults.is_empty()).then(|| {
            Condition::yes(PARTIAL, "UnsupportedValue", &format!("Dropped Rule, answered with 500: {faults}"))
        });
        [accept(), resolved].into_iter().chain(partial).collect()
    }

    fn attach_stream(
        &mut self,
        kind: Kind,
        route: &Item<'a>,
        gateway: usize,
        attachments: Result<Vec<Attachment>, Condition>,
    ) -> Vec<Condition> {
        let mut backends = self.backends(kind, route, None);
        let restriction = route.route_spec().rules().iter().find_map(|rule| backends.access_annotation(rule));
        let untouched = Arc::new(backends.of_stream());
        let mut resolved = backends.condition();
        let attachments = match attachments {
            Ok(attachments) => attachments,
            Err(refused) => return vec![refused, resolved],
        };
        for (at, hosts) in attachments {
            let split = match self.gateways[gateway].listeners[at].protocol {
                _ if restriction.is_some() => Arc::default(),
                Some(Protocol::Tls(TlsMode::Terminate)) => {
                    let mut backends = self.backends(kind, route, Some(gateway));
                    let split = backends.of_stream();
                    resolved = backends.condition();
                    Arc::new(split)
                }
                _ => untouched.clone(),
            };
            let has_addresses = self.gateways[gateway].missing_address().is_none();
            let listener = &mut self.gateways[gateway].listeners[at];
            if listener.served && has_addresses {
                add_stream(listener, route, &hosts, split, self.table);
            }
            listener.attached_routes += 1;
        }
        let refused =
            restriction.map(|key| refuse("UnsupportedValue", &RuleError::AccessAnnotation(key).to_string()));
        vec![refused.unwrap_or_else(accept), resolved]
    }
}

fn add_stream(
    listener: &Listener<'_>,
    route: &Item<'_>,
    hosts: &[Pattern],
    split: Arc<Split>,
    table: &mut Builder,
) {
    let port = listener.socket.port;
    let ports = match listener.protocol {
        Some(Protocol::Tls(mode)) => {
            let stream = TlsStream { mode, split, access: None };
            return hosts
                .iter()
                .for_each(|host| table.stream(port, host, route.age(), false, stream.clone()));
        }
        Some(Protocol::Udp) => &mut table.table.udp,
        _ => &mut table.table.tcp,
    };
    // Nothing tells the routes of such a listener apart, so the oldest gets all traffic.
    if listener.attached_routes == 0 {
        ports.insert(port, split);
    }
}
