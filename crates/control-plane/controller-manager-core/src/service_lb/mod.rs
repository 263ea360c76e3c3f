//! Services of type LoadBalancer without a cloud provider. Node addresses serve as the load balancer's addresses,
//! because kube-proxy also serves the Service's ports on them, unless there is a [`Pool`].
//!
//! The finalizer, events and node selection match upstream's staging/src/k8s.io/cloud-provider/controllers/service.
//! Deliberate differences:
//! - A Service whose port is taken by another Service stays pending, as it would if a cloud provider rejected it.
//! - With `externalTrafficPolicy: Local`, only nodes with a serving endpoint are listed, because no external load
//!   balancer runs health checks against them. While a Service's selector yields none, all nodes are listed, so that
//!   it is not pending for lack of pods.
//! - `loadBalancerIP`, or MetalLB's annotation, selects one of the nodes' addresses. Any other value causes a warning, and all are listed.
//! - A Service whose addresses another load balancer sets is left to it.

mod ownership;
mod pool;
mod range;
#[cfg(test)]
mod tests;
mod wishes;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::{IPFamily, Node, NodeSpec, Service, ServiceType};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::{Value, json};
use isopod_rules::load_balancer::{addresses as current, is_excluded, is_local};
use isopod_rules::messages::controllers::PORT_OF_SERVICE;
use isopod_rules::node::is_ready;
use jiff::Timestamp;

use crate::meta::{key, reference};
use crate::plan::{Action, Event, PatchKind, Plan, Tail, Target, Tolerate};
use ownership::{Origin, Ownership};
pub use pool::{Assignment, History, Pool, Probes, Step};
pub use range::{InvalidRange, PoolRange};
use wishes::Requested;
pub use wishes::SharingTerms;

/// Keeps a deleted Service until its load balancer is gone.
pub const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Interval between events for a Service that waits for a port: upstream's maximum retry delay.
const RETRY: Duration = Duration::from_secs(300);

/// The cluster state that one LoadBalancer Service is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// All nodes.
    pub nodes: Vec<Arc<Node>>,
    /// The Service's EndpointSlices, used with `externalTrafficPolicy: Local`.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// Services that want one of the same [`ports`]; the Service itself may be among them.
    pub others: Vec<Arc<Service>>,
    /// The Service's addresses from the pool, if that [serves](Pool::serves) it.
    pub assignment: Option<Assignment>,
    /// The current time.
    pub now: Timestamp,
}

fn is_balanced(service: &Service) -> bool {
    service.spec().type_() == ServiceType::LoadBalancer
}

fn is_held(service: &Service) -> bool {
    service.finalizers().contains(FINALIZER)
}

fn is_yielded(service: &Service) -> bool {
    ownership::recorded(service) == Some(Ownership::Yielded)
}

/// Whether this controller provides the Service's load balancer. One with a `loadBalancerClass` has another.
fn is_wanted(service: &Service) -> bool {
    let class = service.spec().load_balancer_class();
    is_balanced(service) && class.is_none() && !service.deleting() && !is_yielded(service)
}

/// Whether the Service needs reconciling by this controller.
pub fn concerns(service: &Service) -> bool {
    is_wanted(service) || is_held(service) && !is_yielded(service)
}

/// The ports that the Service wants on the nodes, as `80/TCP`.
pub fn ports(service: &Service) -> Vec<String> {
    if !is_wanted(service) {
        return Vec::new();
    }
    let ports = service.spec().ports().iter();
    ports.map(|port| format!("{}/{}", port.port(), crate::endpointslice::protocol(port.protocol()))).collect()
}

