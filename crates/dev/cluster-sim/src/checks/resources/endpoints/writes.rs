//! Endpoints are never wrong, not even for a moment: a write lists a pod only as it was at some time since the horizon,
//! and drops none that has not changed.

use std::collections::BTreeSet;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{Endpoints, Node, Pod, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_api::well_known::{ENDPOINT_SLICE_CONTROLLER, SERVICE_NAME};
use isopod_rules::labels::{includes, service_selector};
use isopod_rules::pod::{is_ready, is_terminal};

use super::{addresses, slices_of, target_ports};
use crate::checks::{Verdict, require};
use crate::script::{Fault, Recovery};
use crate::world::{Component, Version, World, Write, describe};

const ZONE: &str = "topology.kubernetes.io/zone";

/// A controller waits for its cache for longer than this.
const STALE_MAX: Duration = Duration::from_secs(120);

pub(super) fn judge(write: &Write, world: &World) -> Verdict {
    if let Some((old, new)) = write.of::<Endpoints>().filter(|_| write.is_by("endpoint-controller")) {
        let named = new.or(old).unwrap_or_default();
        let service = steady_service(named.namespace(), named.name(), world);
        return service.map_or(Ok(()), |service| endpoints_written(service, new.unwrap_or_default(), world));
    }
    let Some((old, new)) = write.of::<EndpointSlice>().filter(|_| write.is_by("endpointslice-controller"))
    else {
        return Ok(());
    };
    if let (None, Some(new)) = (old, new) {
        has_no_twin(new, write, world)?;
    }
    let named = new.or(old).unwrap_or_default();
    let name = named.metadata().labels().get(SERVICE_NAME).unwrap_or_default();
    let Some(service) = steady_service(named.namespace(), name, world) else { return Ok(()) };
    let [old, new] = [old, new].map(Option::unwrap_or_default);
    slice_tells_truth(service, old, new, world)?;
    slices_keep_pods(service, old, world)
}

/// A controller whose cache is merely late knows the slices that it has created, and no simulated slice is full.
fn has_no_twin(new: &EndpointSlice, write: &Write, world: &World) -> Verdict {
    let may_forget = world.history.faults().any(|fault| match fault {
        Fault::Lag { of, .. } | Fault::StaleCache { of, then: Recovery::CatchUp, .. } => {
            matches!(of, Component::ApiServer(_))
        }
        Fault::StaleCache { of, .. }
        | Fault::Crash { of, .. }
        | Fault::Partition { of, .. }
        | Fault::Flaky { of, .. }
        | Fault::Fragile { of, .. }
        | Fault::Requests { of, .. } => {
            matches!(of, Component::ApiServer(_) | Component::ControllerManager(_))
        }
        _ => matches!(fault, Fault::Restore),
    });
    if may_forget || world.horizon() + STALE_MAX < world.now {
        return Ok(());
    }
    let mut untouched = world.history.of_kind("EndpointSlice").filter_map(|versions| match versions {
        [Version { object: None, .. }, Version { object: Some(slice), request: Some(request), .. }]
            if Some(&request.sender) == write.sender() =>
        {
            Some(EndpointSlice::of(slice))
        }
        _ => None,
    });
    let twin = untouched.find(|other| {
        other.uid() != new.uid()
            && other.controller_uid() == new.controller_uid()
            && other.address_type() == new.address_type()
            && other.ports().as_slice() == new.ports().as_slice()
            && overlap(other, new)
    });
    require(twin.is_none(), "slice-is-created-once", || {
        format!("{} repeats {}", describe(new.json()), twin.unwrap_or_default().name())
    })
}

/// Whether two slices share an endpoint, or both are placeholders. A slice that loses all its endpoints may be reused for
/// other ports after its successor is created.
fn overlap(one: &EndpointSlice, other: &EndpointSlice) -> bool {
    let [one, other] = [one, other].map(EndpointSlice::endpoints);
    (one.is_empty() && other.is_empty()) || one.iter().any(|endpoint| other.as_slice().contains(endpoint))
}

/// The states of an object since the horizon. `None` stands for its absence.
fn states<K: BuiltInKind>(versions: &[Version]) -> impl Iterator<Item = Option<&K>> {
    versions.iter().map(|version| version.object.as_ref().map(K::of))
}

/// A Service with a selector, which every cache has as it is.
fn steady_service<'w>(namespace: &str, name: &str, world: &'w World) -> Option<&'w Service> {
    let service = world.objects.get::<Service>(namespace, name)?;
    let is_same = |other: &Service| other.uid() == service.uid() && other.spec() == service.spec();
    let is_steady =
        states(world.history.of("Service", namespace, name)).all(|state| state.is_some_and(is_same));
    (is_steady && !service.metadata().is_deleting() && service_selector(service).is_some()).then_some(service)
}

fn serves(pod: &Pod, service: &Service) -> bool {
    pod.namespace() == service.namespace()
        && service_selector(service).is_some_and(|selector| includes(pod.metadata().labels(), selector))
        && !is_terminal(pod)
        && !pod.status().pod_ip().is_empty()
}

/// The lines that the Service's pods have had all the time since the horizon, and those that they have had at any time.
fn lines(service: &Service, world: &World, line: impl Fn(&Pod) -> Option<String>) -> [BTreeSet<String>; 2] {
    let [mut always, mut ever] = [BTreeSet::new(), BTreeSet::new()];
    for versions in world.history.of_kind("Pod") {
        let of_state = |pod: Option<&Pod>| pod.filter(|pod| serves(pod, service)).and_then(&line);
        let all: BTreeSet<_> = states(versions).map(of_state).collect();
        if all.len() == 1 {
            always.extend(all.iter().flatten().cloned());
        }
        ever.extend(all.into_iter().flatten());
    }
    [always, ever]
}

