//! EndpointSlices, Endpoints and mirrored EndpointSlices.
//!
//! Unlike upstream, manual edits of managed Endpoints are reverted at once, as those of managed EndpointSlices are. The
//! exception is addresses that a user writes for a Service whose selector matches no pod. An unready pod leaves the
//! endpoints as soon as it finishes, and not at its Service's next sync, since another pod may reuse its IP.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::selector::LabelSelector;
use isopod_api::view::core::{Endpoints, Node, Pod, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::{Change, Informer, ObjectKey, Store};
use isopod_controller_manager_core::endpointslice::zones::{self, ZONE};
use isopod_controller_manager_core::endpointslice::{self, MANAGED_BY, SERVICE_NAME, View, selector};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::{endpoints, endpointslice_mirroring as mirroring, pods as podview};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::metrics::endpoint_slices::ServiceGauges;
use crate::projection::{NodeSummaries, PodsByLabels};
use crate::selectors::Selectors;

/// Index of slices by `namespace/service`.
pub(super) const BY_SERVICE: &str = "service";
/// Index of the Services with Topology Aware Routing.
const BY_MODE: &str = "mode";

fn selected_pods(pods: &PodsByLabels, service: &Service) -> Vec<Arc<Pod>> {
    let Some(selector) = selector(service) else { return Vec::new() };
    pods.select(service.namespace(), &LabelSelector::from_map(&selector.to_map()))
}

/// Whether a pod changed in a way that endpoints show.
fn is_relevant_change(old: &Pod, new: &Pod) -> bool {
    old.deleting() != new.deleting()
        || old.labels() != new.labels()
        || podview::is_ready(old) != podview::is_ready(new)
        || podview::is_terminal(old) != podview::is_terminal(new)
        || podview::node(old) != podview::node(new)
        || old.status().pod_ip() != new.status().pod_ip()
        || old.status().pod_ips() != new.status().pod_ips()
        || old.spec().hostname() != new.spec().hostname()
        || old.spec().subdomain() != new.spec().subdomain()
}

fn feed_pods(control: &mut ControlLoop, context: &Context) -> (Store<Service>, PodsByLabels) {
    let services = context.informers.get::<Service>();
    let (selectors, pods) = (Selectors::of(&services), PodsByLabels::of(context));
    control.of(&services);
    control.on(&context.informers.get::<Pod>(), move |queue, change| {
        if let Change::Updated { old, new } = change {
            if !is_relevant_change(old, new) {
                return;
            }
            if old.labels() != new.labels() {
                selectors.wake(queue, old.as_ref());
            }
        }
        selectors.wake(queue, change.object().as_ref());
    });
    (services.store(), pods)
}

pub(super) fn index_slices(slices: &Informer<EndpointSlice>) {
    slices.add_index(BY_SERVICE, |slice: &EndpointSlice| {
        slice
            .labels()
            .get(SERVICE_NAME)
            .map(|name| format!("{}/{name}", slice.namespace()))
            .into_iter()
            .collect()
    });
}

fn slices_of(slices: &Store<EndpointSlice>, key: &ObjectKey, manager: &str) -> Vec<Arc<EndpointSlice>> {
    let mut found = slices.by_index(BY_SERVICE, key.as_str());
    found.retain(|slice| slice.labels().get(MANAGED_BY) == Some(manager));
    found
}

/// Queues the Service that a slice is labelled with, since the slice may have lost its owner.
fn queue_by_label(control: &mut ControlLoop, slices: &Informer<EndpointSlice>, manager: &'static str) {
    control.on(slices, move |queue, change| {
        let slice = change.object();
        if slice.labels().get(MANAGED_BY) == Some(manager)
            && let Some(service) = slice.labels().get(SERVICE_NAME)
        {
            queue.add(ObjectKey::new(slice.namespace(), service));
        }
    });
}

pub(crate) fn register_slices(context: &Context) -> Option<Running> {
    let mut control = ControlLoop::new(context, "endpoint_slice", "endpointslice-controller");
    control.component("endpoint-slice-controller");
    let (services, pods) = feed_pods(&mut control, context);
    let slices = context.informers.get::<EndpointSlice>();
    index_slices(&slices);
    control.owns::<Service, EndpointSlice>(&slices, |_, _| {});
    queue_by_label(&mut control, &slices, endpointslice::CONTROLLER);
    queue_by_label(&mut control, &slices, mirroring::CONTROLLER);
    let nodes = context.informers.get::<Node>();
    let summaries = NodeSummaries::of(context);
    let (by_node, all_services) = (context.informers.get::<Pod>().store(), services.clone());
    let (selectors, listed) = (Selectors::of(&context.informers.get::<Service>()), nodes.clone());
    super::index_pods_by_node(&context.informers.get::<Pod>());
    context.informers.get::<Service>().add_index(BY_MODE, |service: &Service| {
        zones::wanted(service).then(String::new).into_iter().collect()
    });
    control.on(&nodes, move |queue, change| {
        if !listed.has_synced() {
            // No Service has had its first pass yet.
            return;
        }
        let is_same = matches!(change, Change::Updated { old, new } if zones::part(old) == zones::part(new));
        if !is_same {
            let shared = all_services.by_index(BY_MODE, "");
            shared.iter().for_each(|service| queue.add(ObjectKey::of(service.as_ref())));
        }
        if let Change::Updated { old, new } = change
            && old.labels().get(ZONE) == new.labels().get(ZONE)
        {
            return;
        }
        for pod in by_node.by_index(super::BY_NODE, change.object().name()) {
            selectors.wake(queue, pod.as_ref());
        }
    });
    let (slices, nodes, pacing) = (slices.store(), summaries, control.pacing());
    // The Services that had Topology Aware Routing at their last pass.
    let topology_aware: Mutex<HashSet<ObjectKey>> = Mutex::default();
    let gauges = Mutex::new(ServiceGauges::default());
    Some(control.run(move |key, settled| {
        let Some(service) = services.get(key) else {
            topology_aware.lock().remove(key);
            gauges.lock().remove(key);
            return Plan::nothing();
        };
        if !settled {
            return Plan::nothing();
        }
        let pods = selected_pods(&pods, &service);
        pacing.urgent(key, pods.len());
        let mut zones = BTreeMap::new();
        for pod in &pods {
            let name = podview::node(pod);
            if !zones.contains_key(name)
                && let Some(node) = nodes.get(name)
            {
                zones.insert(name.to_owned(), node.labels.get(ZONE).cloned());
            }
        }
        let mirrored = slices_of(&slices, key, mirroring::CONTROLLER);
        let slices = slices_of(&slices, key, endpointslice::CONTROLLER);
        let (shares, was_topology_aware) = if zones::wanted(&service) {
            topology_aware.lock().insert(key.clone());
            (zones::shares(&nodes.list()), false)
        } else {
            (zones::Shares::new(), topology_aware.lock().remove(key))
        };
        let plan = endpointslice::reconcile(
            &service,
            &View { pods, zones, slices, mirrored, shares, was_topology_aware },
        );
        gauges.lock().set(key, &service, &plan);
        plan
    }))
}

/// The Services with a selector that were seen, and whether their last pass created the Endpoints. Other Endpoints
/// without a Service stay, whatever their labels: a restore creates them before their Service.
type SeenServices = Arc<Mutex<HashMap<ObjectKey, bool>>>;

/// Deletes the Endpoints that the last pass of a deleted Service created, which the cache may not show yet. The Service
/// is remembered until that has succeeded.
fn delete_uncached(key: &ObjectKey, seen: &SeenServices) -> Plan {
    if seen.lock().get(key) != Some(&true) {
        seen.lock().remove(key);
        return Plan::nothing();
    }
    let mut plan = endpoints::delete_leftover(&Endpoints::named(key.namespace(), key.name()));
    let (key, seen) = (key.clone(), seen.clone());
    plan.then = Some(Box::new(move |outcome| {
        if outcome.failures.is_empty() {
            seen.lock().remove(&key);
        }
        Plan::nothing()
    }));
    plan
}

pub(crate) fn register_endpoints(context: &Context) -> Option<Running> {
    let mut control = ControlLoop::new(context, "endpoint", "endpoint-controller");
    let (services, pods) = feed_pods(&mut control, context);
    let endpoints = context.informers.get::<Endpoints>();
    control.of_remembering(&endpoints);
    let (endpoints, pacing) = (endpoints.store(), control.pacing());
    // The UIDs of the Endpoints that existed at the start, whose Services may have been deleted unnoticed.
    let at_start: OnceLock<HashSet<String>> = OnceLock::new();
    let seen = SeenServices::default();
    Some(control.run(move |key, settled| {
        let at_start = at_start.get_or_init(|| endpoints.list().iter().map(|e| e.uid().to_owned()).collect());
        match (services.get(key), endpoints.get(key)) {
            _ if !settled => Plan::nothing(),
            (None, Some(current)) if at_start.contains(current.uid()) => endpoints::delete_leftover(&current),
            (None, Some(current)) if seen.lock().contains_key(key) => {
                let plan = endpoints::reconcile(None, &[], Some(&current));
                if plan.is_idle() {
                    seen.lock().remove(key);
                }
                plan
            }
            (None, Some(_)) => Plan::nothing(),
            (None, None) => delete_uncached(key, &seen),
            (Some(service), current) => {
                if selector(&service).is_some() {
                    seen.lock().insert(key.clone(), current.is_none());
                } else {
                    seen.lock().remove(key);
                }
                let pods = selected_pods(&pods, &service);
                pacing.urgent(key, pods.len());
                endpoints::reconcile(Some(&service), &pods, current.as_deref())
            }
        }
    }))
}

pub(crate) fn register_mirroring(context: &Context) -> Option<Running> {
    let mut control =
        ControlLoop::new(context, "endpoint_slice_mirroring", "endpointslicemirroring-controller");
    control.component("endpoint-slice-mirroring-controller");
    let services = context.informers.get::<Service>();
    let endpoints = context.informers.get::<Endpoints>();
    let slices = context.informers.get::<EndpointSlice>();
    index_slices(&slices);
    control.of(&endpoints);
    control.on(&services, |queue, change| queue.add(change.key()));
    control.owns::<Endpoints, EndpointSlice>(&slices, |_, _| {});
    queue_by_label(&mut control, &slices, mirroring::CONTROLLER);
    let (services, endpoints, slices) = (services.store(), endpoints.store(), slices.store());
    Some(control.run(move |key, settled| {
        if !settled {
            return Plan::nothing();
        }
        let mirrored = slices_of(&slices, key, mirroring::CONTROLLER);
        mirroring::reconcile(endpoints.get(key).as_deref(), services.get(key).as_deref(), &mirrored)
    }))
}

#[cfg(test)]
mod tests {
    use isopod_controller_manager_core::plan::Outcome;

    use super::*;

    #[test]
    fn uncached_endpoints_are_deleted_until_that_succeeds() {
        let (key, seen) = (ObjectKey::new("d", "a"), SeenServices::default());
        seen.lock().insert(key.clone(), true);
        assert_eq!(delete_uncached(&key, &seen).actions().count(), 1);
        let retry = delete_uncached(&key, &seen);
        assert_eq!(retry.actions().count(), 1);
        assert!(retry.then.unwrap()(&Outcome::default()).is_idle());
        assert!(delete_uncached(&key, &seen).is_idle());
    }
}
