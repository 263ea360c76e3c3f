//! Tells whether a Service's addresses are this controller's or another load balancer's, such as MetalLB's.
//!
//! A condition in the Service's status has a checksum of the addresses that were assigned. It is in the status, so that
//! a copy of the Service does not inherit it.

use std::net::IpAddr;

use isopod_api::fnv::fnv32a;
use isopod_api::keys::NODE_ADDRESSES;
use isopod_api::{Value, json};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// What the condition records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The addresses are this controller's.
    Assigned,
    /// The same, but someone has removed or reduced them once. That may have been an accident; twice is not.
    Restored,
    /// Another load balancer has the Service.
    Yielded,
}

impl Ownership {
    fn reason(self) -> &'static str {
        match self {
            Self::Assigned => "Assigned",
            Self::Restored => "Restored",
            Self::Yielded => "OtherLoadBalancer",
        }
    }
}

fn conditions(service: &Service) -> impl Iterator<Item = &Condition> {
    service.status.iter().flat_map(|status| status.conditions.iter().flatten())
}

fn condition(service: &Service) -> Option<&Condition> {
    conditions(service).find(|condition| condition.type_ == NODE_ADDRESSES)
}

fn message(addresses: &[IpAddr]) -> String {
    let text: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    format!("Served on {} node addresses (checksum {:08x})", text.len(), fnv32a(text.join(",").as_bytes()))
}

/// What the Service's condition says.
pub(super) fn recorded(service: &Service) -> Option<Ownership> {
    let reason = &condition(service)?.reason;
    [Ownership::Assigned, Ownership::Restored, Ownership::Yielded]
        .into_iter()
        .find(|one| one.reason() == reason)
}

/// What the condition should say, given the addresses that the Service has now.
pub(super) fn desired_ownership(service: &Service, is_node: &dyn Fn(IpAddr) -> bool) -> Ownership {
    let points = service.status.iter().flat_map(|status| &status.load_balancer);
    let points = points.flat_map(|balancer| balancer.ingress.iter().flatten());
    let Some(addresses) =
        points.map(|point| isopod_api::ip::parse(point.ip.as_ref()?)).collect::<Option<Vec<IpAddr>>>()
    else {
        return Ownership::Yielded;
    };
    let is_unchanged = condition(service).is_some_and(|condition| condition.message == message(&addresses));
    match recorded(service) {
        None if addresses.is_empty() || addresses.iter().any(|ip| is_node(*ip)) => Ownership::Assigned,
        Some(ownership) if is_unchanged => ownership,
        Some(Ownership::Assigned) if addresses.iter().all(|ip| is_node(*ip)) => Ownership::Restored,
        _ => Ownership::Yielded,
    }
}

/// `status.conditions` with this controller's set, or removed for `None`.
pub(super) fn with(service: &Service, ours: Option<(Ownership, &[IpAddr])>, now: Timestamp) -> Value {
    let ours = ours.map(|(ownership, addresses)| {
        let (status, message) = match ownership {
            Ownership::Yielded => ("False", "Another load balancer manages the addresses".to_owned()),
            _ => ("True", message(addresses)),
        };
        let since = condition(service).filter(|known| known.status == status);
        let since = since.map_or(now, |known| known.last_transition_time.0).strftime("%FT%TZ").to_string();
        json!({
            "type": NODE_ADDRESSES, "status": status, "reason": ownership.reason(), "message": message,
            "lastTransitionTime": since,
        })
    });
    let others = conditions(service).filter(|condition| condition.type_ != NODE_ADDRESSES);
    let all: Vec<Value> = others.map(|condition| json!(condition)).chain(ours).collect();
    json!((!all.is_empty()).then_some(all))
}
