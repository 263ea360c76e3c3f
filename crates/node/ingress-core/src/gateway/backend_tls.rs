//! BackendTLSPolicies, which make Gateways connect to a Service with TLS.

use super::conditions::{Condition, Parents};
use super::references::{GROUP, Referrer, is_core, resolved};
use crate::item::{Item, Kind, list, text};
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::tls::{BackendTls, SubjectAltName, Trust};
use isopod_api::{Value, json};
use jiff::Timestamp;
use std::collections::{BTreeMap, HashMap};

/// The most ancestors that a status can list.
const ANCESTORS_MAX: usize = 16;

struct Policy<'a> {
    item: Item<'a>,
    tls: Result<BackendTls, Condition>,
    resolved: Condition,
    /// The Gateways with a route to a target, by namespace and name, and whether the policy wins for one.
    ancestors: BTreeMap<(&'a str, &'a str), bool>,
}

impl<'a> Policy<'a> {
    fn new(item: Item<'a>, referrer: Referrer<'_>) -> Self {
        let validation = &item.spec()["validation"];
        let cas = referrer.cas(validation, "InvalidKind");
        let trust = match (text(validation, "wellKnownCACertificates"), cas.bundle) {
            (Some("System"), _) => Ok(Trust::System),
            (Some(_), _) => {
                Err(Condition::no("Accepted", "Invalid", "wellKnownCACertificates must be System"))
            }
            (None, Some(bundle)) => Ok(Trust::Bundle(bundle)),
            (None, None) => {
                Err(Condition::no("Accepted", "NoValidCACertificate", "no CA certificate is valid"))
            }
        };
        let name = |name: &Value| match text(name, "type") {
            Some("URI") => SubjectAltName::Uri(text(name, "uri").unwrap_or_default().to_owned()),
            _ => SubjectAltName::Dns(text(name, "hostname").unwrap_or_default().to_owned()),
        };
        let tls = trust.map(|trust| BackendTls {
            server_name: text(validation, "hostname").map(str::to_owned),
            trust,
            subject_alt_names: list(validation, "subjectAltNames").iter().map(name).collect(),
            client_certificate: None,
        });
        Self { item, tls, resolved: cas.unresolved.unwrap_or_else(resolved), ancestors: BTreeMap::new() }
    }

    fn status(&self, now: Timestamp) -> Option<Status> {
        let has_options = self.item.spec()["options"].as_object().is_some_and(|options| !options.is_empty());
        let mut ancestors = Parents::ancestors(&self.item);
        for ((namespace, name), wins) in self.ancestors.iter().take(ANCESTORS_MAX) {
            let accepted = match &self.tls {
                _ if !wins => Condition::no("Accepted", "Conflicted", "an older policy has the same target"),
                Err(invalid) => invalid.clone(),
                Ok(_) if has_options => {
                    Condition::yes("Accepted", "Accepted", "the policy applies, but its options are ignored")
                }
                Ok(_) => Condition::yes("Accepted", "Accepted", "the policy applies"),
            };
            let gateway = json!({"group": GROUP, "kind": "Gateway", "namespace": namespace, "name": name});
            ancestors.set(&gateway, &[accepted, self.resolved.clone()], &[], now);
        }
        ancestors.finish(Kind::BackendTlsPolicy)
    }
}

/// A Service by namespace and name, and the name of one of its ports.
type Target<'a> = (&'a str, &'a str, Option<&'a str>);

/// A policy applies, but is invalid: the backend must not be used.
pub(super) struct InvalidPolicy;

pub(super) struct Policies<'a> {
    all: Vec<Policy<'a>>,
    /// The indices of the policies for each target, oldest first.
    by_target: HashMap<Target<'a>, Vec<usize>>,
}

impl<'a> Policies<'a> {
    /// `items` has the oldest first.
    pub(super) fn new(items: &[Item<'a>], world: &'a ClusterObjects<'a>, lookup: &'a dyn Lookup) -> Self {
        let mut by_target = HashMap::<_, Vec<_>>::new();
        for (at, item) in items.iter().enumerate() {
            for target in list(item.spec(), "targetRefs").iter().filter(|target| is_core(target, "Service")) {
                let name = text(target, "name").unwrap_or_default();
                by_target.entry((item.namespace(), name, text(target, "sectionName"))).or_default().push(at);
            }
        }
        let policy =
            |item: &Item<'a>| Policy::new(*item, Referrer::new(Kind::BackendTlsPolicy, item, world, lookup));
        Self { all: items.iter().map(policy).collect(), by_target }
    }

    /// The TLS settings for a port of a Service. `gateway` becomes an ancestor of the policies for it.
    pub(super) fn find(
        &mut self,
        port: Target<'_>,
        gateway: &Item<'a>,
    ) -> Result<Option<BackendTls>, InvalidPolicy> {
        let by_target: &HashMap<Target<'_>, _> = &self.by_target;
        let mut winner = None;
        for rivals in [port, (port.0, port.1, None)].iter().filter_map(|target| by_target.get(target)) {
            winner = winner.or(rivals.first().copied());
            for (place, at) in rivals.iter().enumerate() {
                *self.all[*at].ancestors.entry((gateway.namespace(), gateway.name())).or_default() |=
                    place == 0;
            }
        }
        winner.map(|at| self.all[at].tls.clone().map_err(|_| InvalidPolicy)).transpose()
    }

    pub(super) fn statuses(&self, now: Timestamp) -> Vec<Status> {
        self.all.iter().filter_map(|policy| policy.status(now)).collect()
    }
}
