//! Keeps the pod network working behind a host firewall: Docker's rules, ufw, firewalld, or hand-written ones.
//!
//! A packet must pass every table, so accepting it in isopod's own table would not help. Each table that denies by
//! default gets the chains `ISOPOD-INPUT` and `ISOPOD-FORWARD` instead. Level-triggered: any change to a firewall, to
//! the routes to other nodes or to the Service CIDRs causes a comparison of all tables with what they should have.
//!
//! The chains stay when the process exits, because the pods keep running.

mod exceptions;
mod firewalld;
mod host;
mod iptables;
mod plan;
mod program;
mod syncer;
mod ufw;

pub(crate) use firewalld::RECORD_FILE;
pub(crate) use plan::is_zones;
pub use program::FirewallError;
pub use syncer::maintain;
pub(crate) use syncer::settled;

use crate::Error;
use exceptions::Ranges;
use firewalld::TrustedZone;
use futures::future::BoxFuture;
use host::HostFirewall;
use isopod_netfilter::netlink::Netlink;
use std::path::Path;

/// Removes what [`maintain`] added to the host's firewalls.
pub fn remove(state_dir: &Path) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let host = HostFirewall::read(&mut Netlink::default()).await;
        host.sync(&Ranges::default(), &mut TrustedZone::new(state_dir)).await.map_err(Error::Firewall)
    })
}

/// One sentence on how to admit other nodes, if a firewall of this host denies incoming connections by default.
pub fn other_nodes_hint() -> BoxFuture<'static, Option<String>> {
    Box::pin(async { HostFirewall::read(&mut Netlink::default()).await.other_nodes_hint() })
}
