//! Reports from the kernel's routes how this node reaches the pods of other nodes.

use crate::error::Error;
use crate::links::KernelRoute;
use crate::{links, overlay, wireguard};
use ipnet::IpNet;
use parking_lot::Mutex;
use rtnetlink::Handle;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The pod CIDRs of other nodes that should have a route, so that the traffic test notices one that has none.
#[derive(Debug, Clone, Default)]
pub struct RoutedCidrs(Arc<Mutex<BTreeSet<IpNet>>>);

impl RoutedCidrs {
    pub(crate) fn set(&self, cidrs: BTreeSet<IpNet>) {
        *self.0.lock() = cidrs;
    }

    pub(crate) fn get(&self) -> BTreeSet<IpNet> {
        self.0.lock().clone()
    }
}

/// What carries the packets of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    Direct,
    Vxlan,
    Wireguard,
}

/// isopod's routes to the pods of other nodes.
pub(crate) async fn routes(handle: &Handle) -> Result<Vec<(KernelRoute, Carrier)>, Error> {
    let mut tunnels = BTreeMap::new();
    for (link, carrier) in [(overlay::LINK, Carrier::Vxlan), (wireguard::LINK, Carrier::Wireguard)] {
        tunnels.extend(links::find(handle, link).await?.map(|link| (link.header.index, carrier)));
    }
    let with_carrier = |route: KernelRoute| {
        let carrier = route.link.and_then(|link| tunnels.get(&link)).copied().unwrap_or(Carrier::Direct);
        (route, carrier)
    };
    Ok(links::routes(handle)
        .await?
        .into_iter()
        .filter(KernelRoute::is_to_other_node)
        .map(with_carrier)
        .collect())
}

/// Counts the pod CIDRs of other nodes by how they are reached: `directly`, `by VXLAN` or `by WireGuard`.
pub async fn reached() -> Result<BTreeMap<&'static str, usize>, Error> {
    let handle = links::connect()?;
    let mut counts = BTreeMap::new();
    for (_, carrier) in routes(&handle).await? {
        let words = match carrier {
            Carrier::Direct => "directly",
            Carrier::Vxlan => "by VXLAN",
            Carrier::Wireguard => "by WireGuard",
        };
        *counts.entry(words).or_default() += 1;
    }
    Ok(counts)
}
