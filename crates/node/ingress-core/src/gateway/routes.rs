//! Attaches routes of all kinds to the listeners that their parentRefs select.

use super::backend_tls::Policies;
use super::backends::Backends;
use super::conditions::{Condition, Parents};
use super::gateways::Gateway;
use super::listener_sets::names;
use super::listeners::{Listener, Protocol};
use super::references::Referrer;
use super::rules::ParsedRules;
use crate::error::RuleError;
use crate::hosts::Pattern;
use crate::item::{Item, Kind, list, port, text};
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::rule::Split;
use crate::table::Builder;
use crate::tls::{TlsMode, TlsStream};
use jiff::Timestamp;
use serde_json::Value;
use std::sync::Arc;

/// A condition type that is present only while it is true.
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

impl<'a> RouteAttacher<'_, 'a> {
    /// Attaches a route to those of its parents that this controller manages. Older routes must come first.
    pub(super) fn attach(&mut self, kind: Kind, route: &Item<'a>) -> Option<Status> {
        let mut parents = Parents::of_route(route);
        for parent in list(route.spec(), "parentRefs") {
            let Some((gateway, set)) = self.parent(parent, route.namespace()) else { continue };
            let attachments =
                self.attachments(kind, route, parent, self.gateways[gateway].listeners.iter(), set);
            let conditions = match kind {
                Kind::HttpRoute | Kind::GrpcRoute => self.attach_http(kind, route, gateway, attachments),
                _ => self.attach_stream(kind, route, gateway, attachments),
            };
            parents.set(parent, &conditions, &[PARTIAL], self.now);
        }
        parents.finish(kind)
    }

    /// The indices of the Gateway that a parentRef leads to, and of the ListenerSet if it names one.
    fn parent(&self, parent: &Value, namespace: &str) -> Option<(usize, Option<usize>)> {
        self.gateways.iter().enumerate().find_map(|(at, gateway)| {
            let set = gateway.sets.iter().position(|set| names(parent, namespace, Kind::ListenerSet, set));
            (set.is_some() || names(parent, namespace, Kind::Gateway, &gateway.item)).then_some((at, set))
        })
    }

    /// The listeners that a parentRef selects and that accept the route.
    fn attachments<'l>(
        &self,
        kind: Kind,
        route: &Item<'_>,
        parent: &Value,
        listeners: impl Iterator<Item = &'l Listener<'l>>,
        set: Option<usize>,
    ) -> Result<Vec<Attachment>, Condition> {
        let (section, number) = (text(parent, "sectionName"), port(&parent["port"]));
        let is_named = |(_, listener): &(usize, &Listener<'_>)| {
            listener.set == set
                && section.is_none_or(|name| name == listener.name)
                && number.is_none_or(|port| port == listener.socket.port.number)
        };
        let mut named: Vec<_> = listeners.enumerate().filter(is_named).collect();
        if named.is_empty() {
            return Err(refuse("NoMatchingParent", "the parent has no such listener"));
        }
        named.retain(|(_, listener)| listener.allows(kind, route.namespace(), self.lookup));
        if named.is_empty() {
            return Err(refuse(
                "NotAllowedByListeners",
                "the listener's protocol or allowedRoutes excludes this route",
            ));
        }
        let hosts: Vec<_> = match list(route.spec(), "hostnames") {
            [] => vec![Pattern::Any],
            hosts => hosts.iter().map(|host| Pattern::parse(host.as_str())).collect(),
        };
        let common =
            |listener: &Listener<'_>| hosts.iter().filter_map(|host| host.common(&listener.host)).collect();
        let mut found: Vec<Attachment> =
            named.into_iter().map(|(at, listener)| (at, common(listener))).collect();
        found.retain(|(_, hosts)| !hosts.is_empty());
        if found.is_empty() {
            return Err(refuse("NoMatchingListenerHostname", "no listener matches a hostname of the route"));
        }
        Ok(found)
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
            if listener.served && has_addresses {
                rules.add_to(listener.routes(self.table), &hosts, &route.age());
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
        let restriction =
            list(route.spec(), "rules").iter().find_map(|rule| backends.access_annotation(rule));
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
