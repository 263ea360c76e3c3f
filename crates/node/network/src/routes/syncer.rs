//! One sync: chooses the path to each node, sets up the tunnels that those paths need, and installs the routes.

use super::install::{DesiredRoute, install, report};
use crate::addresses::gateway;
use crate::path_selection::{self, HostRoute, HostState, PeerRoutes};
use crate::peer::{Peer, without_borrowed_keys};
use crate::probe::Prober;
use crate::reached::RoutedCidrs;
use crate::silence::{Target, Targets};
use crate::wireguard::{self, Key, Wireguard};
use crate::{BRIDGE, Error, links, overlay};
use ipnet::IpNet;
use isopod_api::keys::FORCE_OVERLAY;
use isopod_backoff::Backoff;
use isopod_netfilter::monitor::OwnTables;
use isopod_netfilter::netlink::Netlink;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Backoff between checks whether WireGuard has completed a handshake with a node.
const HANDSHAKE_POLL_MIN: Duration = Duration::from_millis(100);
const HANDSHAKE_POLL_MAX: Duration = Duration::from_secs(5);

/// Configuration of the routes to other nodes.
pub struct Config {
    /// The node. Empty on a server without one, which needs routes only for its API server.
    pub node_name: String,
    /// The cluster's pod CIDRs; nothing outside them is routed to another node. Empty if unknown.
    pub cluster_cidrs: Vec<IpNet>,
    /// Set in a server or agent, which runs the built-in pod network and may annotate its Node.
    pub overlay: Option<OverlayConfig>,
}

/// What a node publishes about its overlay network.
pub struct OverlayConfig {
    /// Use the overlay also for the nodes on this node's links.
    pub is_forced: bool,
    /// WireGuard, in addition to VXLAN.
    pub wireguard: wireguard::Config,
    /// Receives the CIDRs that should have a route.
    pub routed: RoutedCidrs,
}

/// Reconciles the kernel's routes with the desired ones.
pub(super) struct RouteSyncer {
    pub(super) handle: rtnetlink::Handle,
    config: Config,
    pub(super) wireguard: Option<Wireguard>,
    is_forced: bool,
    routed: RoutedCidrs,
    pub(super) prober: Prober,
    /// The nodes to watch for silence.
    pub(super) targets: watch::Sender<Targets>,
    /// Nodes without a WireGuard handshake yet, the time of the next check, and its backoff.
    pub(super) unreached: BTreeSet<Key>,
    pub(super) next_handshake_check: Instant,
    backoff: Backoff,
    /// This node's pod CIDRs, if there are other nodes.
    pub(super) probed_ranges: watch::Sender<Vec<IpNet>>,
    /// The table that guards the VXLAN port, while the overlay exists.
    guard: Option<OwnTables>,
    netfilter: Netlink,
}

impl RouteSyncer {
    pub(super) fn new(handle: rtnetlink::Handle, mut config: Config) -> Self {
        let overlay = config.overlay.take();
        Self {
            handle,
            config,
            is_forced: overlay.as_ref().is_some_and(|overlay| overlay.is_forced),
            routed: overlay.as_ref().map(|overlay| overlay.routed.clone()).unwrap_or_default(),
            wireguard: overlay.map(|overlay| Wireguard::new(overlay.wireguard)),
            prober: Prober::new(),
            targets: watch::Sender::default(),
            probed_ranges: watch::Sender::default(),
            unreached: BTreeSet::new(),
            next_handshake_check: Instant::now(),
            backoff: Backoff::new(HANDSHAKE_POLL_MIN, HANDSHAKE_POLL_MAX),
            guard: None,
            netfilter: Netlink::default(),
        }
    }

    pub(super) async fn has_lost_guard(&mut self, change: isopod_netfilter::monitor::Change) -> bool {
        let Some(guard) = &mut self.guard else { return false };
        guard.note(change);
        !guard.are_intact(&mut self.netfilter).await
    }

    pub(super) async fn sync(&mut self, nodes: &BTreeMap<String, Peer>) {
        if let Err(error) = self.try_sync(nodes).await {
            tracing::warn!(error = %error.report(), "failed to sync routes to other nodes, retrying");
        }
    }

    async fn open(&mut self) -> Result<BTreeSet<Key>, Error> {
        match &mut self.wireguard {
            Some(wireguard) => wireguard.open(&self.handle).await,
            None => Ok(BTreeSet::new()),
        }
    }

