//! Gateway listeners: what they accept, and the reasons for which they are rejected.

use super::conditions::{Condition, merged};
use super::grants::permits;
use super::{GROUP, no_address};
use crate::access::Access;
use crate::guard::{Coverage, Guard, Rank};
use crate::hosts::Pattern;
use crate::item::{Item, Kind, Precedence, list, port, text};
use crate::routes::Routes;
use crate::table::Builder;
use crate::tls::{Certificate, Secret};
use crate::{ClusterObjects, Lookup};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};
use std::sync::Arc;

const KINDS: [&str; 2] = ["HTTPRoute", "GRPCRoute"];

pub(super) struct Listener<'a> {
    pub(super) name: &'a str,
    pub(super) port: u16,
    protocol: &'a str,
    pub(super) host: Pattern,
    /// The route kinds that it accepts.
    kinds: Vec<&'static str>,
    from: &'a Value,
    namespace: &'a str,
    certificates: Vec<Secret>,
    /// Whether it asks for client certificates, which is not supported.
    checks_clients: bool,
    accepted: Condition,
    resolved: Condition,
    conflicted: Option<&'static str>,
    pub(super) served: bool,
    pub(super) attached_routes: usize,
}

/// Resolves `tls.certificateRefs`.
fn certificates(
    gateway: &Item<'_>,
    tls: &Value,
    world: &ClusterObjects<'_>,
    lookup: &dyn Lookup,
) -> Result<Vec<Secret>, Condition> {
    let refuse = |reason, text: &str| Err(Condition::no("ResolvedRefs", reason, text));
    let mut found = Vec::new();
    for reference in list(tls, "certificateRefs") {
        let name = text(reference, "name").unwrap_or_default();
        let namespace = text(reference, "namespace").unwrap_or(gateway.namespace());
        if text(reference, "group").is_some() || text(reference, "kind").is_some_and(|kind| kind != "Secret")
        {
            return refuse("InvalidCertificateRef", "a certificate must be in a Secret");
        }
        if !permits(&world.grants, ("Gateway", gateway.namespace()), ("Secret", namespace, name)) {
            let text = format!("no ReferenceGrant in namespace {namespace} allows Secret {name}");
            return refuse("RefNotPermitted", &text);
        }
        if !lookup.has_certificate(namespace, name) {
            let text = format!(
                "Secret {namespace}/{name} of type kubernetes.io/tls with a certificate and its key is missing"
            );
            return refuse("InvalidCertificateRef", &text);
        }
        found.push((namespace.to_owned(), name.to_owned()));
    }
    if found.is_empty() { refuse("InvalidCertificateRef", "certificateRefs is empty") } else { Ok(found) }
}

impl<'a> Listener<'a> {
    pub(super) fn new(
        gateway: &Item<'a>,
        spec: &'a Value,
        world: &ClusterObjects<'_>,
        lookup: &dyn Lookup,
    ) -> Self {
        let protocol = text(spec, "protocol").unwrap_or_default();
        let tls = &spec["tls"];
        let accepted = match protocol {
            "HTTP" => Ok(()),
            "HTTPS" if text(tls, "mode") == Some("Passthrough") => Err("TLS passthrough is not supported"),
            // An older field for client certificate validation.
            "HTTPS" if tls.get("frontendValidation").is_some() => Err("frontendValidation is not supported"),
            "HTTPS" => Ok(()),
            _ => Err("only HTTP and HTTPS are supported"),
        };
        let allowed = &spec["allowedRoutes"];
        let is_known = |kind: &Value, known: &str| {
            text(kind, "group").is_none_or(|group| group == GROUP) && text(kind, "kind") == Some(known)
        };
        let asked = list(allowed, "kinds");
        let taken = |known: &&str| asked.is_empty() || asked.iter().any(|kind| is_known(kind, known));
        let kinds: Vec<_> = KINDS.into_iter().filter(taken).collect();
        let mut resolved = Condition::yes("ResolvedRefs", "ResolvedRefs", "all references are resolved");
        let mut found = Vec::new();
        if protocol == "HTTPS" && accepted.is_ok() {
            match certificates(gateway, tls, world, lookup) {
                Ok(secrets) => found = secrets,
                Err(condition) => resolved = condition,
            }
        }
        let served = accepted.is_ok() && resolved.holds && !kinds.is_empty();
        if resolved.holds && asked.iter().any(|kind| !KINDS.iter().any(|known| is_known(kind, known))) {
            resolved = Condition::no("ResolvedRefs", "InvalidRouteKinds", "a route kind is not supported");
        }
        Self {
            name: text(spec, "name").unwrap_or_default(),
            port: port(&spec["port"]).unwrap_or_default(),
            protocol,
            host: Pattern::parse(text(spec, "hostname")),
            kinds: if accepted.is_ok() { kinds } else { Vec::new() },
            from: &allowed["namespaces"],
            namespace: gateway.namespace(),
            certificates: found,
            checks_clients: tls
                .get("frontendValidation")
                .or(gateway.spec().pointer("/tls/frontend"))
                .is_some(),
            accepted: match accepted {
                Ok(()) => Condition::yes("Accepted", "Accepted", "the listener is valid"),
                Err(why) => Condition::no("Accepted", "UnsupportedProtocol", why),
            },
            resolved,
            conflicted: None,
            served,
            attached_routes: 0,
        }
    }

