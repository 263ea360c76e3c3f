//! Nodes, volumes, addresses, quotas and garbage collection.
//!
//! A component that decides from a cache is blamed only for facts that it must have known: those that have not changed
//! since [`World::horizon`], and its own writes unless a fault has cost it a response or its memory. See `knowledge`.

mod addresses;
mod admission;
mod attachments;
mod containers;
mod endpoints;
mod garbage;
mod heartbeats;
mod knowledge;
mod namespaces;
mod nodes;
mod promptness;
mod quotas;
mod scheduling;
mod volumes;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Pod, ResourceQuota};
use isopod_rules::pod::is_terminal;

use self::promptness::Prompt;
use super::Check;
#[cfg(test)]
use super::scene;
use crate::world::{Component, World, Write, node_name};

const PROMPT_NODES: &[&str] = &["cordon-matches-taint", "node-has-pod-cidr", "ready-node-is-untainted"];
const PROMPT_VOLUMES: &[&str] = &[
    "unused-claim-is-unprotected",
    "claim-phase-is-true",
    "claim-binds",
    "one-volume-per-claim",
    "volume-phase-is-true",
    "unbound-volume-is-unprotected",
];
const PROMPT_ENDPOINTS: &[&str] = &[
    "slices-list-pods",
    "slices-are-needed",
    "service-has-endpoints",
    "endpoints-list-pods",
    "endpoints-have-labels",
    "endpoints-have-hostnames",
    "slices-have-hints",
    "slices-have-app-protocols",
    "endpoints-go-with-service",
    "mirror-lists-endpoints",
    "mirror-goes-with-service",
];

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![
        Box::<scheduling::Scheduling>::default(),
        Box::<admission::Admission>::default(),
        Box::new(Prompt::new(nodes::Nodes::default(), PROMPT_NODES)),
        Box::new(Prompt::new(heartbeats::Heartbeats::default(), heartbeats::RULES)),
        Box::new(containers::Containers),
        Box::new(Prompt::new(volumes::Volumes::default(), PROMPT_VOLUMES)),
        Box::<attachments::Attachments>::default(),
        Box::new(Prompt::new(garbage::Garbage::default(), &["garbage-is-collected"])),
        Box::new(Prompt::new(namespaces::Namespaces::default(), &["default-account-exists"])),
        Box::<addresses::Addresses>::default(),
        Box::new(Prompt::new(endpoints::ServiceEndpoints, PROMPT_ENDPOINTS)),
        Box::<quotas::Quotas>::default(),
    ]
}

/// The process that asked for a write.
fn author(write: &Write) -> Option<Component> {
    write.sender().map(|sender| sender.component)
}

fn is_by_user(write: &Write) -> bool {
    author(write) == Some(Component::User)
}

/// Whether a write removes a finalizer, perhaps with the object.
fn drops_finalizer(write: &Write, finalizer: &str) -> bool {
    let [before, after] = [&write.old, &write.new]
        .map(|state| state.as_ref().is_some_and(|object| object.metadata().finalizers().contains(finalizer)));
    before && !after
}

/// Whether a write gives a pod its node, by a binding or at its creation.
fn places(old: Option<&Pod>, new: &Pod) -> bool {
    old.is_none_or(|old| old.spec().node_name().is_empty()) && !new.spec().node_name().is_empty()
}

/// Whether a pod has neither finished nor been deleted.
fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.metadata().is_deleting()
}

/// Whether the node is one of the simulated machines, and not only an object.
fn has_kubelet(node: &str, world: &World) -> bool {
    (0..world.setup.nodes).any(|number| node_name(number) == node)
}

/// Whether nothing but a fault can keep a controller from creating an object of a resource in a namespace.
fn accepts(namespace: &str, resource: &str, world: &World) -> bool {
    let limits = |name: &str| {
        name.contains(resource) || resource == "persistentvolumeclaims" && name.contains("storage")
    };
    let mut quotas = world.objects.all::<ResourceQuota>().filter(|quota| quota.namespace() == namespace);
    world.objects.get::<Namespace>("", namespace).is_some_and(|found| !found.metadata().is_deleting())
        && !quotas.any(|quota| quota.spec().hard().keys().any(limits))
}