    pub(super) async fn has_reached_others(&mut self) -> bool {
        self.next_handshake_check = Instant::now() + self.backoff.next_delay();
        let open = self.open().await;
        open.is_ok_and(|open| self.unreached.iter().any(|key| open.contains(key)))
    }

    /// `peers` are the [`others`](Self::others) of `nodes`.
    fn watch_for_silence(&self, nodes: &BTreeMap<String, Peer>, peers: &[Peer]) {
        let (names, routed) =
            (nodes.keys().filter(|name| **name != self.config.node_name), self.routed.get());
        let targets = names.zip(peers).filter_map(|(name, peer)| {
            let first = *peer.ranges.first()?;
            // Behind NAT, other machines may have the same addresses.
            let own = peer.addresses.iter().filter(|_| !peer.is_hidden()).copied().map(IpNet::from);
            let ranges = peer.ranges.iter().copied().chain(own).collect();
            Some((gateway(first), Target { name: name.clone(), ranges, is_routed: routed.contains(&first) }))
        });
        self.targets.send_replace(targets.collect());
        let own = nodes.get(&self.config.node_name).filter(|_| !peers.is_empty());
        self.probed_ranges.send_replace(own.map(|own| own.ranges.clone()).unwrap_or_default());
    }

    /// The other nodes in the order of their names, without their implausible claims.
    fn others(&self, nodes: &BTreeMap<String, Peer>, own_ranges: &[IpNet]) -> Vec<Peer> {
        let (own, cluster) = (&self.config.node_name, &self.config.cluster_cidrs);
        let mut peers = Vec::new();
        for (node, peer) in nodes.iter().filter(|(name, _)| *name != own) {
            let believed = peer.with_valid_cidrs(cluster, own_ranges);
            if believed != *peer {
                tracing::warn!(node, pod_cidrs = ?peer.ranges, ?cluster, "not routing invalid pod CIDRs of node");
            }
            peers.push(believed);
        }
        without_borrowed_keys(nodes.get(own), &mut peers);
        peers
    }