    pub(super) fn is_secure(&self) -> bool {
        self.protocol == "HTTPS"
    }

    /// Whether routes of that kind and namespace may attach.
    pub(super) fn allows(&self, kind: Kind, namespace: &str, lookup: &dyn Lookup) -> bool {
        let kind = if kind == Kind::GrpcRoute { "GRPCRoute" } else { "HTTPRoute" };
        self.kinds.contains(&kind)
            && match text(self.from, "from").unwrap_or("Same") {
                "All" => true,
                "Selector" => {
                    let selector: Option<LabelSelector> =
                        serde_json::from_value(self.from["selector"].clone()).ok();
                    selector.is_some_and(|selector| {
                        isopod_controller_manager_core::labels::matches(
                            &selector,
                            &lookup.namespace_labels(namespace),
                        )
                    })
                }
                _ => namespace == self.namespace,
            }
    }

    /// Where its routes go.
    pub(super) fn routes<'t>(&self, table: &'t mut Builder) -> &'t mut Routes {
        if self.is_secure() { &mut table.secure(self.port).routes } else { table.plain(self.port) }
    }

    /// Opens the port, even if no route is attached.
    pub(super) fn open(&self, age: &Precedence, table: &mut Builder) {
        if self.served {
            self.routes(table);
            for secret in &self.certificates {
                let (age, secret) = (age.clone(), secret.clone());
                table.certificate(self.port, &self.host, Certificate { age, of_ingress: false, secret });
            }
        }
    }

    /// Keeps the less specific listeners of an open port from serving a hostname that asks for client certificates.
    pub(super) fn guard(&self, owner: Precedence, table: &mut Builder) {
        let is_restricted = self.checks_clients && self.is_secure() && self.host != Pattern::Any;
        if let Some(secure) = table.table.secure.get_mut(&self.port.into()).filter(|_| is_restricted) {
            let (coverage, access) = (Coverage::all(Rank::Host), Arc::new(Access::Denied));
            let guard = Guard { coverage, conditions: Arc::default(), owner, of_ingress: false, access };
            secure.routes.add_guard(&self.host, guard);
        }
    }

    pub(super) fn status(
        &self,
        before: Option<&Value>,
        has_address: bool,
        generation: i64,
        now: Timestamp,
    ) -> Value {
        let conflicted = match self.conflicted {
            Some(reason) => {
                Condition::yes("Conflicted", reason, "another listener of the Gateway has the same port")
            }
            None => Condition::no("Conflicted", "NoConflicts", "no conflicts with other listeners"),
        };
        let programmed = match (self.served, has_address) {
            (false, _) => Condition::no("Programmed", "Invalid", "the listener is not served"),
            (true, false) => Condition::no("Programmed", "Pending", &no_address(self.port)),
            (true, true) => Condition::yes("Programmed", "Programmed", "the listener is served"),
        };
        let wanted = [self.accepted.clone(), self.resolved.clone(), conflicted, programmed];
        let before = before.map_or(&Value::Null, |before| &before["conditions"]);
        let kinds: Vec<_> = self.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind})).collect();
        json!({
            "name": self.name,
            "supportedKinds": kinds,
            "attachedRoutes": self.attached_routes,
            "conditions": merged(before, &wanted, &[], generation, now),
        })
    }
}

/// Marks the listeners of one Gateway that cannot be served side by side.
pub(super) fn find_conflicts(listeners: &mut [Listener<'_>]) {
    for one in 0..listeners.len() {
        for other in 0..listeners.len() {
            let (a, b) = (&listeners[one], &listeners[other]);
            if one == other || a.port != b.port {
                continue;
            }
            let reason = match () {
                () if a.protocol != b.protocol => "ProtocolConflict",
                () if a.host == b.host => "HostnameConflict",
                () => continue,
            };
            (listeners[one].conflicted, listeners[one].served) = (Some(reason), false);
        }
    }
}
