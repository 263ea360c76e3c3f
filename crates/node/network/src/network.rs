//! The pod network of this node: startup, pod CIDR, leases and rules.

use crate::addresses::{Addresses, Lease, gateway};
use crate::loopback::LoopbackPorts;
use crate::requests::Request;
use crate::ruleless::UserspaceFallback;
use crate::veths::VethQueue;
use crate::{
    BRIDGE, Error, TABLE, host_ports, links, neighbours, optional_file, rules, sources, sysctl, udp,
};
use futures::future::BoxFuture;
use ipnet::IpNet;
use isopod_backoff::Backoff;
use isopod_client::EventRecorder;
use isopod_netfilter::NftablesError;
use isopod_netfilter::monitor::{Monitor, OwnTables, Scope};
use isopod_netfilter::netlink::Netlink;
use isopod_netfilter::nftables::Script;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Backoff after a failure to restore the rules.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(4);

/// Configuration of the pod network.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory for persistent state; created if missing.
    pub state_dir: PathBuf,
    /// The cluster's pod CIDRs. Traffic to other destinations is masqueraded; if empty, nothing is.
    pub cluster_cidrs: Vec<IpNet>,
    /// The Service CIDRs. They are routed to the bridge, so that a node without a default route also reaches Services
    /// (DNAT happens before the packet leaves). May be empty.
    pub service_cidrs: Vec<IpNet>,
    /// MTU of pod links, in bytes. `None` derives it from the link of the default route.
    pub mtu: Option<u32>,
    /// Records pod events about network features that this node lacks.
    pub recorder: Option<EventRecorder>,
}

impl Config {
    pub(crate) fn enable_forwarding(&self) -> Result<(), Error> {
        sysctl::require("net/ipv4/ip_forward", "1")?;
        if self.cluster_cidrs.iter().any(|net| net.addr().is_ipv6()) {
            sysctl::forward_ipv6()
        } else {
            Ok(())
        }
    }
}

/// The pod network. Attach and detach are [`isopod_cri::PodNetwork`]'s.
#[derive(Debug)]
pub struct Network {
    pub(crate) config: Config,
    pub(crate) handle: rtnetlink::Handle,
    addresses: Mutex<Addresses>,
    /// The node's pod CIDRs, at most one per family; empty until known.
    ranges: watch::Sender<Vec<IpNet>>,
    /// The gateway that the anti-spoofing rules name. They must have it before `ranges` announces the pod CIDR.
    guarded_gateway: parking_lot::Mutex<Option<IpAddr>>,
    /// The Service CIDRs beyond the configured ones.
    pub(crate) added_service_cidrs: parking_lot::Mutex<Vec<IpNet>>,
    /// Wakes the task that maintains the host firewall.
    pub(crate) service_cidrs_changed: Notify,
    /// Held while the host firewall is updated.
    pub(crate) firewall: tokio::sync::Mutex<()>,
    /// The fallback for nodes without nftables.
    pub(crate) ruleless: Option<UserspaceFallback>,
    /// The host ports on loopback, which nftables cannot serve.
    pub(crate) loopback: LoopbackPorts,
    /// Held while rules are written, so that full and incremental updates stay in order.
    rules: tokio::sync::Mutex<OwnTables>,
    /// The updates of host ports and anti-spoofing for the next transaction. Bounded by the pods that start or stop at once.
    queued_rules: parking_lot::Mutex<Script>,
    /// Whether the kernel enforces pods' source addresses (anti-spoofing).
    guards_sources: AtomicBool,
    /// The last rewrite of all rules failed, so the kernel may have rules of pods that are gone.
    has_stale_rules: AtomicBool,
    /// Held while the bridge is changed.
    pub(crate) bridge: tokio::sync::Mutex<()>,
    /// Shared while a pod is attached or detached, and exclusive while the leases must match the links.
    pub(crate) attaching: tokio::sync::RwLock<()>,
    pub(crate) veths: VethQueue,
    /// The links that are being removed while their leases still exist.
    pub(crate) detaching: parking_lot::Mutex<BTreeSet<String>>,
    /// Notified when a pod's link may have been deleted.
    pub(crate) link_lost: Notify,
    /// The netlink socket for rules and conntrack.
    pub(crate) netfilter: tokio::sync::Mutex<Netlink>,
    pub(crate) udp_sweeps: udp::Sweeps,
    /// Whether a failure to delete conntrack entries has been logged.
    pub(crate) untracked_logged: AtomicBool,
    /// What the [routes](crate::routes) to other nodes should cover.
    pub routed: crate::RoutedCidrs,
    /// The MTU of pod links, fixed when the pod CIDR becomes known.
    mtu: AtomicU32,
}

