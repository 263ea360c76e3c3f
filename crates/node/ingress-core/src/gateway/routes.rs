//! HTTPRoutes and GRPCRoutes: to which listeners they attach, and what their rules do.

use super::conditions::{Condition, merged};
use super::grants::permits;
use super::listeners::Listener;
use super::matches::{EXPRESSIONS_MAX, expressions, matches};
use super::{GROUP, Gateway, changed, filters};
use crate::access::Access;
use crate::annotations::access_annotations;
use crate::classes::GATEWAY_CONTROLLER;
use crate::endpoints::find_port;
use crate::error::RuleError;
use crate::guard::{Coverage, Guard, Rank};
use crate::hosts::Pattern;
use crate::item::{Item, Kind, list, port, text};
use crate::matching::Conditions;
use crate::routes::{Path, Route, Routes};
use crate::rule::{Action, Rule, Split, Target};
use crate::table::{Backend, Builder, PortName};
use crate::{ClusterObjects, Lookup, Status};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

/// A condition type that is present only while it is true.
const PARTIAL: &str = "PartiallyInvalid";

pub(super) struct RouteAttacher<'w, 'a> {
    pub(super) world: &'w ClusterObjects<'a>,
    pub(super) lookup: &'w dyn Lookup,
    pub(super) gateways: &'w mut [Gateway<'a>],
    pub(super) table: &'w mut Builder,
    pub(super) now: Timestamp,
}

/// The alternative matches of a rule.
type RuleMatches = Vec<(Path, Arc<Conditions>)>;

/// The rules of a route, parsed once for all listeners.
struct ParsedRules {
    rules: Vec<(RuleMatches, Arc<Rule>)>,
    /// The requests of rules whose access restriction is not supported.
    denied: Vec<(Coverage, Arc<Conditions>)>,
    /// Messages about unsupported features.
    faults: Vec<String>,
    /// Whether at least one rule is valid.
    works: bool,
    resolved: Condition,
}

fn kind_name(kind: Kind) -> &'static str {
    if kind == Kind::GrpcRoute { "GRPCRoute" } else { "HTTPRoute" }
}

fn deny(routes: &mut Routes, hosts: &[Pattern], route: &Item<'_>, read: &ParsedRules) {
    for (coverage, conditions) in read.denied.iter().cloned() {
        let access = Arc::new(Access::Denied);
        let guard = Guard { coverage, conditions, owner: route.age(), of_ingress: false, access };
        hosts.iter().for_each(|host| routes.add_guard(host, guard.clone()));
    }
}

impl RouteAttacher<'_, '_> {
    /// Attaches a route to those of its parents that this controller manages.
    pub(super) fn attach(&mut self, kind: Kind, route: &Item<'_>) -> Option<Status> {
        let parents: Vec<_> = list(route.spec(), "parentRefs")
            .iter()
            .filter_map(|parent| {
                let gateway = self.gateway(parent, route.namespace())?;
                Some((parent, gateway, self.listeners(kind, route, parent, gateway)))
            })
            .collect();
        let known = list(&route.data["status"], "parents");
        let is_ours = |entry: &Value| entry["controllerName"] == GATEWAY_CONTROLLER;
        if parents.is_empty() && !known.iter().any(is_ours) {
            return None;
        }
        // A route that no listener accepts only gets a status; its matches are not compiled.
        let is_let_in = parents.iter().any(|(_, _, listeners)| listeners.is_ok());
        let read = self.read(kind, route, is_let_in);
        let named = |entry: &Value| parents.iter().any(|(parent, ..)| entry["parentRef"] == **parent);
        let mut entries: Vec<Value> =
            known.iter().filter(|entry| !is_ours(entry) || named(entry)).cloned().collect();
        for (parent, gateway, listeners) in parents {
            let accepted = match listeners {
                Ok(listeners) => self.attach_to(route, &read, gateway, &listeners),
                Err(refused) => refused,
            };
            let mut wanted = vec![accepted, read.resolved.clone()];
            let mut gone = vec![PARTIAL];
            if wanted[0].holds && !read.faults.is_empty() {
                let text = format!("Dropped Rule, answered with 500: {}", read.faults.join("; "));
                wanted.push(Condition::yes(PARTIAL, "UnsupportedValue", &text));
                gone.clear();
            }
            let at = entries.iter().position(|entry| is_ours(entry) && entry["parentRef"] == *parent);
            let before = at.map_or(&Value::Null, |at| &entries[at]["conditions"]);
            let conditions = merged(before, &wanted, &gone, route.generation(), self.now);
            let entry = json!({
                "parentRef": parent, "controllerName": GATEWAY_CONTROLLER, "conditions": conditions,
            });
            // Keep the entry's position, so that controllers do not keep reordering the list.
            match at {
                Some(at) => entries[at] = entry,
                None => entries.push(entry),
            }
        }
        let mut status = route.data["status"].clone();
        status["parents"] = entries.into();
        changed(kind, route, status)
    }

