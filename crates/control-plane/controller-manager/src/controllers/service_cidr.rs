//! Runs the ServiceCIDR controller.

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::networking::{IPAddress, ServiceCIDR};
use isopod_client::{ObjectKey, Scope, WorkQueue};
use isopod_controller_manager_core::plan::Plan;
use isopod_controller_manager_core::service_cidr::{CONTROLLER, allocated_address, reconcile};
use kube::core::{ApiResource, GroupVersionKind};

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};

pub(crate) fn register(context: &Context) -> Option<Running> {
    let cidrs = context.informers.get::<ServiceCIDR>();
    // An IPAddress is named after its address, so the garbage collector's cache of metadata is enough.
    let kind = GroupVersionKind::gvk(IPAddress::GROUP, IPAddress::VERSION, IPAddress::KIND_NAME);
    let addresses = context
        .informers
        .metadata(&ApiResource::from_gvk_with_plural(&kind, IPAddress::PLURAL), Scope::default());
    let mut control = ControlLoop::new(context, "ipaddresses", "service-cidrs-controller");
    control.component(CONTROLLER);
    control.workers(1);
    control.of(&cidrs);
    // Only a deletion depends on other objects.
    let all = cidrs.store();
    let wake_deleted = move |queue: &WorkQueue<ObjectKey>| {
        all.for_each(|cidr| {
            if cidr.deleting() {
                queue.add(ObjectKey::new("", cidr.name()));
            }
        });
    };
    let wake = wake_deleted.clone();
    control.on(&cidrs, move |queue, _| wake(queue));
    control.on(&addresses, move |queue, _| wake_deleted(queue));
    let (cidrs, addresses, context) = (cidrs.store(), addresses.store(), context.clone());
    Some(control.run(move |key, _| {
        let Some(cidr) = cidrs.get(key) else { return Plan::nothing() };
        let allocated =
            || addresses.list().iter().filter_map(|ip| allocated_address(ip.metadata())).collect();
        reconcile(&cidr, &cidrs.list(), allocated, context.now())
    }))
}
