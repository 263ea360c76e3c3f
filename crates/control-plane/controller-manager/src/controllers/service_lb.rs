//! Runs the controller that assigns node addresses to Services of type LoadBalancer.

use isopod_client::{Change, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::meta::Meta;
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::service_lb::{View, concerns, facts, ports, reconcile};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::endpoints::{BY_SERVICE, index_slices};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

/// Index of Services by the ports they want on the nodes, and of all that concern this controller under [`ALL`].
const BY_NODES_PORT: &str = "loadBalancerPort";
const ALL: &str = "";

fn wake(services: &Store<Service>, value: &str, queue: &WorkQueue<ObjectKey>) {
    services
        .by_index(BY_NODES_PORT, value)
        .iter()
        .for_each(|service| queue.add(ObjectKey::of(service.as_ref())));
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    let services = context.informers.get::<Service>();
    let nodes = context.informers.get::<Node>();
    let slices = context.informers.get::<EndpointSlice>();
    services.add_index(BY_NODES_PORT, |service: &Service| {
        let all = concerns(service).then(|| ALL.to_owned());
        ports(service).into_iter().chain(all).collect()
    });
    index_slices(&slices);
    let mut control = ControlLoop::new(context, "service", "service-controller");
    let known = services.store();
    control.on(&services, move |queue, change| {
        if concerns(change.object()) {
            queue.add(change.key());
        }
        // Other Services may be waiting for a port that this one releases.
        let (before, after) = match change {
            Change::Added(_) => return,
            Change::Updated { old, new } => (ports(old), ports(new)),
            Change::Deleted(old) => (ports(old), Vec::new()),
        };
        before.iter().filter(|port| !after.contains(port)).for_each(|port| wake(&known, port, queue));
    });
    let known = services.store();
    control.on(&nodes, move |queue, change| {
        let same = matches!(change, Change::Updated { old, new } if facts(old) == facts(new));
        if !same {
            wake(&known, ALL, queue);
        }
    });
    let known = services.store();
    control.on(&slices, move |queue, change| {
        let of = change.object().labels().get(isopod_controller_manager_core::endpointslice::SERVICE_NAME);
        let service = of.and_then(|name| known.find(change.object().namespace(), name));
        let is_local = |service: &Service| {
            service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
        };
        if let Some(service) = service.filter(|service| concerns(service) && is_local(service)) {
            queue.add(ObjectKey::of(service.as_ref()));
        }
    });
    let (services, nodes, slices) = (services.store(), nodes.store(), slices.store());
    let (context, pacing) = (context.clone(), control.pacing());
    Some(control.run(move |key, _| {
        let Some(service) = services.get(key) else { return Plan::nothing() };
        let others = ports(&service).iter().flat_map(|port| services.by_index(BY_NODES_PORT, port)).collect();
        let slices = slices.by_index(BY_SERVICE, key.as_str());
        pacing.read(key, nodes.len());
        reconcile(&service, &View { nodes: nodes.list(), slices, others, now: context.now() })
    }))
}