    /// The Gateway that a parentRef names, if this controller manages it.
    fn gateway(&self, parent: &Value, namespace: &str) -> Option<usize> {
        let is_gateway = text(parent, "group").is_none_or(|group| group == GROUP)
            && text(parent, "kind").is_none_or(|kind| kind == "Gateway");
        let (name, namespace) = (text(parent, "name")?, text(parent, "namespace").unwrap_or(namespace));
        let is_named =
            |gateway: &Gateway<'_>| (gateway.item.namespace(), gateway.item.name()) == (namespace, name);
        self.gateways.iter().position(is_named).filter(|_| is_gateway)
    }

    /// The indices of the listeners that a parentRef selects and that accept the route.
    fn listeners(
        &self,
        kind: Kind,
        route: &Item<'_>,
        parent: &Value,
        gateway: usize,
    ) -> Result<Vec<usize>, Condition> {
        let refuse = |reason, text: &str| Err(Condition::no("Accepted", reason, text));
        let (section, number) = (text(parent, "sectionName"), port(&parent["port"]));
        let listeners = &self.gateways[gateway].listeners;
        let is_named = |listener: &Listener<'_>| {
            section.is_none_or(|name| name == listener.name)
                && number.is_none_or(|port| port == listener.port)
        };
        let mut named: Vec<_> = (0..listeners.len()).filter(|at| is_named(&listeners[*at])).collect();
        if named.is_empty() {
            return refuse("NoMatchingParent", "the Gateway has no such listener");
        }
        named.retain(|at| listeners[*at].allows(kind, route.namespace(), self.lookup));
        if named.is_empty() {
            return refuse("NotAllowedByListeners", "the listener's allowedRoutes excludes this route");
        }
        Ok(named)
    }

    fn attach_to(
        &mut self,
        route: &Item<'_>,
        read: &ParsedRules,
        gateway: usize,
        listeners: &[usize],
    ) -> Condition {
        let refuse = |reason, text: &str| Condition::no("Accepted", reason, text);
        let mut hosts: Vec<_> =
            list(route.spec(), "hostnames").iter().map(|host| Pattern::parse(host.as_str())).collect();
        if hosts.is_empty() {
            hosts.push(Pattern::Any);
        }
        let mut attached = false;
        for at in listeners {
            let listener = &mut self.gateways[gateway].listeners[*at];
            let common: Vec<_> = hosts.iter().filter_map(|host| host.common(&listener.host)).collect();
            if common.is_empty() {
                continue;
            }
            // Also for a route that is not accepted, whose requests would go to other routes.
            if listener.served {
                deny(listener.routes(self.table), &common, route, read);
            }
            if !read.works {
                continue;
            }
            attached = true;
            listener.attached_routes += 1;
            if listener.served {
                let routes = listener.routes(self.table);
                for host in common {
                    for (number, (ways, rule)) in read.rules.iter().enumerate() {
                        for (path, conditions) in ways {
                            let route = Route::new(conditions.clone(), route.age(), number, rule.clone());
                            routes.add(&host, path.clone(), route);
                        }
                    }
                }
            }
        }
        if attached {
            Condition::yes("Accepted", "Accepted", "the route is attached")
        } else if !read.works {
            refuse("UnsupportedValue", &read.faults.join("; "))
        } else {
            refuse("NoMatchingListenerHostname", "no listener matches a hostname of the route")
        }
    }

    /// Parses the rules, and their matches only if a listener accepts the route.
    fn read(&mut self, kind: Kind, route: &Item<'_>, is_let_in: bool) -> ParsedRules {
        let mut read = ParsedRules {
            rules: Vec::new(),
            denied: Vec::new(),
            faults: Vec::new(),
            works: false,
            resolved: Condition::yes("ResolvedRefs", "ResolvedRefs", "all references are resolved"),
        };
        let rules = list(route.spec(), "rules");
        read.works = rules.is_empty();
        let mut asked = 0;
        for (number, spec) in rules.iter().enumerate() {
            let fault = |error: RuleError| format!("rules[{number}]: {error}");
            asked += expressions(&spec["matches"]);
            let ways = match () {
                () if !is_let_in => Ok(Vec::new()),
                () if asked > EXPRESSIONS_MAX => Err(RuleError::TooManyRegexes { max: EXPRESSIONS_MAX }),
                () => matches(kind, spec),
            };
            let annotation = self.access_annotation(route, spec);
            let is_restricted = annotation.is_some() || filters::may_restrict(spec);
            let ways: RuleMatches = match ways {
                Ok(ways) => ways.into_iter().map(|(path, conditions)| (path, Arc::new(conditions))).collect(),
                Err(error) => {
                    // There is no telling which requests the rule was to protect.
                    read.denied.extend(is_restricted.then(|| (Coverage::all(Rank::Regex), Arc::default())));
                    read.faults.push(fault(error));
                    continue;
                }
            };
            if is_restricted {
                read.denied
                    .extend(ways.iter().map(|(path, conditions)| (Coverage::of(path), conditions.clone())));
            }
            let mut rule = Rule::new(Action::Forward(self.split(kind, route, spec, &mut read)));
            let timeout = |field| isopod_api::duration::parse(text(&spec["timeouts"], field)?).ok();
            rule.request_timeout = timeout("request");
            rule.attempt_timeout = timeout("backendRequest");
            let applied = match annotation {
                Some(key) => Err(RuleError::AccessAnnotation(key)),
                None => filters::apply(list(spec, "filters"), &mut rule),
            };
            match applied {
                Ok(()) => read.works = true,
                Err(error) => {
                    rule = Rule::new(Action::Fail);
                    read.faults.push(fault(error));
                }
            }
            read.rules.push((ways, Arc::new(rule)));
        }
        read
    }

    /// An access annotation on the route, or on a Service that one of its rules leads to.
    fn access_annotation(&self, route: &Item<'_>, rule: &Value) -> Option<String> {
        let of_service = |reference: &Value| {
            let namespace = text(reference, "namespace").unwrap_or(route.namespace());
            let service = self.lookup.service(namespace, text(reference, "name")?)?;
            access_annotations(&service.metadata).next().map(str::to_owned)
        };
        let own = access_annotations(route.meta).next().map(str::to_owned);
        own.or_else(|| list(rule, "backendRefs").iter().find_map(of_service))
    }

    fn split(&mut self, kind: Kind, route: &Item<'_>, rule: &Value, read: &mut ParsedRules) -> Split {
        let mut split = Split::default();
        for reference in list(rule, "backendRefs") {
            let weight =
                reference["weight"].as_u64().map_or(1, |weight| u32::try_from(weight).unwrap_or(u32::MAX));
            let target =
                match (self.backend(kind, route, reference), filters::of_backend(list(reference, "filters")))
                {
                    (Ok(backend), Ok((request, response))) => {
                        Target { backend: Some(backend), request, response }
                    }
                    (Err(condition), _) => {
                        if read.resolved.holds {
                            read.resolved = condition;
                        }
                        Target::default()
                    }
                    (_, Err(error)) => {
                        read.faults.push(error.to_string());
                        Target::default()
                    }
                };
            split.add(weight, target);
        }
        split
    }

    /// Resolves a backendRef.
    fn backend(&mut self, kind: Kind, route: &Item<'_>, reference: &Value) -> Result<usize, Condition> {
        let refuse = |reason, text: &str| Err(Condition::no("ResolvedRefs", reason, text));
        if text(reference, "group").is_some() || text(reference, "kind").is_some_and(|kind| kind != "Service")
        {
            return refuse("InvalidKind", "a backend must be a Service");
        }
        let name = text(reference, "name").unwrap_or_default();
        let namespace = text(reference, "namespace").unwrap_or(route.namespace());
        let from = (kind_name(kind), route.namespace());
        if !permits(&self.world.grants, from, ("Service", namespace, name)) {
            let text = format!("no ReferenceGrant in namespace {namespace} allows Service {name}");
            return refuse("RefNotPermitted", &text);
        }
        let number = port(&reference["port"]).map(PortName::Number);
        let service = self.lookup.service(namespace, name);
        let found = number.as_ref().and_then(|port| find_port(service.as_deref()?, port));
        let (Some(port), Some(found)) = (&number, found) else {
            return refuse("BackendNotFound", &format!("Service {namespace}/{name} has no such port"));
        };
        if let Some(protocol @ ("https" | "kubernetes.io/wss")) = found.app_protocol.as_deref() {
            return refuse("UnsupportedProtocol", &format!("{protocol} to a backend is not supported"));
        }
        Ok(self.table.backend(Backend {
            http2: kind == Kind::GrpcRoute,
            ..Backend::new(namespace, name, port.clone())
        }))
    }
}