fn line(uid: &str, ip: &str, ready: bool) -> String {
    format!("{uid} {ip} ready={ready}")
}

fn endpoints_written(service: &Service, endpoints: &Endpoints, world: &World) -> Verdict {
    let publishes = service.spec().publish_not_ready_addresses();
    let [always, ever] = lines(service, world, |pod| {
        let has_port = service.spec().ports().is_empty() || !target_ports(service, pod).is_empty();
        (has_port && (publishes || !pod.metadata().is_deleting()))
            .then(|| line(pod.uid(), pod.status().pod_ip(), publishes || is_ready(pod)))
    });
    let listed = addresses(endpoints).into_iter();
    let found: BTreeSet<_> =
        listed.map(|(address, _, ready)| line(address.target_ref().uid(), address.ip(), ready)).collect();
    require(always.is_subset(&found), "endpoints-keep-pods", || {
        format!("{} needs {always:?} and gets {found:?}", describe(service.json()))
    })?;
    require(found.is_subset(&ever), "endpoints-tell-truth", || {
        format!("{} may have {ever:?} and gets {found:?}", describe(service.json()))
    })
}

/// As upstream, a change of a node's zone reaches a slice only with the next change of the Service or its pods.
fn slice_tells_truth(service: &Service, old: &EndpointSlice, new: &EndpointSlice, world: &World) -> Verdict {
    let publishes = service.spec().publish_not_ready_addresses();
    let [_, ever] = lines(service, world, |pod| {
        let ready = publishes || (is_ready(pod) && !pod.metadata().is_deleting());
        Some(line(pod.uid(), pod.status().pod_ip(), ready))
    });
    let mut added = new.endpoints().iter().filter(|it| !old.endpoints().as_slice().contains(it));
    added.try_for_each(|endpoint| {
        let (ip, node) =
            (endpoint.addresses().first().unwrap_or_default(), endpoint.node_name().unwrap_or_default());
        let found = line(endpoint.target_ref().uid(), ip, endpoint.conditions().ready() == Some(true));
        require(ever.contains(&found), "slices-tell-truth", || {
            format!("{} may have {ever:?} and gets {found}", describe(service.json()))
        })?;
        let mut zones = states::<Node>(world.history.of("Node", "", node))
            .map(|node| node.and_then(|node| node.metadata().labels().get(ZONE)));
        let is_true = zones.any(|zone| zone == endpoint.zone())
            || (endpoint.zone().is_none() && world.objects.get::<Node>("", node).is_none());
        require(is_true, "slices-have-zones", || {
            format!("{} has {node} in {:?}", describe(new.json()), endpoint.zone())
        })
    })
}

/// A pod may leave a slice as a duplicate, so the rule holds only if the controller knows all slices as they were.
fn slices_keep_pods(service: &Service, old: &EndpointSlice, world: &World) -> Verdict {
    let is_own = |slice: &EndpointSlice| slice.metadata().labels().get(SERVICE_NAME) == Some(service.name());
    let own =
        world.history.of_kind("EndpointSlice").filter(|versions| states(versions).flatten().any(is_own));
    if own.map(|versions| versions.len() - 1).sum::<usize>() > 1 || old.metadata().is_deleting() {
        return Ok(());
    }
    let [always, _] = lines(service, world, |pod| {
        let node = pod.spec().node_name();
        let is_placed = world.objects.get::<Node>("", node).is_some()
            && states::<Node>(world.history.of("Node", "", node)).all(|state| state.is_some());
        is_placed.then(|| pod.uid().to_owned())
    });
    let lists =
        |slice: &EndpointSlice, uid: &str| slice.endpoints().iter().any(|it| it.target_ref().uid() == uid);
    always.iter().filter(|uid| lists(old, uid)).try_for_each(|uid| {
        let is_kept = slices_of(service, ENDPOINT_SLICE_CONTROLLER, world).any(|slice| lists(slice, uid));
        require(is_kept, "slices-keep-pods", || format!("{} loses the pod {uid}", describe(service.json())))
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{namespaced, pod};

    use super::super::super::scene::{Scene, controller};
    use super::super::ServiceEndpoints;

    #[test]
    fn endpoints_list_a_pod_once_it_must_have_been_seen() {
        let mut scene = Scene::new(ServiceEndpoints);
        let web = json!({"app": "web"});
        let empty = |scene: &mut Scene<_>| {
            scene.write(controller("endpoint-controller"), "Endpoints", namespaced("web"))
        };
        scene.put("Service", namespaced("web").spec(json!({"selector": web.clone()})));
        scene.wait();
        scene.put("Pod", pod("a").labels(web).status(json!({"podIP": "10.42.0.2"})));
        assert_eq!(empty(&mut scene), "");
        scene.wait();
        assert_eq!(empty(&mut scene), "endpoints-keep-pods");
    }

    #[test]
    fn a_second_slice_needs_other_ports() {
        let mut scene = Scene::new(ServiceEndpoints);
        let verdicts = [("a", 80), ("b", 81), ("c", 80)].map(|(name, port)| {
            let slice = namespaced(name).patch(json!({"ports": [{"port": port}]}));
            scene.write(controller("endpointslice-controller"), "EndpointSlice", slice)
        });
        assert_eq!(verdicts, ["", "", "slice-is-created-once"]);
    }
}