    async fn try_sync(&mut self, nodes: &BTreeMap<String, Peer>) -> Result<(), Error> {
        let handle = self.handle.clone();
        let (ours, others): (Vec<_>, Vec<_>) = links::routes(&handle)
            .await?
            .into_iter()
            .partition(|route| route.message.header.protocol == links::ours());
        let known: Vec<HostRoute> =
            others.iter().map(|r| HostRoute { to: r.to, via: r.via, link: r.link }).collect();
        let links = links::facts(&handle).await?;
        let here = links::own_addresses(&handle).await?;
        let own = self.config.node_name.clone();
        // The overlay ends on this node only if it runs the built-in pod network.
        let is_built_in = links::find(&handle, BRIDGE).await?.is_some();
        if is_built_in && own.is_empty() {
            // An agent on the same machine keeps the routes.
            return Ok(());
        }
        let has_gateway = |node: &&Peer| node.ranges.iter().any(|range| here.contains(&gateway(*range)));
        let own_node = nodes.get(&own).filter(|node| is_built_in && has_gateway(node));
        if own_node.is_none() && self.wireguard.is_some() {
            // Nothing can be probed until the pod network is up, and routes that work must stay meanwhile.
            return Ok(());
        }
        let own_node = self.with_own_flags(own_node).await;
        let own_node = own_node.as_ref();
        let mut peers = self.others(nodes, nodes.get(&own).map_or(&[][..], |node| &node.ranges));
        if !is_built_in {
            for peer in &mut peers {
                peer.ranges.retain(|range| !known.iter().any(|route| route.to == *range));
            }
        }
        let open = self.open().await?;
        let host = HostState { routes: &known, links: &links, open: &open };
        let neighbours =
            own_node.map(|own| path_selection::neighbours(own, &peers, &host)).unwrap_or_default();
        let ways = path_selection::find(own_node, &peers, &host, &self.prober.choose(neighbours, &ours));
        for range in &ways.none {
            tracing::warn!(%range, "cannot route pod CIDR: its node has no address in this node's IP family");
        }
        let mut wanted: BTreeMap<IpNet, DesiredRoute> = BTreeMap::new();
        for (range, via) in &ways.direct {
            wanted.insert(
                *range,
                DesiredRoute { via: *via, link: None, route: links::route(*range, Some(*via), None) },
            );
        }
        let Some(node) = own_node else {
            self.guard = None;
            overlay::remove(&handle).await?;
            return install(&handle, wanted, &BTreeSet::new()).await;
        };
        let gateways: Vec<IpAddr> = node.ranges.iter().map(|range| gateway(*range)).collect();
        let mut through = |ranges: &mut dyn Iterator<Item = IpNet>, link: u32| {
            for range in ranges {
                let source = gateways.iter().find(|own| own.is_ipv4() == range.addr().is_ipv4());
                let Some(source) = source else { continue };
                let via = gateway(range);
                let route = overlay::route(range, via, link, *source);
                wanted.entry(range).or_insert(DesiredRoute { via, link: Some(link), route });
            }
        };
        // A kernel without VXLAN still gets the other routes.
        let vxlan = self.tunnel(node, &ways, &gateways, &peers).await.unwrap_or_else(|error| {
            tracing::warn!(error = %error.report(), "failed to configure VXLAN between nodes");
            None
        });
        self.prober.set_tunnels(vxlan, ways.tunnels.values());
        if let Some(link) = vxlan {
            through(&mut ways.tunnels.keys().copied(), link);
        }
        // A WireGuard failure must not break the other routes.
        match self.seal(node, &ways, &gateways).await {
            Ok(Some(link)) => through(&mut ways.sealed.iter().copied(), link),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(error = %error.report(), "failed to configure WireGuard between nodes")
            }
        }
        let unreached: BTreeSet<Key> =
            ways.remotes.keys().filter(|key| !open.contains(*key)).copied().collect();
        if unreached != self.unreached {
            self.unreached = unreached;
            self.backoff.reset();
            self.next_handshake_check = Instant::now() + self.backoff.next_delay();
        }
        // Their routes stay if the VXLAN link could not be updated.
        let kept = if vxlan.is_none() { ways.tunnels.keys().copied().collect() } else { BTreeSet::new() };
        self.routed.set(wanted.keys().chain(&kept).copied().collect());
        let installed = install(&handle, wanted, &kept).await;
        self.watch_for_silence(nodes, &peers);
        installed?;
        // Only now, so that no CIDR that leaves the tunnel is without a route in between.
        if ways.tunnels.is_empty() {
            self.guard = None;
            overlay::remove(&handle).await?;
        }
        Ok(())
    }

    /// This node with its own `--force-overlay`, which is published if the Node does not have it yet.
    async fn with_own_flags(&self, node: Option<&Peer>) -> Option<Peer> {
        let mut node = node?.clone();
        if let Some(publisher) = &self.wireguard
            && std::mem::replace(&mut node.forces_overlay, self.is_forced) != self.is_forced
        {
            let annotation = serde_json::json!({FORCE_OVERLAY: self.is_forced.then_some("true")});
            report(publisher.annotate(&self.config.node_name, annotation).await);
        }
        Some(node)
    }

    /// Syncs this node's VXLAN link, and returns its index.
    async fn tunnel(
        &mut self,
        node: &Peer,
        ways: &PeerRoutes,
        gateways: &[IpAddr],
        peers: &[Peer],
    ) -> Result<Option<u32>, Error> {
        if ways.tunnels.is_empty() {
            return Ok(None);
        }
        let end = overlay::End {
            node: node.addresses[0],
            mac: path_selection::mac(node.ranges[0]),
            gateways: gateways.to_vec(),
        };
        let all: BTreeSet<IpAddr> = peers.iter().flat_map(|peer| peer.addresses.iter().copied()).collect();
        let link = overlay::ensure(&self.handle, &end, ways, &all).await;
        // Also after a failure, or the table's replacement would count as its loss and cause another sync.
        self.guard.insert(OwnTables::new(overlay::TABLE)).record(&mut self.netfilter).await;
        link.map(Some)
    }

    /// Syncs this node's WireGuard link and annotation, and returns the index of the link.
    async fn seal(
        &mut self,
        node: &Peer,
        ways: &PeerRoutes,
        gateways: &[IpAddr],
    ) -> Result<Option<u32>, Error> {
        let Some(wireguard) = &mut self.wireguard else { return Ok(None) };
        let (handle, name) = (&self.handle, &self.config.node_name);
        let is_needed = wireguard.is_hidden() || !ways.tunnels.is_empty() || !ways.sealed.is_empty();
        let address = node.addresses.first().copied();
        // If this fails, nodes that already have the annotation are unaffected.
        report(wireguard.publish(handle, name, address, node.wireguard.as_ref(), is_needed).await);
        if ways.remotes.is_empty() {
            wireguard.remove(handle).await?;
            return Ok(None);
        }
        wireguard.ensure(handle, &ways.remotes, gateways, ways.sealed_mtu).await.map(Some)
    }
}
