//! Records a Warning event on objects that ask a built-in feature for something in vain. Only `isopod server` does.
//! It also lets go of the Services that the load balancer controller had before it was disabled.
//!
//! All informers run anyway, except those of Ingresses and IngressClasses while the ingress controller is off.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, Service};
use isopod_api::view::networking::{Ingress, IngressClass};
use isopod_client::{Informer, ObjectKey};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::service_lb::{View, concerns, reconcile_abandoned};
use isopod_controller_manager_core::unserved::{
    Finding, Pending, of_claim, of_ingress, of_node, of_pod, of_policy, of_service, of_volume,
};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::names::SELF;

pub(crate) fn register(context: &Context) -> Option<Running> {
    let (config, informers) = (&context.config, &context.informers);
    let features = config.server_features?;
    let has_load_balancer = config.enables("service-lb-controller");
    let has_provisioner = config.enables("local-volume-provisioner");
    let new = |queue| ControlLoop::new(context, queue, SELF);
    let mut loops = vec![
        report(context, new("unserved_services"), &informers.get(), move |it| {
            of_service(it, has_load_balancer)
        }),
        report(context, new("unserved_claims"), &informers.get(), move |it| of_claim(it, has_provisioner)),
        report(context, new("unserved_volumes"), &informers.get(), of_volume),
        report(context, new("unserved_nodes"), &informers.get(), move |it| of_node(it, features.has_ingress)),
        report(context, new("unserved_pods"), &informers.get(), of_pod),
    ];
    if !has_load_balancer {
        let (services, mut control) = (informers.get::<Service>(), new("abandoned_load_balancers"));
        control.workers(1);
        control.on(&services, |queue, change| {
            if concerns(change.object()) {
                queue.add(change.key());
            }
        });
        let nodes = informers.get::<Node>();
        control.needs(&nodes);
        let (store, nodes, clock) = (services.store(), nodes.store(), context.clock.clone());
        loops.push(control.run(move |key, _| {
            let view = View { nodes: nodes.list(), now: clock.now(), ..View::default() };
            store.get(key).map_or_else(Plan::nothing, |service| reconcile_abandoned(&service, &view))
        }));
    }
    if features.ignores_network_policies {
        loops.push(report(context, new("unserved_policies"), &informers.get(), of_policy));
    }
    if !features.has_ingress {
        let (ingresses, classes) = (informers.get::<Ingress>(), informers.get::<IngressClass>());
        let (mut control, all) = (new("unserved_ingresses"), ingresses.store());
        control.on(&classes, move |queue, _| {
            all.for_each(|ingress| queue.add(ObjectKey::new(ingress.namespace(), ingress.name())))
        });
        let classes = classes.store();
        loops.push(report(context, control, &ingresses, move |it| of_ingress(it, &classes.list())));
    }
    Some(futures::future::join_all(loops).map(drop).boxed())
}

/// Builds a loop that records one event for each lasting finding. An object without findings is never queued.
pub(super) fn report<K: ApiObject>(
    context: &Context,
    mut control: ControlLoop,
    informer: &Informer<K>,
    check: impl Fn(&K) -> Vec<Finding> + Send + Sync + 'static,
) -> Running {
    let shared = Arc::new((check, Mutex::new(HashMap::<ObjectKey, Pending>::new())));
    let handler = shared.clone();
    control.workers(1);
    control.component("isopod");
    control.on(informer, move |queue, change| {
        let (check, pending) = &*handler;
        if !check(change.object()).is_empty() || pending.lock().contains_key(&change.key()) {
            queue.add(change.key());
        }
    });
    let (store, clock) = (informer.store(), context.clock.clone());
    control.run(move |key, _| {
        let (check, pending) = &*shared;
        let findings = store.get(key).map(|object| check(&object)).unwrap_or_default();
        if findings.is_empty() {
            pending.lock().remove(key);
            return Plan::nothing();
        }
        pending.lock().entry(key.clone()).or_default().update(findings, clock.now())
    })
}
