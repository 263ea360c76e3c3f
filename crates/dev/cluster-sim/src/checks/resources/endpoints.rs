//! In the end, EndpointSlices and Endpoints list exactly the pods of their Service. The cluster has only IPv4.
//!
//! Both sides of a rule are sorted lines of text, so that a duplicate is a difference and a failure is readable. The
//! Endpoints of a Service that has lost its selector stay as they are, and their mirror replaces its slices.

mod details;
mod writes;

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{EndpointAddress, Endpoints, Node, Pod, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::well_known::{ENDPOINT_SLICE_CONTROLLER, ENDPOINT_SLICE_MANAGED_BY, SERVICE_NAME};
use isopod_rules::labels::{includes, service_selector};
use isopod_rules::pod::{is_ready, is_terminal, long_running};

use super::predicates::accepts;
use crate::checks::{Check, Verdict, require};
use crate::world::{Occurrence, World, describe};

const MIRRORING_CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
const ENDPOINTS_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

pub(super) struct ServiceEndpoints;

impl Check for ServiceEndpoints {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        writes::judge(write, world)
    }

    fn settled(&self, world: &World) -> Verdict {
        let objects = &world.objects;
        let services = objects.all::<Service>().filter(|service| !service.metadata().is_deleting());
        for service in services.filter(|service| accepts(service.namespace(), "endpoints", world)) {
            if let Some(selector) = service_selector(service) {
                let near = objects.all::<Pod>().filter(|pod| pod.namespace() == service.namespace());
                let selected = near.filter(|pod| includes(pod.metadata().labels(), selector));
                let mut pods: Vec<_> = selected.filter(|pod| !is_terminal(pod)).collect();
                let are_users = pods.is_empty() && has_addresses_by_hand(service, world);
                pods.retain(|pod| !pod.status().pod_ip().is_empty());
                slices_match(service, &pods, world)?;
                details::judge_slices(service, world)?;
                if !are_users {
                    endpoints_match(service, &pods, world)?;
                    details::judge_endpoints(service, world)?;
                }
            }
            mirror_matches(service, world)?;
            let has_own = slices_of(service, ENDPOINT_SLICE_CONTROLLER, world).any(|slice| {
                let mut owners = slice.metadata().owner_references().iter();
                owners.any(|owner| owner.uid() == service.uid())
            });
            let has_mirror = slices_of(service, MIRRORING_CONTROLLER, world).next().is_some();
            require(!(has_own && has_mirror), "mirror-replaces-slices", || describe(service.json()))?;
        }
        let has_service = |namespace, name| objects.get::<Service>(namespace, name).is_some();
        for endpoints in objects.all::<Endpoints>().filter(|endpoints| !endpoints.metadata().is_deleting()) {
            let is_managed =
                endpoints.metadata().labels().get(ENDPOINTS_MANAGED_BY) == Some("endpoint-controller");
            let is_left = is_managed && !has_service(endpoints.namespace(), endpoints.name());
            require(!is_left, "endpoints-go-with-service", || describe(endpoints.json()))?;
        }
        // The other slices are the garbage collector's business.
        slices(MIRRORING_CONTROLLER, world).try_for_each(|(service, slice)| {
            require(has_service(slice.namespace(), service), "mirror-goes-with-service", || {
                describe(slice.json())
            })
        })
    }
}

fn slices_match(service: &Service, pods: &[&Pod], world: &World) -> Verdict {
    let publishes = service.spec().publish_not_ready_addresses();
    let placed = pods
        .iter()
        .filter(|pod| publishes || world.objects.get::<Node>("", pod.spec().node_name()).is_some());
    let expected = placed.map(|pod| {
        let (serving, terminating) = (is_ready(pod), pod.metadata().is_deleting());
        let conditions = [publishes || (serving && !terminating), serving, terminating];
        let (ip, node) = (pod.status().pod_ip(), pod.spec().node_name());
        slice_line([pod.name(), pod.uid(), ip, node], target_ports(service, pod), conditions)
    });
    let own = || slices_of(service, ENDPOINT_SLICE_CONTROLLER, world);
    let found = own().flat_map(|slice| {
        slice.endpoints().iter().map(|endpoint| {
            let (pod, state) = (endpoint.target_ref(), endpoint.conditions());
            let conditions =
                [state.ready(), state.serving(), state.terminating()].map(Option::unwrap_or_default);
            let (ips, node) =
                (endpoint.addresses().to_strings().join(","), endpoint.node_name().unwrap_or_default());
            slice_line([pod.name(), pod.uid(), &ips, node], slice_ports(slice), conditions)
        })
    });
    compare("slices-list-pods", service, expected, found)?;
    // A Service without endpoints has one empty slice.
    let (count, empty) = (own().count(), own().filter(|slice| slice.endpoints().is_empty()).count());
    require(count == 1 || (count > 1 && empty == 0), "slices-are-needed", || {
        format!("{} has {count} slices, of which {empty} are empty", describe(service.json()))
    })
}

