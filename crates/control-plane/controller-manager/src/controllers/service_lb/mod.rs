//! Runs the controller that assigns addresses to Services of type LoadBalancer.

mod allocator;

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::discovery::EndpointSlice;
use isopod_client::{Change, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::service_lb::{SharingTerms, View, concerns, facts, ports, reconcile};
use isopod_rules::load_balancer::{addresses, is_local};

use super::endpoints::{BY_SERVICE, index_slices};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use allocator::Allocator;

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
    let (known, ranges) = (services.store(), context.config.load_balancer_pool.clone());
    let has_pool = !ranges.is_empty();
    control.on(&services, move |queue, change| {
        if concerns(change.object()) {
            queue.add(change.key());
        }
        // Other Services may be waiting for an address, or share one with this Service.
        let moves = match change {
            Change::Added(new) => !addresses(new).is_empty(),
            Change::Updated { old, new } => {
                (addresses(old) != addresses(new) || SharingTerms::of(old) != SharingTerms::of(new))
                    && !addresses(old).is_empty()
            }
            Change::Deleted(old) => concerns(old),
        };
        if has_pool && moves {
            wake(&known, ALL, queue);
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
        if let Some(service) = service.filter(|service| concerns(service) && is_local(service)) {
            queue.add(ObjectKey::of(service.as_ref()));
        }
    });
    let (services, nodes, slices) = (services.store(), nodes.store(), slices.store());
    let (context, pacing) = (context.clone(), control.pacing());
    let allocator = Arc::new(Allocator::new(ranges));
    Some(control.run_with_reads(move |key, _, client| {
        let (services, slices, nodes) = (services.clone(), slices.clone(), nodes.list());
        let (context, allocator) = (context.clone(), allocator.clone());
        pacing.read(&key, nodes.len());
        async move {
            let (service, all) = (services.get(&key), || services.by_index(BY_NODES_PORT, ALL));
            let allocation = allocator.allocate(&client, &key, service.as_deref(), &all, &nodes).await?;
            let Some(service) = service else { return Ok(Plan::nothing()) };
            let others = ports(&service).into_iter().flat_map(|port| services.by_index(BY_NODES_PORT, &port));
            let others = others.filter(|other| !allocator.serves(other, &nodes)).collect();
            let (slices, assignment) = (slices.by_index(BY_SERVICE, key.as_str()), allocation.assignment);
            let mut plan =
                reconcile(&service, &View { nodes, slices, others, assignment, now: context.now() });
            allocation.retry_after.into_iter().for_each(|delay| plan.requeue(delay));
            Ok(plan)
        }
    }))
}