/// Disables ICMP redirects on the bridge. Traffic from a pod to a Service leaves by the link it arrived on, which
/// triggers redirects. They count against the per-host ICMP rate limit, so a connection to a Service without endpoints
/// would time out instead of being refused. Other links keep their behaviour, given that the kernel ORs a link's
/// setting with that of `all`.
fn quiet_redirects() {
    for scope in ["all", BRIDGE] {
        if let Err(error) = sysctl::set(&format!("net/ipv4/conf/{scope}/send_redirects"), "0") {
            tracing::warn!(%error, scope, "failed to disable ICMP redirects");
        }
    }
}

/// The addresses of the bridge.
fn gateways_of(ranges: &[IpNet]) -> Vec<IpNet> {
    ranges.iter().filter_map(|range| IpNet::new(gateway(*range), range.prefix_len()).ok()).collect()
}

impl Network {
    /// Starts the network, adopting the state of a previous process. Pods can be attached once the pod CIDR is known,
    /// from the last run or from [`set_pod_cidrs`](Self::set_pod_cidrs).
    pub fn start(config: Config) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let addresses = Addresses::open(&config.state_dir.join("addresses"))?;
            config.enable_forwarding()?;
            let handle = links::connect()?;
            let network = Arc::new(Self {
                ruleless: UserspaceFallback::find(&config.state_dir).await?,
                loopback: LoopbackPorts::new(&config.state_dir),
                addresses: Mutex::new(addresses),
                ranges: watch::channel(Vec::new()).0,
                guarded_gateway: parking_lot::Mutex::default(),
                added_service_cidrs: parking_lot::Mutex::default(),
                service_cidrs_changed: Notify::new(),
                firewall: tokio::sync::Mutex::default(),
                rules: tokio::sync::Mutex::new(OwnTables::new(TABLE)),
                guards_sources: AtomicBool::new(true),
                has_stale_rules: AtomicBool::new(false),
                bridge: tokio::sync::Mutex::default(),
                attaching: tokio::sync::RwLock::default(),
                veths: VethQueue::default(),
                detaching: parking_lot::Mutex::default(),
                queued_rules: parking_lot::Mutex::default(),
                link_lost: Notify::new(),
                netfilter: tokio::sync::Mutex::default(),
                udp_sweeps: udp::Sweeps::default(),
                untracked_logged: AtomicBool::new(false),
                routed: crate::RoutedCidrs::default(),
                mtu: AtomicU32::new(0),
                handle,
                config,
            });
            let saved = network.saved_ranges();
            *network.guarded_gateway.lock() = saved.iter().flatten().next().map(|range| gateway(*range));
            network.write_rules().await?;
            if let Some(ruleless) = &network.ruleless {
                ruleless.forward_again(network.addresses().leases(), network.config.recorder.as_ref());
            } else {
                network.loopback.restore(network.addresses().leases());
            }
            if let Some(ranges) = saved {
                network.set_pod_cidrs(&ranges).await?;
            }
            Ok(network)
        })
    }

    /// Sets the node's pod CIDRs. Idempotent. A changed CIDR moves the gateway, so existing pods keep their IPs but
    /// lose connectivity, as with any CNI plugin.
    pub fn set_pod_cidrs<'a>(&'a self, ranges: &'a [IpNet]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let ranges: Vec<IpNet> = ranges.iter().map(IpNet::trunc).collect();
            for range in &ranges {
                if range.max_prefix_len() - range.prefix_len() < 2 {
                    return Err(Error::BadCidr(range.to_string(), "too small to hold a gateway and a pod"));
                }
            }
            let _guard = self.bridge.lock().await;
            if ranges.is_empty() || *self.ranges.borrow() == ranges {
                return Ok(());
            }
            let mtu = match self.config.mtu {
                Some(mtu) => mtu,
                None => links::uplink_mtu(&self.handle).await?,
            };
            self.mtu.store(mtu, Ordering::Relaxed);
            self.configure_bridge(&ranges).await?;
            let gateways = gateways_of(&ranges);
            self.save_ranges(&ranges)?;
            if let Some(first) = gateways.first() {
                *self.guarded_gateway.lock() = Some(first.addr());
                self.queue_sources(sources::gateway(first.addr()));
                self.apply_queued_rules().await?;
            }
            tracing::info!(?gateways, "pod network is ready");
            self.ranges.send_replace(ranges);
            Ok(())
        })
    }

    /// Creates or corrects the bridge with its addresses and the routes of the Service CIDRs, and returns its index.
    pub(crate) async fn configure_bridge(&self, ranges: &[IpNet]) -> Result<u32, Error> {
        let bridge = links::ensure_bridge(&self.handle, &gateways_of(ranges), self.mtu()).await?;
        quiet_redirects();
        for service in &self.config.service_cidrs {
            if ranges.iter().any(|r| r.addr().is_ipv4() == service.addr().is_ipv4()) {
                let route = links::route(*service, None, Some(bridge));
                links::add_route(&self.handle, route, &service.to_string()).await?;
            }
        }
        Ok(bridge)
    }

    /// The gateway IPs on the bridge; empty until the pod CIDR is known.
    #[must_use]
    pub fn gateways(&self) -> Vec<IpAddr> {
        self.ranges.borrow().iter().map(|range| gateway(*range)).collect()
    }

    /// Waits until the pod CIDR is known and the bridge is up, and returns the gateway IPs.
    pub fn wait_ready(&self) -> BoxFuture<'_, Vec<IpAddr>> {
        Box::pin(async move {
            // The sender lives in self, so the wait cannot fail.
            let _ = self.ranges.subscribe().wait_for(|ranges| !ranges.is_empty()).await;
            self.gateways()
        })
    }

    /// Waits until the node's pod CIDRs are other than `known`, and returns them.
    pub fn other_pod_cidrs<'a>(&'a self, known: &'a [IpNet]) -> BoxFuture<'a, Vec<IpNet>> {
        Box::pin(async move {
            // The sender lives in self, so the wait cannot fail.
            let _ = self.ranges.subscribe().wait_for(|ranges| ranges != known).await;
            self.pod_cidrs()
        })
    }

    /// The node's pod CIDRs; empty until known.
    #[must_use]
    pub fn pod_cidrs(&self) -> Vec<IpNet> {
        self.ranges.borrow().clone()
    }

    /// Whether a sandbox has an address.
    #[must_use]
    pub fn has_lease(&self, sandbox_id: &str) -> bool {
        !self.addresses().of(sandbox_id).is_empty()
    }

    /// Releases the leases, links, neighbour entries and host ports of sandboxes that no longer exist. Call once after
    /// startup, before creating sandboxes, with the IDs of the ready ones.
    pub fn reconcile<'a>(&'a self, live: &'a BTreeSet<String>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            // `keep_host` may be restoring the neighbour entries of the leases that end here.
            let _no_restore = self.attaching.write().await;
            let (dead, needs_sweep) = {
                let addresses = self.addresses();
                let gone = addresses.leases().values().filter(|lease| !live.contains(&lease.sandbox_id));
                let dead: BTreeSet<String> = gone.map(|lease| lease.sandbox_id.clone()).collect();
                // Those of live sandboxes too, whose flows may have begun while the rules were missing.
                (dead, addresses.leases().values().any(|lease| !lease.is_probe()))
            };
            for id in &dead {
                tracing::info!(sandbox = %id, "releasing IP addresses of a removed sandbox");
                self.close_host_ports(id);
                self.addresses().release(id)?;
            }
            let known: BTreeSet<String> =
                self.addresses().leases().values().map(|lease| lease.link.clone()).collect();
            for (name, _, _) in links::with_prefix(&self.handle, "isopod").await? {
                if links::is_pod_end(&name) && !known.contains(&name) {
                    links::remove(&self.handle, &name).await?;
                }
            }
            if let Err(error) = self.remove_unleased_neighbours().await {
                tracing::warn!(error = error.report(), "failed to remove neighbour entries of removed pods");
            }
            self.write_rules().await?;
            if needs_sweep && self.ruleless.is_none() {
                self.end_stale_udp().await;
            }
            Ok(())
        })
    }

    /// The entries belong to the bridge, so they outlast a pod's link.
    async fn remove_unleased_neighbours(&self) -> Result<(), Error> {
        let Some(bridge) = links::find(&self.handle, BRIDGE).await? else { return Ok(()) };
        let bridge = bridge.header.index;
        let mut unleased = neighbours::Table::read(&self.handle).await?.permanent(bridge);
        unleased.retain(|ip| !self.addresses().leases().contains_key(ip));
        for ip in unleased {
            Request::remove_neighbour(bridge, ip).send(&self.handle).await?;
        }
        Ok(())
    }

    pub(crate) fn addresses(&self) -> MutexGuard<'_, Addresses> {
        // A panic while the lock was held leaves a lease too many at worst; reconcile frees it.
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn mtu(&self) -> u32 {
        self.mtu.load(Ordering::Relaxed)
    }

    /// Allocates one IP from each pod CIDR for a sandbox.
    pub(crate) fn lease(&self, lease: &Lease) -> Result<Vec<IpAddr>, Error> {
        let ranges = self.pod_cidrs();
        if ranges.is_empty() {
            return Err(Error::NoPodCidr);
        }
        let mut addresses = self.addresses();
        host_ports::check_free(lease, addresses.leases().values())?;
        let mut taken = Vec::new();
        for range in ranges {
            match addresses.take(range, lease.clone()) {
                Ok(ip) => taken.push(ip),
                Err(error) => {
                    addresses.release(&lease.sandbox_id)?;
                    return Err(error);
                }
            }
        }
        Ok(taken)
    }

    /// Stops the userspace forwarding of a sandbox's host ports.
    pub(crate) fn close_host_ports(&self, sandbox_id: &str) {
        self.loopback.close(sandbox_id);
        if let Some(ruleless) = &self.ruleless {
            ruleless.host_ports.close(sandbox_id);
        }
    }

    /// Rewrites all rules, if nftables is in use.
    pub(crate) async fn write_rules(&self) -> Result<(), Error> {
        if self.ruleless.is_some() {
            return Ok(());
        }
        self.write_rules_locked(&mut *self.rules.lock().await).await
    }

    /// Restores the rules whenever another program deletes or replaces them. Never returns.
    pub fn keep_rules(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.ruleless.is_some() {
                return std::future::pending().await;
            }
            let mut monitor = Monitor::open(Scope::Deletions(TABLE));
            loop {
                let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
                while let Err(error) = self.restore_rules().await {
                    tracing::warn!(error = error.report(), "failed to restore pod network rules, retrying");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                let change = monitor.changed().await;
                self.rules.lock().await.note(change);
            }
        })
    }

    async fn restore_rules(&self) -> Result<(), Error> {
        let mut tables = self.rules.lock().await;
        if tables.are_intact(&mut *self.netfilter.lock().await).await {
            return Ok(());
        }
        tracing::warn!("pod network rules are missing from the kernel, restoring them");
        self.write_rules_locked(&mut tables).await?;
        drop(tables);
        // Flows that began without the rules would bypass host ports and masquerading for as long as they last.
        self.end_stale_udp().await;
        Ok(())
    }

    async fn write_rules_locked(&self, tables: &mut OwnTables) -> Result<(), Error> {
        let created = self.create_tables().await;
        self.has_stale_rules.store(created.is_err(), Ordering::Relaxed);
        created?;
        tables.record(&mut *self.netfilter.lock().await).await;
        Ok(())
    }

    async fn create_tables(&self) -> Result<(), Error> {
        let (script, sources) = {
            let addresses = self.addresses();
            let leases = addresses.leases();
            let service_cidrs = self.service_cidrs();
            let inputs = rules::Inputs {
                cluster_cidrs: &self.config.cluster_cidrs,
                service_cidrs: &service_cidrs,
                leases,
            };
            let first = *self.guarded_gateway.lock();
            (rules::full(&inputs), sources::table(first, leases))
        };
        let both = Script { commands: [script.commands.clone(), sources.commands].concat() };
        let Err(error) = self.apply(both).await else {
            self.guards_sources.store(true, Ordering::Relaxed);
            return Ok(());
        };
        self.apply(script).await?;
        // A leftover table would cut off every new pod.
        let _ = self.apply(sources::no_table()).await;
        if self.guards_sources.swap(false, Ordering::Relaxed) {
            tracing::warn!(
                %error,
                "bridge filtering is unavailable: a pod with NET_RAW can spoof another pod's IP address"
            );
        }
        Ok(())
    }

    async fn apply(&self, script: Script) -> Result<(), NftablesError> {
        isopod_netfilter::apply(&mut *self.netfilter.lock().await, script).await
    }

    /// Queues an update of the rules. The leases already include the change.
    pub(crate) fn queue_rules(&self, script: Script) {
        if self.ruleless.is_none() {
            self.queued_rules.lock().commands.extend(script.commands);
        }
    }

    /// The same for the source addresses that pods may use.
    pub(crate) fn queue_sources(&self, script: Script) {
        if self.guards_sources.load(Ordering::Relaxed) {
            self.queue_rules(script);
        }
    }

    /// Applies all queued updates in one transaction. Rewrites all rules if the kernel's differ from the expected ones.
    pub(crate) async fn apply_queued_rules(&self) -> Result<(), Error> {
        if self.ruleless.is_some() {
            return Ok(());
        }
        let mut tables = self.rules.lock().await;
        // They stay in the queue until their outcome is known, since this call may be cancelled.
        let batch = self.queued_rules.lock().clone();
        let count = batch.commands.len();
        let applied = if count == 0 { Ok(()) } else { self.apply(batch).await };
        if let Err(error) = &applied {
            tracing::warn!(%error, "failed to update pod network rules, rewriting all of them");
        }
        // Stale rules may lack the caller's update, if it was in an earlier call's batch.
        let is_current = applied.is_ok() && !self.has_stale_rules.load(Ordering::Relaxed);
        let result = if is_current { Ok(()) } else { self.write_rules_locked(&mut tables).await };
        self.queued_rules.lock().commands.drain(..count);
        result
    }

    fn range_file(&self) -> PathBuf {
        self.config.state_dir.join("pod-cidrs")
    }

    fn saved_ranges(&self) -> Option<Vec<IpNet>> {
        let text = std::fs::read_to_string(self.range_file()).ok()?;
        let ranges: Vec<IpNet> = text.lines().filter_map(|line| line.parse().ok()).collect();
        (!ranges.is_empty()).then_some(ranges)
    }

    fn save_ranges(&self, ranges: &[IpNet]) -> Result<(), Error> {
        let text: String = ranges.iter().map(|range| format!("{range}\n")).collect();
        optional_file::write(&self.range_file(), &text)
    }
}