/// Such Endpoints are the user's until the Service has a pod.
fn has_addresses_by_hand(service: &Service, world: &World) -> bool {
    let endpoints = world.objects.get::<Endpoints>(service.namespace(), service.name());
    let all = addresses(endpoints.unwrap_or_default());
    all.iter().any(|(.., is_ready)| *is_ready)
        && all.iter().all(|(address, ..)| address.target_ref().kind() != "Pod")
}

fn endpoints_match(service: &Service, pods: &[&Pod], world: &World) -> Verdict {
    let endpoints = world.objects.get::<Endpoints>(service.namespace(), service.name());
    require(endpoints.is_some(), "service-has-endpoints", || describe(service.json()))?;
    let publishes = service.spec().publish_not_ready_addresses();
    let expected = pods.iter().filter(|pod| publishes || !pod.metadata().is_deleting()).flat_map(|pod| {
        let ports =
            if service.spec().ports().is_empty() { vec![String::new()] } else { target_ports(service, pod) };
        let (ip, node, ready) = (pod.status().pod_ip(), pod.spec().node_name(), publishes || is_ready(pod));
        ports.into_iter().map(move |port| format!("{} {ip} {node} {port} ready={ready}", pod.uid()))
    });
    let found = addresses(endpoints.unwrap_or_default()).into_iter().map(|(address, port, ready)| {
        let (uid, node) = (address.target_ref().uid(), address.node_name().unwrap_or_default());
        format!("{uid} {} {node} {port} ready={ready}", address.ip())
    });
    compare("endpoints-list-pods", service, expected, found)
}

fn mirror_matches(service: &Service, world: &World) -> Verdict {
    let endpoints = world.objects.get::<Endpoints>(service.namespace(), service.name()).unwrap_or_default();
    if endpoints.metadata().is_deleting() {
        return Ok(());
    }
    let is_mirrored = service.spec().selector().is_empty()
        && endpoints.metadata().labels().get(SKIP_MIRROR) != Some("true");
    let mut unique = BTreeMap::new();
    for (address, port, ready) in addresses(endpoints).into_iter().filter(|_| is_mirrored) {
        *unique.entry((address.ip(), address.target_ref().uid(), port)).or_insert(ready) &= ready;
    }
    let expected = unique.into_iter().map(|((ip, _, port), ready)| format!("{ip} {port} ready={ready}"));
    let found = slices_of(service, MIRRORING_CONTROLLER, world).flat_map(|slice| {
        slice.endpoints().iter().flat_map(|endpoint| {
            let (ip, ready) = (
                endpoint.addresses().first().unwrap_or_default(),
                endpoint.conditions().ready() == Some(true),
            );
            or_no_port(slice_ports(slice)).into_iter().map(move |port| format!("{ip} {port} ready={ready}"))
        })
    });
    compare("mirror-lists-endpoints", service, expected, found)
}

fn compare(
    rule: &str,
    service: &Service,
    expected: impl Iterator<Item = String>,
    found: impl Iterator<Item = String>,
) -> Verdict {
    let (mut expected, mut found): (Vec<_>, Vec<_>) = (expected.collect(), found.collect());
    expected.sort();
    found.sort();
    require(expected == found, rule, || {
        format!("{} needs {expected:#?} and has {found:#?}", describe(service.json()))
    })
}

