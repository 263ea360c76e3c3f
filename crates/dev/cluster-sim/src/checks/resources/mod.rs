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
mod overwrites;
mod predicates;
mod promptness;
mod quotas;
mod recounts;
mod scheduling;
mod volumes;

use self::promptness::Prompt;
use super::Check;
#[cfg(test)]
use super::scene;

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
        Box::new(namespaces::check()),
        Box::new(overwrites::Overwrites),
        Box::<addresses::Addresses>::default(),
        Box::new(Prompt::new(endpoints::ServiceEndpoints, PROMPT_ENDPOINTS)),
        Box::<quotas::Quotas>::default(),
        Box::<recounts::Recounts>::default(),
    ]
}
