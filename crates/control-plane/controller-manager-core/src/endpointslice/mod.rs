//! The EndpointSlice controller, for Services with a selector.
//!
//! Invariant: an existing endpoint stays in its slice, and a change touches as few slices as possible, because every
//! slice update is sent to every node. Matches upstream's staging/src/k8s.io/endpointslice reconciler. The trigger time
//! annotation derives from the timestamps of the pods and the Service instead of being tracked.

pub mod diff;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{IPFamily, ObjectReference, Pod, Protocol, Service, ServicePort};
use isopod_api::view::discovery::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{OneOf, View as _};
use isopod_rules::pod::long_running;
use jiff::Timestamp;

use crate::meta::{non_empty, reference, set_annotation};
use crate::plan::{Event, Observation, Plan};
use crate::pods;
use diff::{DesiredEndpoints, Template};

pub use isopod_api::well_known::{
    ENDPOINT_SLICE_CONTROLLER as CONTROLLER, ENDPOINT_SLICE_MANAGED_BY as MANAGED_BY, SERVICE_NAME,
};
pub use isopod_rules::labels::service_selector as selector;

/// Label of the slices and Endpoints of headless Services.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// Annotation with the time of the change that led to this version.
pub const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// The cluster state that one Service's EndpointSlices are reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// Pods that the selector selects.
    pub pods: Vec<Arc<Pod>>,
    /// Zones of the nodes of those pods; a node that does not exist is missing.
    pub zones: BTreeMap<String, Option<String>>,
    /// Slices of the Service that this controller manages.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// Slices that mirror the Service's Endpoints.
    pub mirrored: Vec<Arc<EndpointSlice>>,
    /// Each zone's share of CPU, for Services with [Topology Aware Routing](zones::wanted).
    pub shares: zones::Shares,
    /// Topology Aware Routing was switched off since the last pass.
    pub was_topology_aware: bool,
}

/// Whether the Service has no cluster IP.
pub fn is_headless(service: &Service) -> bool {
    service.spec().cluster_ip() == "None"
}

/// Reconciles the EndpointSlices of one Service.
pub fn reconcile(service: &Service, view: &View) -> Plan {
    if selector(service).is_none() {
        return hand_over(service, view);
    }
    let mut plan = Plan::nothing();
    let families = address_types(service);
    let (own, foreign): (Vec<_>, Vec<_>) =
        view.slices.iter().cloned().partition(|slice| slice.controlled_by(service.uid()));
    let mut writes =
        diff::Writes { foreign, is_owner_deleted: service.deleting(), ..diff::Writes::default() };
    for slice in &own {
        if !families.contains(&slice.address_type().text()) {
            writes.deletes.push(slice.clone());
        }
    }
    let trigger = trigger_time(service, &view.pods);
    for family in families {
        let mut desired = DesiredEndpoints::default();
        for pod in &view.pods {
            if pods::is_terminal(pod) || addresses(pod, family).is_empty() {
                continue;
            }
            let zone = view.zones.get(pods::node(pod));
            let Some(zone) = zone.cloned().or_else(|| publishes_unready(service).then_some(None)) else {
                // The node is deleted or not cached yet: skip the pod and retry.
                plan.retry = true;
                continue;
            };
            desired.add(
                ports(service, pod),
                endpoint(service, pod, family, zone.filter(|zone| !zone.is_empty())),
            );
        }
        let existing: Vec<_> =
            own.iter().filter(|slice| slice.address_type().text() == family).cloned().collect();
        if zones::wanted(service) {
            let event = share_out(service, family, &mut desired, &existing, &view.shares);
            event.into_iter().for_each(|event| plan.note(event));
        } else if view.was_topology_aware && has_hints(&existing) {
            let text = format!("Topology Aware Hints has been disabled, addressType: {family}");
            plan.note(Event::warning(reference(service), "TopologyAwareHintsDisabled", text));
        }
        let template = template(service, family, trigger);
        let changes = diff::slices(&template, desired, &existing);
        plan.observations.push(Observation::EndpointSlicesSynced(changes.counts));
        writes.extend(changes);
    }
    plan.steps.extend(writes.into_steps(&failure(service)));
    plan
}