fn slice_line(
    identity: [&str; 4],
    mut ports: Vec<String>,
    [ready, serving, terminating]: [bool; 3],
) -> String {
    ports.sort();
    format!(
        "{} {} ready={ready} serving={serving} terminating={terminating}",
        identity.join(" "),
        ports.join(",")
    )
}

/// The slices of a controller, with the names of their Services.
fn slices<'w>(controller: &'w str, world: &'w World) -> impl Iterator<Item = (&'w str, &'w EndpointSlice)> {
    world.objects.all::<EndpointSlice>().filter_map(move |slice| {
        let labels = slice.metadata().labels();
        let is_managed =
            labels.get(ENDPOINT_SLICE_MANAGED_BY) == Some(controller) && !slice.metadata().is_deleting();
        Some((labels.get(SERVICE_NAME).filter(|_| is_managed)?, slice))
    })
}

fn slices_of<'w>(
    service: &'w Service,
    controller: &'w str,
    world: &'w World,
) -> impl Iterator<Item = &'w EndpointSlice> {
    let is_own = |(name, slice): &(&str, &EndpointSlice)| {
        (slice.namespace(), *name) == (service.namespace(), service.name())
    };
    slices(controller, world).filter(is_own).map(|(_, slice)| slice)
}

/// Each address of Endpoints with each of its ports, and whether it is ready.
fn addresses(endpoints: &Endpoints) -> Vec<(&EndpointAddress, String, bool)> {
    let mut all = Vec::new();
    for subset in endpoints.subsets() {
        let ports =
            subset.ports().iter().map(|port| port_text(port.name(), port.port(), port.protocol().text()));
        for port in or_no_port(ports.collect()) {
            all.extend(subset.addresses().iter().map(|address| (address, port.clone(), true)));
            all.extend(subset.not_ready_addresses().iter().map(|address| (address, port.clone(), false)));
        }
    }
    all
}

/// The Service's ports as a pod serves them. A port whose name the pod lacks is left out.
fn target_ports(service: &Service, pod: &Pod) -> Vec<String> {
    let resolved = service.spec().ports().iter().filter_map(|port| {
        let mut declared = long_running(pod.spec()).flat_map(|container| container.ports());
        let number = match port.target_port().as_str() {
            Some(name) => {
                declared.find(|own| own.name() == name && own.protocol() == port.protocol())?.container_port()
            }
            None => port.target_port().as_i64()?,
        };
        Some(port_text(port.name(), number, port.protocol().text()))
    });
    resolved.collect()
}

fn slice_ports(slice: &EndpointSlice) -> Vec<String> {
    let ports = slice.ports().iter();
    ports
        .map(|port| {
            port_text(
                port.name().unwrap_or_default(),
                port.port().unwrap_or_default(),
                port.protocol().text(),
            )
        })
        .collect()
}

fn or_no_port(ports: Vec<String>) -> Vec<String> {
    if ports.is_empty() { vec![String::new()] } else { ports }
}

fn port_text(name: &str, number: i64, protocol: &str) -> String {
    format!("{name}:{number}/{protocol}")
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, namespaced, pod};

    use super::super::scene::Scene;
    use super::*;

    #[test]
    fn a_pod_is_listed_once() {
        let mut scene = Scene::new(ServiceEndpoints);
        let slice = |name| {
            let endpoint =
                json!({"addresses": ["10.42.0.2"], "nodeName": "n0", "targetRef": {"name": "a", "uid": "a"}});
            let labels = json!({ENDPOINT_SLICE_MANAGED_BY: ENDPOINT_SLICE_CONTROLLER, SERVICE_NAME: "web"});
            namespaced(name).labels(labels).patch(json!({"endpoints": [endpoint]}))
        };
        scene.put("Namespace", named("d"));
        scene.put("Node", named("n0"));
        scene.put("Service", namespaced("web").spec(json!({"selector": {"app": "web"}})));
        scene.put(
            "Pod",
            pod("a").on("n0").labels(json!({"app": "web"})).status(json!({"podIP": "10.42.0.2"})),
        );
        assert_eq!(scene.settled(), "slices-list-pods");
        scene.put("EndpointSlice", slice("web-1"));
        assert_eq!(scene.settled(), "service-has-endpoints");
        scene.put("EndpointSlice", slice("web-2"));
        assert_eq!(scene.settled(), "slices-list-pods");
    }
}
