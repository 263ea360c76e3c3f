//! A route names a Gateway that does not exist.

use super::gateway_api::namespace_of;
use isopod_api::view::gateway::ParentReference;

use super::gateway_api::GATEWAYS;
use crate::nearest::nearest;
use crate::network::cluster::Cluster;
use crate::{Cause, Step, Subject};

const CAUSE: Cause = Cause::GatewayMissing;

pub(super) fn check(cluster: &Cluster<'_>, route: &Subject, parent: &ParentReference) -> Option<Step> {
    let (namespace, name) = (namespace_of(parent.as_object_reference(), &route.namespace), parent.name());
    if !["", "Gateway"].contains(&parent.kind()) {
        return None;
    }
    let names =
        cluster.facts.names(&GATEWAYS, Some(namespace)).ok().filter(|names| !names.contains(&name))?;
    let hint = nearest(name, names).map_or_else(
        || "a Gateway in another namespace needs that namespace in parentRefs".to_owned(),
        |near| format!("did you mean {near}?"),
    );
    Some(
        Step::problem(CAUSE, route.clone(), format!("Gateway {namespace}/{name} does not exist"))
            .with_hint(hint),
    )
}
