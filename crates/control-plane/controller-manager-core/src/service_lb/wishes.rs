//! What a Service asks of its addresses, in its spec or with MetalLB's annotations.

use std::fmt::Display;
use std::net::IpAddr;

use isopod_api::keys::{DEDICATED_GATEWAY, INGRESS_MANAGER};
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Service;
use isopod_rules::load_balancer::{FIXED_ADDRESSES, is_local};

use super::ports;
use crate::meta::key;

/// Services with the same value may share an address.
const SHARING_KEY: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];
/// MetalLB sets it on the Services that have its addresses.
const METALLB_POOL: [&str; 2] =
    ["metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool"];
/// The tenant of the ingress controller's shared ports, which are several Services with one address.
pub(super) const INGRESS: &str = "ingress";

/// Whom a Service's addresses belong to: [`INGRESS`], or its key.
pub(super) fn tenant(service: &Service) -> String {
    let labels = service.labels();
    let is_shared = service.namespace() == "kube-system"
        && labels.get("app.kubernetes.io/managed-by").is_some_and(|manager| manager == INGRESS_MANAGER)
        && !labels.contains_key(DEDICATED_GATEWAY);
    if is_shared { INGRESS.to_owned() } else { key(service) }
}

/// Whether MetalLB has taken the Service. It keeps addresses that are in one of its pools, so they need not change.
pub(super) fn is_of_metallb(service: &Service) -> bool {
    annotation(service, METALLB_POOL).is_some()
}

fn annotation<'a>(service: &'a Service, keys: [&'static str; 2]) -> Option<(&'static str, &'a str)> {
    keys.into_iter()
        .find_map(|key| Some((key, service.annotations().get(key).filter(|text| !text.is_empty())?)))
}

/// The addresses that a Service names.
#[derive(Clone, Copy)]
pub(super) struct Requested<'a> {
    field: &'static str,
    text: &'a str,
}

impl<'a> Requested<'a> {
    /// `loadBalancerIP` takes precedence over the annotation.
    pub(super) fn of(service: &'a Service) -> Option<Self> {
        let in_spec = Some(service.spec().load_balancer_ip()).filter(|text| !text.is_empty());
        let (field, text) = in_spec
            .map(|text| ("spec.loadBalancerIP", text))
            .or_else(|| annotation(service, FIXED_ADDRESSES))?;
        Some(Self { field, text })
    }

    pub(super) fn addresses(self) -> Result<Vec<IpAddr>, &'static str> {
        let all: Result<Vec<IpAddr>, _> = self.text.split(',').map(|text| text.trim().parse()).collect();
        match all.as_deref() {
            Ok([one]) => Ok(vec![*one]),
            Ok([one, other]) if one.is_ipv4() != other.is_ipv4() => Ok(vec![*one, *other]),
            Ok(_) => Err("it has several addresses of one IP family"),
            Err(_) => Err("it is not an IP address"),
        }
    }

    /// The text of the event.
    pub(super) fn refusal(self, why: impl Display) -> String {
        format!("{} {:?} is not assigned: {why}", self.field, self.text)
    }
}

/// The valid addresses that a Service names.
pub(super) fn requested(service: &Service) -> Vec<IpAddr> {
    Requested::of(service).and_then(|requested| requested.addresses().ok()).unwrap_or_default()
}

/// What decides with whom a Service may share an address.
#[derive(Debug, PartialEq, Eq)]
pub struct SharingTerms {
    key: Option<String>,
    ports: Vec<String>,
    is_local: bool,
}

impl SharingTerms {
    /// Those of a Service.
    pub fn of(service: &Service) -> Self {
        let key = annotation(service, SHARING_KEY).map(|(_, key)| key.to_owned());
        Self { key, ports: ports(service), is_local: is_local(service) }
    }
}

/// MetalLB's rule: the same key, no common port, and pods on the same nodes if only those get traffic. A key on one of
/// the ingress's Services, which are among `all`, counts for each.
pub(super) fn may_share(one: &Service, other: &Service, all: &[&Service]) -> bool {
    let sharing_key = |service: &Service| {
        let is_ingress = tenant(service) == INGRESS;
        let siblings = all.iter().copied().filter(|other| is_ingress && tenant(other) == INGRESS);
        std::iter::once(service)
            .chain(siblings)
            .find_map(|own| annotation(own, SHARING_KEY))
            .map(|(_, key)| key.to_owned())
    };
    let pods = |service: &Service| service.spec().selector().if_set().filter(|_| is_local(service)).cloned();
    sharing_key(one).is_some_and(|key| sharing_key(other) == Some(key))
        && pods(one) == pods(other)
        && !ports(one).iter().any(|port| ports(other).contains(port))
}
