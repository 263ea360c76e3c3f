//! Questions about writes and objects that several rules ask.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Pod, ResourceQuota};
use isopod_rules::pod::is_terminal;

use crate::world::{Component, World, Write, node_name};

/// The process that asked for a write.
pub(super) fn author(write: &Write) -> Option<Component> {
    write.sender().map(|sender| sender.component)
}

pub(super) fn is_by_user(write: &Write) -> bool {
    author(write) == Some(Component::User)
}

/// Whether a write removes a finalizer, perhaps with the object.
pub(super) fn drops_finalizer(write: &Write, finalizer: &str) -> bool {
    let [before, after] = [&write.old, &write.new]
        .map(|state| state.as_ref().is_some_and(|object| object.metadata().finalizers().contains(finalizer)));
    before && !after
}

/// Whether a write gives a pod its node, by a binding or at its creation.
pub(super) fn places(old: Option<&Pod>, new: &Pod) -> bool {
    old.is_none_or(|old| old.spec().node_name().is_empty()) && !new.spec().node_name().is_empty()
}

/// Whether a pod has neither finished nor been deleted.
pub(super) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.metadata().is_deleting()
}

/// Whether the node is one of the simulated machines, and not only an object.
pub(super) fn has_kubelet(node: &str, world: &World) -> bool {
    (0..world.setup.nodes).any(|number| node_name(number) == node)
}

/// Whether nothing but a fault can keep a controller from creating an object of a resource in a namespace.
pub(super) fn accepts(namespace: &str, resource: &str, world: &World) -> bool {
    let limits = |name: &str| {
        name.contains(resource) || resource == "persistentvolumeclaims" && name.contains("storage")
    };
    let mut quotas = world.objects.all::<ResourceQuota>().filter(|quota| quota.namespace() == namespace);
    world.objects.get::<Namespace>("", namespace).is_some_and(|found| !found.metadata().is_deleting())
        && !quotas.any(|quota| quota.spec().hard().keys().any(limits))
}