/// Deletes the slices of a Service that has lost its selector, each only once a mirrored slice serves its address type,
/// so that traffic has no gap. Upstream keeps them for ever.
fn hand_over(service: &Service, view: &View) -> Plan {
    let is_replaced = |slice: &EndpointSlice| {
        view.mirrored.iter().any(|mirror| !mirror.deleting() && mirror.address_type() == slice.address_type())
    };
    let own = view.slices.iter().filter(|slice| slice.controlled_by(service.uid()) && !slice.deleting());
    let deletes = own.filter(|slice| is_replaced(slice)).cloned().collect();
    let mut plan = Plan::nothing();
    plan.steps.extend(diff::Writes { deletes, ..diff::Writes::default() }.into_steps(&failure(service)));
    plan
}

fn failure(service: &Service) -> Event {
    Event::warning(
        reference(service),
        "FailedToUpdateEndpointSlices",
        format!("Error updating Endpoint Slices for Service {}/{}: ", service.namespace(), service.name()),
    )
}

/// Sets the zone hints of the endpoints, and returns the event to record.
fn share_out(
    service: &Service,
    family: &str,
    desired: &mut DesiredEndpoints,
    existing: &[Arc<EndpointSlice>],
    shares: &zones::Shares,
) -> Option<Event> {
    match zones::spread(&mut desired.endpoints(), existing, shares) {
        Ok(()) if has_hints(existing) => None,
        Ok(()) => {
            let text = format!("Topology Aware Hints has been enabled, addressType: {family}");
            Some(Event::normal(reference(service), "TopologyAwareHintsEnabled", text))
        }
        Err(why) => {
            let text = format!("{why}, addressType: {family}");
            Some(Event::warning(reference(service), "TopologyAwareHintsDisabled", text))
        }
    }
}

fn has_hints(slices: &[Arc<EndpointSlice>]) -> bool {
    let mut endpoints = slices.iter().flat_map(|slice| slice.endpoints().iter());
    endpoints.any(|endpoint| zones::hinted(endpoint).is_some())
}

fn publishes_unready(service: &Service) -> bool {
    service.spec().publish_not_ready_addresses()
}

/// The Service's address types: `IPv4`, `IPv6` or both.
fn address_types(service: &Service) -> BTreeSet<&'static str> {
    let spec = service.spec();
    let mut found: BTreeSet<&'static str> = spec
        .ip_families()
        .iter()
        .map(|family| if family == IPFamily::IPv6 { "IPv6" } else { "IPv4" })
        .collect();
    if found.is_empty() {
        let address = spec.cluster_ip();
        found.insert(if isopod_api::ip::is_ipv6(address) { "IPv6" } else { "IPv4" });
    }
    found
}

/// The pod's addresses of one family, in canonical form.
pub(crate) fn addresses(pod: &Pod, family: &str) -> Vec<String> {
    let status = pod.status();
    let listed = status.pod_ips().iter().map(|address| address.ip());
    listed
        .chain(status.pod_ips().is_empty().then(|| status.pod_ip()))
        .map(|ip| isopod_api::ip::parse(ip).map_or_else(|| ip.to_owned(), |ip| ip.to_string()))
        .filter(|ip| !ip.is_empty() && ip.contains(':') == (family == "IPv6"))
        .collect()
}

/// The number behind a Service port's target in a pod; `None` if the pod has no port of that name.
pub(crate) fn target_port(pod: &Pod, port: &ServicePort) -> Option<i64> {
    let Some(name) = port.target_port().as_str() else {
        return Some(port.target_port().as_i64().filter(|number| *number != 0).unwrap_or(port.port()));
    };
    long_running(pod.spec())
        .flat_map(|container| container.ports())
        .find(|p| !name.is_empty() && p.name() == name && protocol(p.protocol()) == protocol(port.protocol()))
        .map(|p| p.container_port())
}

/// The protocol of a port, which is TCP unless it is set.
pub(crate) fn protocol(field: &OneOf<Protocol>) -> &str {
    field.if_set().map_or(Protocol::TCP.as_str(), OneOf::text)
}