/// Reconciles one Service.
pub fn reconcile(service: &Service, view: &View) -> Plan {
    let held = is_held(service);
    if !is_wanted(service) {
        let over = concerns(service) && (service.deleting() || !is_balanced(service));
        return if over { release(service, view.now) } else { Plan::nothing() };
    }
    let nodes: BTreeSet<IpAddr> = view.nodes.iter().flat_map(|node| node_addresses(node)).collect();
    let ownership = ownership::desired_ownership(service, &|ip| nodes.contains(&ip));
    if ownership == Ownership::Yielded {
        return yield_to_other(service, view);
    }
    let taken = view.others.iter().find_map(|other| Some((other, taken_by(service, other)?)));
    let taken = taken.filter(|_| view.assignment.is_none());
    let (origin, addresses, unmet) = match view.assignment.clone() {
        Some(Assignment { addresses, shortfall }) => (Origin::Pool, addresses, shortfall),
        None if taken.is_some() => (Origin::Nodes, Vec::new(), None),
        None => {
            let mut addresses = addresses(service, view);
            let unmet = select_requested(service, &mut addresses, &nodes);
            (Origin::Nodes, addresses, unmet)
        }
    };
    let current = current(service);
    let mut plan = Plan::nothing();
    let is_recorded = ownership::recorded(service) == Some(ownership) && ownership::origin(service) == origin;
    if !held || addresses != current || !is_recorded {
        let conditions = ownership::with(service, Some((ownership, origin, &addresses)), view.now);
        let mut action = write(service, status(&addresses, conditions), true);
        let about = || reference(service);
        if !held {
            let event = Event::normal(about(), "EnsuringLoadBalancer", "Ensuring load balancer");
            action = action.ok_event(event);
        }
        // The EndpointSlices of a Service without a selector are created after it, as the ingress controller does.
        let awaits_slices = !held && is_local(service) && service.spec().selector().is_empty();
        if taken.is_none() && ((origin == Origin::Nodes && !awaits_slices) || !addresses.is_empty()) {
            action = action.ok_event(if addresses.is_empty() {
                let text = "There are no available nodes for LoadBalancer";
                Event::warning(about(), "UnAvailableLoadBalancer", text)
            } else if current.is_empty() {
                Event::normal(about(), "EnsuredLoadBalancer", "Ensured load balancer")
            } else {
                Event::normal(about(), "UpdatedLoadBalancer", "Updated load balancer with new hosts")
            });
        }
        plan.push(action);
    }
    if let Some((other, port)) = taken {
        let text = format!(
            "Error syncing load balancer: failed to ensure load balancer: {}",
            PORT_OF_SERVICE.fill([&port, &key(other.as_ref())])
        );
        plan.note(Event::warning(reference(service), "SyncLoadBalancerFailed", text));
        plan.requeue(RETRY);
    }
    if let Some(text) = unmet {
        plan.note(Event::warning(reference(service), "LoadBalancerIPNotAssigned", text));
        plan.requeue(RETRY);
    }
    plan
}

/// Reconciles a Service while the controller is disabled. It keeps the addresses that it has got until it is deleted, or
/// until another load balancer replaces or adopts them, which the nodes must then not announce.
pub fn reconcile_abandoned(service: &Service, view: &View) -> Plan {
    if ownership::recorded(service).is_none() || is_yielded(service) {
        Plan::nothing()
    } else if ownership::desired_ownership(service, &|_| false) == Ownership::Yielded
        || wishes::is_of_metallb(service)
    {
        yield_to_other(service, view)
    } else if service.deleting() || !is_balanced(service) {
        release(service, view.now)
    } else {
        Plan::nothing()
    }
}

/// Keeps only the requested addresses in their IP families. Returns why not, if one is not among them.
fn select_requested(
    service: &Service,
    addresses: &mut Vec<IpAddr>,
    nodes: &BTreeSet<IpAddr>,
) -> Option<String> {
    let request = Requested::of(service)?;
    let requested = match request.addresses() {
        Ok(requested) => requested,
        Err(why) => return Some(request.refusal(why)),
    };
    let Some(missing) = requested.iter().find(|ip| !addresses.contains(ip)) else {
        addresses.retain(|ip| requested.iter().all(|one| one == ip || one.is_ipv4() != ip.is_ipv4()));
        return None;
    };
    Some(request.refusal(if !has_family(service, *missing) {
        "the Service does not have its IP family"
    } else if nodes.contains(missing) {
        "its node is not ready, is excluded from load balancers, or has no endpoint that the traffic policy allows"
    } else {
        "it is not the address of a node, and the servers have no --load-balancer-pool"
    }))
}

/// Removes the addresses and the finalizer of a Service that no longer needs a load balancer.
fn release(service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let event = |reason, text: &str| Event::normal(reference(service), reason, text);
    plan.push(
        write(service, status(&[], ownership::with(service, None, now)), false)
            .ok_event(event("DeletingLoadBalancer", "Deleting load balancer"))
            .ok_event(event("DeletedLoadBalancer", "Deleted load balancer"))
            .tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
    );
    plan
}

/// Leaves the addresses to the load balancer that has set them.
fn yield_to_other(service: &Service, view: &View) -> Plan {
    // A cloud controller manager uses the same finalizer, and removes it. k3s sets provider IDs without having one.
    let mut providers = view.nodes.iter().filter_map(|node| node.spec().field(NodeSpec::PROVIDER_ID).get());
    let hold = is_held(service) && providers.any(|id| !id.starts_with("k3s://"));
    let conditions = ownership::with(service, Some((Ownership::Yielded, Origin::Nodes, &[])), view.now);
    let text =
        "Another load balancer has changed the Service's addresses, so the nodes' addresses are not assigned";
    let mut plan = Plan::nothing();
    plan.push(write(service, json!({"conditions": conditions}), hold).ok_event(Event::normal(
        reference(service),
        "OtherLoadBalancer",
        text,
    )));
    plan
}

