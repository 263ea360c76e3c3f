//! Endpoints (the legacy form) of Services with a selector.
//!
//! Addresses are packed into subsets of equal ports as upstream's RepackSubsets does, in canonical order, and cut at
//! 1,000 addresses with the over-capacity annotation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, IPFamily, Pod, Service,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Field, List, View};

use crate::endpointslice::{
    HEADLESS, TRIGGER_TIME, addresses, host_name, is_headless, pod_reference, protocol, selector,
    target_port, trigger_time,
};
use crate::meta::{non_empty, reference, set_annotation, set_label};
use crate::plan::{Action, Event, Plan, Tail, Target, Tolerate};
use crate::pods;
use crate::template::semantically_equal;

/// The maximum number of addresses in one Endpoints object.
pub const MAX_ADDRESSES: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpoint-controller";
/// The annotation of Endpoints that serve as a lock for leader election.
pub(crate) const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Reconciles the Endpoints of one Service; `service` is `None` once it is deleted.
pub fn reconcile(service: Option<&Service>, pods: &[Arc<Pod>], current: Option<&Endpoints>) -> Plan {
    let mut plan = Plan::nothing();
    let Some(service) = service else {
        if let Some(current) = current.filter(|c| c.labels().get(MANAGED_BY).is_some_and(|m| m == CONTROLLER))
        {
            plan.push(Action::delete_at(Target::of(current), non_empty(current.uid())));
        }
        return plan;
    };
    if selector(service).is_none() || (pods.is_empty() && current.is_some_and(is_written_by_hand)) {
        return plan;
    }
    let mut subsets = subsets(service, pods);
    let truncated = truncate(&mut subsets);
    let mut wanted =
        current.cloned().unwrap_or_else(|| Endpoints::named(service.namespace(), service.name()));
    wanted.set_or_omit(Endpoints::SUBSETS, subsets);
    wanted.metadata_mut().set(ObjectMeta::LABELS, service.labels());
    if is_headless(service) {
        set_label(wanted.metadata_mut(), HEADLESS, "");
    } else {
        wanted.metadata_mut().labels_mut().remove_key(HEADLESS);
    }
    set_label(wanted.metadata_mut(), MANAGED_BY, CONTROLLER);
    if truncated {
        set_annotation(wanted.metadata_mut(), OVER_CAPACITY, "truncated");
    } else if let Some(annotations) = wanted.metadata_mut().field_mut(ObjectMeta::ANNOTATIONS) {
        annotations.remove_key(OVER_CAPACITY);
    }
    if current.is_some_and(|current| semantically_equal(current, &wanted)) {
        return plan;
    }
    if let Some(at) = trigger_time(service, pods) {
        set_annotation(wanted.metadata_mut(), TRIGGER_TIME, at.to_string());
    }
    let failed = |reason, text: &str| {
        Event::warning(
            reference(&wanted),
            reason,
            format!("{text} {}/{}: ", service.namespace(), service.name()),
        )
        .tail(Tail::Error)
    };
    plan.push(if current.is_some() {
        Action::update(&wanted).err_event(failed("FailedToUpdateEndpoint", "Failed to update endpoint"))
    } else {
        Action::create(&wanted)
            .err_event(failed("FailedToCreateEndpoint", "Failed to create endpoint for service"))
            // If they exist, the cache is behind, and its update triggers another pass.
            .tolerating(Tolerate { terminating: true, already_exists: true, ..Tolerate::default() })
    });
    plan
}

/// Whether Endpoints have addresses, none of which is a pod's. Upstream does not notice such an edit, and the usual way to
/// scrape a component outside the cluster relies on that.
fn is_written_by_hand(endpoints: &Endpoints) -> bool {
    let mut addresses = endpoints.subsets().iter().flat_map(|subset| subset.addresses()).peekable();
    addresses.peek().is_some() && addresses.all(|address| address.target_ref().kind() != "Pod")
}

/// Deletes Endpoints that existed when the controller started and have no Service, unless they are a leader lock.
pub fn delete_leftover(endpoints: &Endpoints) -> Plan {
    let mut plan = Plan::nothing();
    if !endpoints.annotations().contains_key(LEADER) {
        plan.push(Action::delete(endpoints));
    }
    plan
}

type Ready = bool;
type Addresses = BTreeMap<(String, String), (Ready, EndpointAddress)>;

/// The family of a Service's first address.
fn family(service: &Service) -> &'static str {
    let spec = service.spec();
    let is_ipv6 = spec
        .ip_families()
        .first()
        .map_or_else(|| isopod_api::ip::is_ipv6(spec.cluster_ip()), |family| family == IPFamily::IPv6);
    if is_ipv6 { "IPv6" } else { "IPv4" }
}

fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Vec<EndpointSubset> {
    let spec = service.spec();
    let publish = spec.publish_not_ready_addresses();
    let ports = spec.ports();
    let mut by_port: BTreeMap<Option<PortKey>, Addresses> = BTreeMap::new();
    for pod in pods {
        if pods::is_terminal(pod) || (pod.deleting() && !publish) {
            continue;
        }
        let Some(ip) = addresses(pod, family(service)).into_iter().next() else { continue };
        let address = EndpointAddress::default()
            .with(EndpointAddress::IP, ip)
            .with(EndpointAddress::HOSTNAME, host_name(service, pod))
            .with(EndpointAddress::NODE_NAME, non_empty(pods::node(pod)))
            .with(EndpointAddress::TARGET_REF, pod_reference(pod));
        let ready = publish || pods::is_ready(pod);
        let mut add = |port: Option<PortKey>| {
            let key = (address.ip().to_owned(), pod.uid().to_owned());
            by_port.entry(port).or_default().insert(key, (ready, address.clone()));
        };
        if ports.is_empty() && is_headless(service) {
            add(None);
        }
        for port in ports {
            if let Some(number) = target_port(pod, port) {
                add(Some(PortKey {
                    port: number,
                    protocol: protocol(port.protocol()).to_owned(),
                    name: port.name().to_owned(),
                    app_protocol: port.app_protocol().map(str::to_owned),
                }));
            }
        }
    }
    pack(by_port)
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PortKey {
    port: i64,
    protocol: String,
    name: String,
    app_protocol: Option<String>,
}

/// Identifies a set of addresses: the IP, pod and readiness of each.
type AddressSet = Vec<(String, String, Ready)>;

/// Brings subsets into the form that [`pack`] produces. An address that is listed as ready and as not ready is not.
pub(crate) fn repack(subsets: &[EndpointSubset]) -> Vec<EndpointSubset> {
    let mut by_port: BTreeMap<Option<PortKey>, Addresses> = BTreeMap::new();
    for subset in subsets {
        let key = |port: &EndpointPort| PortKey {
            port: port.port(),
            protocol: protocol(port.protocol()).to_owned(),
            name: port.name().to_owned(),
            app_protocol: port.app_protocol().map(str::to_owned),
        };
        let mut ports: Vec<_> = subset.ports().iter().map(key).map(Some).collect();
        if ports.is_empty() {
            ports.push(None);
        }
        for port in ports {
            let ready = subset.addresses().iter().map(|address| (address, true));
            let unready = subset.not_ready_addresses().iter().map(|address| (address, false));
            for (address, ready) in ready.chain(unready) {
                let uid = address.target_ref().uid().to_owned();
                let known = by_port.entry(port.clone()).or_default().entry((address.ip().to_owned(), uid));
                known.or_insert_with(|| (ready, address.clone())).0 &= ready;
            }
        }
    }
    pack(by_port)
}

/// Joins the ports that have the same addresses into one subset.
fn pack(by_port: BTreeMap<Option<PortKey>, Addresses>) -> Vec<EndpointSubset> {
    let mut groups: BTreeMap<AddressSet, (BTreeSet<PortKey>, Addresses)> = BTreeMap::new();
    for (port, addresses) in by_port {
        let key = addresses.iter().map(|((ip, uid), (ready, _))| (ip.clone(), uid.clone(), *ready)).collect();
        groups.entry(key).or_insert_with(|| (BTreeSet::new(), addresses)).0.extend(port);
    }
    let list = |addresses: &Addresses, wanted: bool| {
        let matching = addresses.values().filter(|(ready, _)| *ready == wanted);
        matching.map(|(_, address)| address).collect::<List<EndpointAddress>>()
    };
    let port = |key: PortKey| {
        EndpointPort::default()
            .with_or_omit(EndpointPort::NAME, key.name)
            .with(EndpointPort::PORT, key.port)
            .with(EndpointPort::PROTOCOL, key.protocol.as_str())
            .with(EndpointPort::APP_PROTOCOL, key.app_protocol)
    };
    let subset = |(ports, found): (BTreeSet<PortKey>, Addresses)| {
        EndpointSubset::default()
            .with_or_omit(EndpointSubset::ADDRESSES, list(&found, true))
            .with_or_omit(EndpointSubset::NOT_READY_ADDRESSES, list(&found, false))
            .with_or_omit(EndpointSubset::PORTS, List::from_iter(ports.into_iter().map(port)))
    };
    groups.into_values().map(subset).collect()
}

/// Truncates to the limit, preferring ready addresses, evenly across subsets. Returns whether any were dropped.
fn truncate(subsets: &mut [EndpointSubset]) -> bool {
    let ready: usize = subsets.iter().map(|subset| subset.addresses().len()).sum();
    let unready: usize = subsets.iter().map(|subset| subset.not_ready_addresses().len()).sum();
    if ready + unready <= MAX_ADDRESSES {
        return false;
    }
    cut(subsets, EndpointSubset::ADDRESSES, ready, MAX_ADDRESSES);
    cut(subsets, EndpointSubset::NOT_READY_ADDRESSES, unready, MAX_ADDRESSES.saturating_sub(ready));
    true
}

fn cut(
    subsets: &mut [EndpointSubset],
    list: Field<EndpointSubset, List<EndpointAddress>>,
    total: usize,
    limit: usize,
) {
    if total <= limit {
        return;
    }
    let mut left = limit;
    for subset in subsets {
        let mut addresses = subset.field(list).to_vec();
        let share = (addresses.len() * limit).div_ceil(total).min(left);
        addresses.truncate(share);
        left -= share;
        subset.set_or_omit(list, addresses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use isopod_api::json;

    fn service() -> Service {
        let spec = json!({"clusterIP": "10.43.0.5", "selector": {"app": "web"},
            "ports": [{"name": "a", "port": 80, "targetPort": 8080}, {"name": "b", "port": 81, "targetPort": 8081}]});
        isopod_fixtures::namespaced("web").uid("s").spec(spec).build()
    }

    fn pod(number: usize, ready: bool) -> Arc<Pod> {
        let ip = format!("10.42.{}.{}", number / 250, number % 250);
        let pod = isopod_fixtures::pod(&format!("p{number}")).uid(&format!("u{number}")).on("n");
        pod.phase("Running").ready(ready).status(json!({"podIP": ip})).arc()
    }

    fn wanted(pods: &[Arc<Pod>]) -> Endpoints {
        let plan = reconcile(Some(&service()), pods, None);
        let crate::plan::Write::Create { body, .. } = &plan.actions().next().unwrap().write else { panic!() };
        Endpoints::from_json(body.value())
    }

    #[test]
    fn ports_with_the_same_addresses_share_a_subset() {
        let found = wanted(&[pod(1, true), pod(2, false)]);
        expect![[r#"{"apiVersion":"v1","kind":"Endpoints","metadata":{"labels":{"endpoints.kubernetes.io/managed-by":"endpoint-controller"},"name":"web","namespace":"d"},"subsets":[{"addresses":[{"ip":"10.42.0.1","nodeName":"n","targetRef":{"kind":"Pod","name":"p1","namespace":"d","uid":"u1"}}],"notReadyAddresses":[{"ip":"10.42.0.2","nodeName":"n","targetRef":{"kind":"Pod","name":"p2","namespace":"d","uid":"u2"}}],"ports":[{"name":"a","port":8080,"protocol":"TCP"},{"name":"b","port":8081,"protocol":"TCP"}]}]}"#]].assert_eq(&serde_json::to_string(&found).unwrap());
        assert!(reconcile(Some(&service()), &[pod(1, true), pod(2, false)], Some(&found)).is_idle());
        assert!(!reconcile(None, &[], Some(&found)).is_idle(), "goes with its Service");
    }

    #[test]
    fn addresses_over_capacity_are_truncated_and_annotated() {
        let pods: Vec<_> = (0..1200).map(|n| pod(n, n % 2 == 0)).collect();
        let found = wanted(&pods);
        assert_eq!(found.annotations().get(OVER_CAPACITY).unwrap(), "truncated");
        let subset = found.subsets().first().unwrap();
        assert_eq!(subset.addresses().len(), 600);
        assert_eq!(subset.not_ready_addresses().len(), 400);
    }

    #[test]
    fn a_terminating_service_keeps_current_endpoints() {
        let mut service = service();
        service.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, jiff::Timestamp::UNIX_EPOCH);
        let plan = reconcile(Some(&service), &[], Some(&wanted(&[pod(1, true)])));
        assert_eq!(plan.actions().next().unwrap().on_err[0].regarding.kind(), "Endpoints");
    }

    #[test]
    fn truncation_leaves_a_small_subset_an_address() {
        let subset = |count| {
            EndpointSubset::default().with(EndpointSubset::ADDRESSES, vec![EndpointAddress::default(); count])
        };
        let mut subsets = [subset(1), subset(2000)];
        assert!(truncate(&mut subsets));
        assert_eq!(subsets, [subset(1), subset(999)]);
    }

    #[test]
    fn leader_election_endpoints_are_not_deleted_as_leftovers() {
        let mut endpoints = Endpoints::default();
        assert!(!delete_leftover(&endpoints).is_idle());
        set_annotation(endpoints.metadata_mut(), LEADER, "{}");
        assert!(delete_leftover(&endpoints).is_idle());
    }

    #[test]
    fn addresses_that_are_written_by_hand_stay_while_no_pod_is_selected() {
        let own = Endpoints::from_json(
            json!({"metadata": {"name": "web"}, "subsets": [{"addresses": [{"ip": "192.0.2.1"}]}]}),
        );
        let is_kept = |pods: &[Arc<Pod>], current| reconcile(Some(&service()), pods, Some(current)).is_idle();
        let of_pod = wanted(&[pod(1, true)]);
        assert!(is_kept(&[], &own) && !is_kept(&[pod(1, true)], &own) && !is_kept(&[], &of_pod));
    }
}
