//! Compares the host's firewalls with what they should have, whenever either changes.

use super::exceptions::Ranges;
use super::firewalld::TrustedZone;
use super::host::HostFirewall;
use super::iptables::LockWatch;
use crate::{Error, Network, links};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use isopod_backoff::Backoff;
use isopod_netfilter::monitor::{Monitor, Scope};
use isopod_netfilter::netlink::Netlink;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use std::time::Duration;

/// Resync period, for changes to iptables-legacy that bypass its lock file.
const RESYNC: Duration = Duration::from_secs(60);

/// The first delay after a failure, which usually means that the firewall was changing too.
const RETRY_MIN: Duration = Duration::from_millis(500);

/// Changes within this time are handled together: a firewall loads its rules in many transactions.
const SETTLE: Duration = Duration::from_millis(200);

/// Keeps the exceptions for `network` in the host's firewalls. Returns only if it cannot start.
pub fn maintain(network: &Network) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let groups = [MulticastGroup::Ipv4Route, MulticastGroup::Ipv6Route];
        let (connection, _handle, routes) =
            rtnetlink::new_multicast_connection(&groups).map_err(Error::io("open", "netlink socket"))?;
        tokio::spawn(connection);
        let mut routes = routes.filter(|(change, _)| std::future::ready(is_own_route(&change.payload)));
        let (mut monitor, lock) = (Monitor::open(Scope::ForeignTables), LockWatch::open());
        let zone = TrustedZone::new(&network.config.state_dir);
        let mut syncer = FirewallSyncer { network, netlink: Netlink::default(), zone, is_hinted: false };
        let (mut backoff, mut failures) = (Backoff::new(RETRY_MIN, RESYNC), 0_u32);
        loop {
            let delay = match syncer.sync().await {
                Ok(()) => {
                    failures = 0;
                    backoff.reset();
                    RESYNC
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    // The first failure is usually a race, and those after the second add nothing.
                    if failures == 2 {
                        tracing::warn!(
                            error = error.report(),
                            "failed to update the host firewall, which may block pod traffic: allow \
                             traffic from the isopod* interfaces in the firewall, and set \
                             --manage-firewall=false"
                        );
                    }
                    backoff.next_delay()
                }
            };
            tokio::select! {
                _ = monitor.changed() => {}
                () = lock.changed() => {}
                Some(_) = routes.next() => {}
                () = network.service_cidrs_changed.notified() => {}
                () = tokio::time::sleep(delay) => {}
            }
            tokio::time::sleep(SETTLE).await;
            while routes.next().now_or_never().flatten().is_some() {}
        }
    })
}

/// Waits for an update that is in progress, which takes a second or more if it needs `firewall-cmd`.
pub(crate) async fn settled(network: &Network) {
    drop(network.firewall.lock().await);
}

fn is_own_route(change: &NetlinkPayload<RouteNetlinkMessage>) -> bool {
    use RouteNetlinkMessage::{DelRoute, NewRoute};
    matches!(change, NetlinkPayload::InnerMessage(NewRoute(route) | DelRoute(route))
        if route.header.protocol == links::ours())
}

struct FirewallSyncer<'a> {
    network: &'a Network,
    netlink: Netlink,
    zone: TrustedZone,
    /// Whether the hint for other nodes has been logged.
    is_hinted: bool,
}

impl FirewallSyncer<'_> {
    async fn sync(&mut self) -> Result<(), Error> {
        // A standalone kubelet may know only its own pod CIDRs.
        let mut pods = self.network.config.cluster_cidrs.clone();
        if pods.is_empty() {
            self.network.wait_ready().await;
            pods = self.network.pod_cidrs();
        }
        let _updating = self.network.firewall.lock().await;
        let host = HostFirewall::read(&mut self.netlink).await;
        // The routes name the other nodes also if another process maintains them.
        let routes = links::routes(&self.network.handle).await?;
        let own = routes.iter().filter(|route| route.message.header.protocol == links::ours());
        let mut next_hops: Vec<_> = own.filter_map(|route| route.via).collect();
        if !next_hops.is_empty()
            && !self.is_hinted
            && let Some(hint) = host.other_nodes_hint()
        {
            self.is_hinted = true;
            tracing::warn!("{hint}");
        }
        // The next hop in a tunnel is the other node's pod gateway.
        next_hops.retain(|hop| !pods.iter().any(|range| range.contains(hop)));
        next_hops.sort();
        next_hops.dedup();
        let ranges = Ranges { pods, services: self.network.service_cidrs(), direct_nodes: next_hops };
        host.sync(&ranges, &mut self.zone).await.map_err(Error::Firewall)
    }
}
