//! Restores what other programs remove from the host: the bridge with its addresses, routes and ports, and IP forwarding.
//!
//! The kernel's notifications say when to look, so an idle node does not poll. A pod whose veth pair was deleted has lost
//! its own end too, and needs a new sandbox.

mod changes;

use crate::requests::Request;
use crate::{BRIDGE, Error, Network, links, sysctl};
use changes::{Changes, Suspects};
use futures::future::BoxFuture;
use isopod_backoff::Backoff;
use rtnetlink::packet_route::link::LinkFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// Changes within this time are handled together. It also limits a contest with a program that keeps undoing them.
const SETTLE: Duration = Duration::from_millis(200);
/// Backoff after a failure. The network is back within 5 s of the end of its cause.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(4);

impl Network {
    /// Restores the pod network's links, addresses, routes and sysctls whenever they are removed.
    ///
    /// # Errors
    /// Notifications are unavailable. It does not return otherwise.
    pub fn keep_host(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.wait_ready().await;
            let mut changes = Changes::subscribe()?;
            // The bridge or its route may have been deleted while no process ran.
            let (ports, neighbours): (_, Vec<_>) = self.ports().into_iter().unzip();
            let routes = links::routes(&self.handle).await.unwrap_or_default();
            let is_routed = |range: &_| routes.iter().any(|route| route.to == *range && route.via.is_none());
            let bridge = !self.pod_cidrs().iter().all(is_routed);
            let mut suspects =
                Suspects { bridge, ports, neighbours: neighbours.concat().into_iter().collect() };
            let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            loop {
                let delay = match self.restore(&suspects).await {
                    Ok(()) => {
                        backoff.reset();
                        suspects = Suspects::default();
                        changes.next(self, &mut suspects).await;
                        SETTLE
                    }
                    Err(error) => {
                        tracing::warn!(error = error.report(), "failed to restore the pod network, retrying");
                        backoff.next_delay()
                    }
                };
                let collect = async {
                    loop {
                        changes.next(self, &mut suspects).await;
                    }
                };
                let _: Result<(), _> = tokio::time::timeout(delay, collect).await;
            }
        })
    }

    /// Waits until a pod's link has been deleted, and returns the sandboxes that have none.
    pub fn disconnected_sandboxes(&self) -> BoxFuture<'_, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            self.link_lost.notified().await;
            let _no_attach = self.attaching.write().await;
            let present = links::with_prefix(&self.handle, "isopod").await?;
            let present: BTreeSet<String> = present.into_iter().map(|(name, ..)| name).collect();
            let addresses = self.addresses();
            let lost = addresses
                .leases()
                .values()
                .filter(|lease| !lease.is_probe() && !present.contains(&lease.link));
            Ok(lost.map(|lease| lease.sandbox_id.clone()).collect())
        })
    }

    /// The pods' addresses, by the name of their link, without the pods that are being detached.
    fn ports(&self) -> BTreeMap<String, Vec<IpAddr>> {
        let mut ports: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for (ip, lease) in self.addresses().leases() {
            ports.entry(lease.link.clone()).or_default().push(*ip);
        }
        let detaching = self.detaching.lock();
        ports.retain(|link, _| !detaching.contains(link));
        ports
    }

    async fn restore(&self, suspects: &Suspects) -> Result<(), Error> {
        // One failure must not keep the other part broken.
        let forwarding = self.config.enable_forwarding();
        // Without the lock first: nearly always, the ports were only being attached or detached.
        if suspects.bridge || self.has_broken_port(&suspects.ports).await? {
            let _no_attach = self.attaching.write().await;
            if suspects.bridge || self.has_broken_port(&suspects.ports).await? {
                self.restore_bridge().await?;
            }
        }
        self.restore_neighbours(&suspects.neighbours).await?;
        forwarding.and(self.forward_on_links().await)
    }

    /// Network managers set forwarding for each link. Pods need it on isopod's links and on those with a default route;
    /// the others are the administrator's.
    async fn forward_on_links(&self) -> Result<(), Error> {
        // Pods' own links are bridge ports, which do not route.
        let off = sysctl::links_without_forwarding(|name| !links::is_pod_end(name));
        if off.is_empty() {
            return Ok(());
        }
        let routes = links::routes(&self.handle).await?;
        let uplinks = routes.iter().filter(|route| route.to.prefix_len() == 0).filter_map(|route| route.link);
        let uplinks: Vec<u32> = uplinks.collect();
        for link in off {
            let is_uplink =
                || nix::net::if_::if_nametoindex(&*link).is_ok_and(|index| uplinks.contains(&index));
            if link.starts_with("isopod") || is_uplink() {
                tracing::info!(link, "enabling IPv4 forwarding");
                sysctl::require(&format!("net/ipv4/conf/{link}/forwarding"), "1")?;
            }
        }
        Ok(())
    }

    async fn restore_neighbours(&self, suspects: &BTreeSet<IpAddr>) -> Result<(), Error> {
        let affected = || self.ports().into_values().filter(|ips| ips.iter().any(|ip| suspects.contains(ip)));
        // Nearly always, their pods were detached.
        if suspects.is_empty() || affected().next().is_none() {
            return Ok(());
        }
        let _no_attach = self.attaching.write().await;
        let bridge = links::index(&self.handle, BRIDGE).await?;
        for ips in affected().collect::<Vec<_>>() {
            self.add_neighbours(bridge, &ips).await?;
        }
        Ok(())
    }

    /// As in an attach, which leases the addresses in the order of the pod CIDRs.
    fn mac_of(&self, ips: &[IpAddr]) -> Vec<u8> {
        let first = self.pod_cidrs().iter().find_map(|range| ips.iter().find(|ip| range.contains(*ip)));
        links::mac(*first.unwrap_or(&ips[0]))
    }

    async fn add_neighbours(&self, bridge: u32, ips: &[IpAddr]) -> Result<(), Error> {
        for ip in ips {
            Request::add_neighbour(bridge, *ip, &self.mac_of(ips)).send(&self.handle).await?;
        }
        Ok(())
    }

    async fn has_broken_port(&self, suspects: &BTreeSet<String>) -> Result<bool, Error> {
        let ports = self.ports();
        for name in suspects.iter().filter(|name| ports.contains_key(*name)) {
            match links::find(&self.handle, name).await? {
                Some(link)
                    if link.header.flags.contains(LinkFlags::Up) && links::controller(&link).is_some() => {}
                Some(_) => return Ok(true),
                None => self.link_lost.notify_one(),
            }
        }
        Ok(false)
    }

    async fn restore_bridge(&self) -> Result<(), Error> {
        let _guard = self.bridge.lock().await;
        tracing::info!("restoring the addresses, routes and ports of {BRIDGE} after a change");
        let ranges = self.pod_cidrs();
        let bridge = self.configure_bridge(&ranges).await?;
        // The kernel creates the route of an address only with a new address.
        let routes = links::routes(&self.handle).await?;
        for range in
            ranges.iter().filter(|range| !routes.iter().any(|r| r.to == **range && r.link == Some(bridge)))
        {
            links::add_route(&self.handle, links::route(*range, None, Some(bridge)), &range.to_string())
                .await?;
        }
        let added = self.added_service_cidrs.lock().clone();
        self.route_added_service_cidrs(bridge, &added).await?;
        for (name, ips) in self.ports() {
            let Some(link) = links::find(&self.handle, &name).await? else {
                self.link_lost.notify_one();
                continue;
            };
            links::restore_port(&self.handle, &name, link.header.index, bridge, &self.mac_of(&ips)).await?;
            self.add_neighbours(bridge, &ips).await?;
        }
        Ok(())
    }
}