fn ports(service: &Service, pod: &Pod) -> Vec<EndpointPort> {
    let wanted = service.spec().ports();
    wanted
        .iter()
        .filter_map(|port| {
            Some(
                EndpointPort::default()
                    .with(EndpointPort::NAME, port.name())
                    .with(EndpointPort::PORT, target_port(pod, port)?)
                    .with(EndpointPort::PROTOCOL, protocol(port.protocol()))
                    .with(EndpointPort::APP_PROTOCOL, port.app_protocol()),
            )
        })
        .collect()
}

/// The host name that DNS gives a pod of a headless Service.
pub(crate) fn host_name(service: &Service, pod: &Pod) -> Option<String> {
    let is_member = pod.spec().subdomain() == service.name() && service.namespace() == pod.namespace();
    non_empty(pod.spec().hostname()).filter(|_| is_member)
}

/// A reference to a pod as endpoints carry it.
pub(crate) fn pod_reference(pod: &Pod) -> ObjectReference {
    ObjectReference::default()
        .with(ObjectReference::KIND, "Pod")
        .with_or_omit(ObjectReference::NAMESPACE, pod.namespace())
        .with_or_omit(ObjectReference::NAME, pod.name())
        .with_or_omit(ObjectReference::UID, pod.uid())
}

fn endpoint(service: &Service, pod: &Pod, family: &str, zone: Option<String>) -> Endpoint {
    let serving = pods::is_ready(pod);
    let terminating = pod.deleting();
    let ready = publishes_unready(service) || (serving && !terminating);
    let node = Some(pods::node(pod)).filter(|node| !node.is_empty()).map(str::to_owned);
    Endpoint::default()
        .with(Endpoint::ADDRESSES, addresses(pod, family))
        .with(
            Endpoint::CONDITIONS,
            EndpointConditions::default()
                .with(EndpointConditions::READY, ready)
                .with(EndpointConditions::SERVING, serving)
                .with(EndpointConditions::TERMINATING, terminating),
        )
        .with(Endpoint::HINTS, if ready { hints(service, zone.as_deref(), node.as_deref()) } else { None })
        .with(Endpoint::HOSTNAME, host_name(service, pod))
        .with(Endpoint::NODE_NAME, node)
        .with(Endpoint::TARGET_REF, pod_reference(pod))
        .with(Endpoint::ZONE, zone)
}

/// The endpoint's topology hints, for Services with `trafficDistribution`.
fn hints(service: &Service, zone: Option<&str>, node: Option<&str>) -> Option<EndpointHints> {
    let distribution = service.spec().traffic_distribution()?;
    let for_zones = || zone.map(|zone| vec![ForZone::default().with(ForZone::NAME, zone)]);
    match distribution {
        "PreferClose" | "PreferSameZone" => {
            Some(EndpointHints::default().with(EndpointHints::FOR_ZONES, for_zones()?))
        }
        "PreferSameNode" => Some(
            EndpointHints::default()
                .with(EndpointHints::FOR_NODES, [ForNode::default().with(ForNode::NAME, node?)])
                .with(EndpointHints::FOR_ZONES, for_zones()),
        ),
        _ => None,
    }
}

fn template(service: &Service, family: &str, trigger: Option<Timestamp>) -> Template {
    let mut metadata = ObjectMeta::default().with(ObjectMeta::LABELS, service.labels());
    let labels = metadata.labels_mut();
    labels.remove_key(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS, "");
    }
    labels.insert(SERVICE_NAME, service.name());
    labels.insert(MANAGED_BY, CONTROLLER);
    if let Some(at) = trigger {
        set_annotation(&mut metadata, TRIGGER_TIME, at.to_string());
    }
    let slice = diff::empty_slice(service, service.name(), family, &metadata);
    Template { slice, own_annotations: false, capacity: diff::MAX_ENDPOINTS_PER_SLICE }
}

/// The latest change that the endpoints show: a pod that became ready or unready, or the Service itself.
pub(crate) fn trigger_time(service: &Service, pods: &[Arc<Pod>]) -> Option<Timestamp> {
    pods.iter()
        .filter_map(|pod| pods::condition(pod, "Ready")?.last_transition_time().get())
        .chain(service.created())
        .max()
}

#[cfg(test)]
mod tests;
