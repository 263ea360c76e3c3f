//! The nftables backend, which programs NAT in the kernel.
//!
//! Only the desired rules are kept, so a failed transaction is followed by a full resync. Rules persist when the
//! process exits, so a restart does not interrupt connections.

mod kernel;
mod metering;
mod old_nft;
mod own_ports;

pub use kernel::Kernel;

use crate::backend::{Backend, Failure, PortProblem, SyncOutcome};
use crate::tracked;
use futures::future::{BoxFuture, OptionFuture};
use isopod_connections::silent::AddressSet;
use isopod_netfilter::NftablesError;
use isopod_netfilter::monitor::OwnTables;
use isopod_proxy_core::input::{Endpoint, Family, NodeView, Protocol, Service};
use isopod_proxy_core::{Flows, Frontend, FrontendTable, Ruleset, Transaction, frontends, plan};
use metering::Metering;
use own_ports::OwnPorts;

/// The desired nftables state, and whether the kernel is known to match it.
pub(crate) struct Nftables {
    rules: Ruleset,
    kernel: Kernel,
    tables: OwnTables,
    own_ports: OwnPorts,
    /// The UDP frontends, for finding stale conntrack entries.
    udp: FrontendTable,
    /// Started for the first Service that an autoscaler scales on.
    metering: Option<Metering>,
    /// The kernel's rules are unknown, so the next transaction is a full resync.
    needs_full: bool,
    /// Whether a failure to read conntrack has been logged.
    conntrack_error_logged: bool,
}

impl Nftables {
    pub(crate) async fn new(view: NodeView) -> Self {
        let view = NodeView { is_slot_in_priority: old_nft::is_installed().await, ..view };
        let (rules, kernel) = (Ruleset::new(view), Kernel::default());
        let (own_ports, udp) = (OwnPorts::new(), FrontendTable::default());
        let tables = OwnTables::new(isopod_proxy_core::TABLE);
        Self {
            rules,
            kernel,
            tables,
            own_ports,
            udp,
            metering: None,
            needs_full: true,
            conntrack_error_logged: false,
        }
    }

    async fn apply(&mut self) -> Result<SyncOutcome, Failure> {
        let mut change = if self.needs_full { self.rules.render_full() } else { self.rules.take_changes() };
        self.rules.make_ahead(&mut change);
        if self.needs_full {
            self.udp.touch_all();
        }
        let mut changes = 0;
        let pause = OptionFuture::from(self.metering.as_ref().map(Metering::pause)).await;
        if !change.is_empty() {
            self.needs_full = true;
            match self.kernel.apply(&change).await {
                // Only whole tables can be replaced in several transactions.
                Err(NftablesError::TooLarge(_)) if !change.full => {
                    change = self.rules.render_full();
                    self.rules.make_ahead(&mut change);
                    self.kernel.apply(&change).await?;
                }
                other => other?,
            }
            self.needs_full = false;
            if change.full {
                self.tables.record(self.kernel.netlink()).await;
            }
            changes = change.elements.len().max(1);
        }
        let mut obstacles = self.own_ports.take_obstacles();
        if let Some((metering, pause)) = self.metering.as_mut().zip(pause) {
            let problem =
                |(service, at, why): (_, _, String)| PortProblem::new(service, "CannotHold", at, &why);
            obstacles.extend(metering.resume(pause).into_iter().map(problem));
        }
        // Also if no rule changed: a terminating endpoint that got no new clients may be gone.
        self.clean_up(&change).await;
        Ok(SyncOutcome { changes, obstacles })
    }

    async fn clean_up(&mut self, change: &Transaction) {
        for (family, protocol) in &change.stale_affinity {
            if let Err(error) = self.kernel.forget_stale(&self.rules, *family, *protocol).await {
                tracing::warn!(error = %error, "failed to delete session affinity entries of removed endpoints");
            }
        }
        self.end_flows().await;
    }

    async fn end_flows(&mut self) {
        let view = self.rules.view();
        let ipv6 = view.families.contains(&Family::V6);
        let flows = Flows::new(self.udp.take_changes(), view);
        match tracked::delete_stale_flows(self.kernel.netlink(), flows, ipv6).await {
            Err(error) if !self.conntrack_error_logged => {
                self.conntrack_error_logged = true;
                tracing::warn!(error = %error,
                    "failed to delete UDP conntrack entries: traffic may still go to removed endpoints");
            }
            _ => {}
        }
    }
}

impl Backend for Nftables {
    fn set_node(&mut self, view: NodeView) {
        let NodeView { is_slot_in_priority, queue, .. } = *self.rules.view();
        self.rules = Ruleset::new(NodeView { is_slot_in_priority, queue, ..view });
        self.needs_full = true;
    }

    fn start_metering(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (metering, queue) = Metering::start().await;
            self.metering = Some(metering);
            self.rules = Ruleset::new(NodeView { queue, ..self.rules.view().clone() });
            self.needs_full = true;
        })
    }

    fn set_service(&mut self, name: &str, service: &Service, endpoints: &[Endpoint]) {
        let taken = self.own_ports.set(name, service, endpoints);
        let view = self.rules.view();
        let mut udp = Vec::new();
        if service.ports.iter().any(|port| port.protocol == Protocol::Udp) {
            udp = frontends::offers(service, endpoints, view);
            let is_taken = |at| matches!(at, Frontend::Ip(tuple) if taken.contains(&tuple));
            udp.retain(|offer| offer.at.protocol() == Protocol::Udp && !is_taken(offer.at));
        }
        self.udp.set_service(name, udp);
        if let Some(metering) = &mut self.metering {
            let offers = service.metered.map(|_| frontends::offers(service, endpoints, view));
            metering.frontends.set_service(name, offers.unwrap_or_default());
        }
        let mut elements = plan::service_elements(service, endpoints, view);
        plan::leave_alone(&mut elements, &taken);
        self.rules.set_service(name, elements);
    }

    fn remove_service(&mut self, name: &str) {
        self.own_ports.remove(name);
        self.udp.remove_service(name);
        if let Some(metering) = &mut self.metering {
            metering.frontends.remove_service(name);
        }
        self.rules.remove_service(name);
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<SyncOutcome, Failure>> {
        Box::pin(self.apply())
    }

    fn redirect_unanswered(&mut self, silent: AddressSet) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = tracked::delete_unanswered(self.kernel.netlink(), silent).await {
                tracing::warn!(%error, "failed to delete the conntrack entries of connection attempts to silent nodes");
            }
        })
    }

    fn note(&mut self, change: isopod_netfilter::monitor::Change) {
        self.tables.note(change);
    }

    fn check(&mut self) -> BoxFuture<'_, Result<bool, Failure>> {
        Box::pin(async move {
            let mut there = self.tables.are_intact(self.kernel.netlink()).await;
            for family in self.rules.view().families.clone() {
                there &= self.kernel.has_rules(family).await?;
            }
            self.needs_full |= !there;
            for (name, service, endpoints) in self.own_ports.recheck() {
                self.set_service(&name, &service, &endpoints);
            }
            Ok(there)
        })
    }
}