fn status(addresses: &[IpAddr], conditions: Value) -> Value {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
    json!({"loadBalancer": {"ingress": (!ingress.is_empty()).then_some(ingress)}, "conditions": conditions})
}

/// Patches the status and sets the finalizer in one write, which fails if the Service has changed.
fn write(service: &Service, status: Value, hold: bool) -> Action {
    let mut finalizers: Vec<&str> =
        service.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).collect();
    finalizers.extend(hold.then_some(FINALIZER));
    let body = json!({
        "metadata": {
            "resourceVersion": service.metadata().resource_version(),
            "finalizers": (!finalizers.is_empty()).then_some(finalizers),
        },
        "status": status,
    });
    let text = "Error syncing load balancer: failed to update load balancer status: ";
    Action::patch_status(Target::of(service), PatchKind::Merge, body)
        .err_event(Event::warning(reference(service), "SyncLoadBalancerFailed", text).tail(Tail::Error))
}

/// Whether the Service is served in the family of an address.
fn has_family(service: &Service, ip: IpAddr) -> bool {
    let wanted = if ip.is_ipv4() { IPFamily::IPv4 } else { IPFamily::IPv6 };
    let families = service.spec().ip_families();
    !families.is_set() || families.iter().any(|family| family == wanted)
}

/// The port that the Service loses to the other one. A Service that has addresses keeps them; otherwise the older one
/// wins, even if it is itself waiting.
fn taken_by(service: &Service, other: &Service) -> Option<String> {
    let rank = |service: &Service| (current(service).is_empty(), service.created(), key(service));
    if service.uid() == other.uid() || rank(other) > rank(service) {
        return None;
    }
    let (one, two) = (service.spec().ip_families(), other.spec().ip_families());
    if one.is_set() && two.is_set() && !one.iter().any(|family| two.as_slice().contains(family)) {
        return None;
    }
    let others = ports(other);
    ports(service).into_iter().find(|port| others.contains(port))
}

/// The addresses of the nodes that take traffic for the Service, by the names of the nodes.
fn addresses(service: &Service, view: &View) -> Vec<IpAddr> {
    let with_endpoint = is_local(service).then(|| nodes_with_endpoint(&view.slices));
    let has_selector = service.spec().selector().is_set();
    let with_endpoint = with_endpoint.filter(|nodes| !nodes.is_empty() || !has_selector);
    let takes = |node: &&Arc<Node>| {
        is_eligible(node) && with_endpoint.as_ref().is_none_or(|nodes| nodes.contains(node.name()))
    };
    let mut nodes: Vec<&Arc<Node>> = view.nodes.iter().filter(takes).collect();
    nodes.sort_unstable_by_key(|node| node.name());
    let mut found = Vec::new();
    for ip in nodes.into_iter().flat_map(|node| node_addresses(node)) {
        if has_family(service, ip) && !found.contains(&ip) {
            found.push(ip);
        }
    }
    found
}

/// A node's addresses, external ones first. Behind NAT, packets for those arrive at the internal ones, so kube-proxy
/// needs both.
fn node_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let all = || node.status().addresses().iter();
    let of = move |kind: &'static str| all().filter(move |address| address.type_() == kind);
    of("ExternalIP").chain(of("InternalIP")).filter_map(|address| isopod_api::ip::parse(address.address()))
}

/// The nodes with an endpoint that is ready, or terminating but still serving. kube-proxy stops serving an address as
/// soon as it is not listed, which would refuse a node's clients during its pod's whole grace period.
fn nodes_with_endpoint(slices: &[Arc<EndpointSlice>]) -> BTreeSet<&str> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints().iter());
    let serving = endpoints.filter(|endpoint| {
        let conditions = endpoint.conditions();
        let is_draining = conditions.terminating() == Some(true) && conditions.serving() != Some(false);
        conditions.ready() != Some(false) || is_draining
    });
    serving.filter_map(|endpoint| endpoint.node_name()).collect()
}

/// Whether a node accepts external traffic: it is ready, not about to be removed, and not excluded by its label.
fn is_eligible(node: &Node) -> bool {
    is_ready(node) && !is_excluded(node)
}

/// The node properties that affect load balancers; other node changes can be ignored.
pub fn facts(node: &Node) -> (bool, Vec<IpAddr>) {
    (is_eligible(node), node_addresses(node).collect())
}
