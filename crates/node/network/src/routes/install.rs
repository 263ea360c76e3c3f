//! Changes the kernel's routes to other nodes into the desired ones.

use crate::{Error, links};
use ipnet::IpNet;
use rtnetlink::packet_route::route::RouteMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A desired route.
pub(super) struct DesiredRoute {
    pub(super) via: IpAddr,
    /// `None`: the link on which the next hop is.
    pub(super) link: Option<u32>,
    pub(super) route: RouteMessage,
}

/// Makes isopod's routes to other nodes the `wanted` ones, and removes none to the `kept` CIDRs.
pub(super) async fn install(
    handle: &rtnetlink::Handle,
    wanted: BTreeMap<IpNet, DesiredRoute>,
    kept: &BTreeSet<IpNet>,
) -> Result<(), Error> {
    // Read now, since recreating a link deletes its routes.
    let mut ours = links::routes(handle).await?;
    ours.retain(links::KernelRoute::is_to_other_node);
    for old in ours.iter().filter(|r| !wanted.contains_key(&r.to) && !kept.contains(&r.to)) {
        report(links::remove_route(handle, old.message.clone(), &old.to.to_string()).await);
    }
    for (range, way) in wanted {
        let is_it = |r: &links::KernelRoute| {
            r.to == range && r.via == Some(way.via) && way.link.is_none_or(|link| r.link == Some(link))
        };
        if !ours.iter().any(is_it) {
            // For IPv6, the kernel rejects a gateway that it reaches over another link, as it does by the route being
            // replaced.
            let by_another =
                ours.iter().filter(|r| r.to == range && way.link.is_some() && r.link != way.link);
            for old in by_another.filter(|r| r.to.addr().is_ipv6()) {
                report(links::remove_route(handle, old.message.clone(), &range.to_string()).await);
            }
            report(links::add_route(handle, way.route, &format!("{range} via {}", way.via)).await);
        }
    }
    Ok(())
}

pub(super) fn report(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::warn!(error = %error.report(), "failed to update a route to another node");
    }
}
