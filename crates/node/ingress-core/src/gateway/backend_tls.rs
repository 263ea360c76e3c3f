//! BackendTLSPolicies, which make Gateways connect to a Service with TLS.

use super::conditions::{Condition, Parents};
use super::references::{GROUP, Referrer, is_core, resolved};
use crate::item::{Item, Kind, non_empty};
use crate::objects::{ClusterObjects, Lookup, Status};
use crate::tls::{BackendTls, SubjectAltName, Trust};
use isopod_api::json;
use isopod_api::view::gateway::{self, BackendTLSPolicy};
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
        let validation = item.view::<BackendTLSPolicy>().spec().validation();
        let cas = referrer.cas(validation.ca_certificate_refs(), "InvalidKind");
        let trust = match (non_empty(validation.well_known_ca_certificates()), cas.bundle) {
            (Some("System"), _) => Ok(Trust::System),
            (Some(_), _) => {
                Err(Condition::no("Accepted", "Invalid", "wellKnownCACertificates must be System"))
            }
            (None, Some(bundle)) => Ok(Trust::Bundle(bundle)),
            (None, None) => {
                Err(Condition::no("Accepted", "NoValidCACertificate", "no CA certificate is valid"))
            }
        };
        let name = |name: &gateway::SubjectAltName| match name.type_() {
            "URI" => SubjectAltName::Uri(name.uri().to_owned()),
            _ => SubjectAltName::Dns(name.hostname().to_owned()),
        };
        let tls = trust.map(|trust| BackendTls {
            server_name: non_empty(validation.hostname()).map(str::to_owned),
            trust,
            subject_alt_names: validation.subject_alt_names().iter().map(name).collect(),
            client_certificate: None,
        });
        Self { item, tls, resolved: cas.unresolved.unwrap_or_else(resolved), ancestors: BTreeMap::new() }
    }

    fn status(&self, now: Timestamp) -> Option<Status> {
        let has_options = !self.item.view::<BackendTLSPolicy>().spec().options().is_empty();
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
            for target in item
                .view::<BackendTLSPolicy>()
                .spec()
                .target_refs()
                .iter()
                .filter(|target| is_core(target.as_object_reference(), "Service"))
            {
                let name = target.name();
                by_target
                    .entry((item.namespace(), name, non_empty(target.section_name())))
                    .or_default()
                    .push(at);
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
