//! Causes that are in a pod's node.

pub(super) mod evicted;
mod not_found;
pub(super) mod not_ready;
pub(super) mod rejected;

use isopod_api::view::View;
use isopod_api::view::core::Node;

use crate::workloads::case::Case;
use crate::{Resource, Step, Unknown};

pub(super) fn of_pod(case: &Case) -> Option<Step> {
    let name = case.pod.spec().node_name();
    if name.is_empty() || isopod_rules::pod::is_terminal(case.pod) {
        return None;
    }
    match case.scope.facts.get::<Node>(&Resource::NODES, "", name) {
        Ok(Some(node)) => not_ready::of_pod(case, node.json()),
        Ok(None) => not_found::check(case, name),
        Err(Unknown::Pending) => None,
        Err(_) => not_ready::from_pod(case),
    }
}
