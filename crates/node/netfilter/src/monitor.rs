//! Notices when another program changes the nftables ruleset, as `nft flush ruleset` or a firewall's reload does.
//!
//! A [`Monitor`] waits for the kernel's notifications, which do not say who made a change. The owner of a table
//! therefore asks [`OwnTables`] whether its rules are still the ones that it wrote.

use crate::netlink::{Netlink, NetlinkError};
use crate::ruleset::{self, Family, TABLE_NAME};
use isopod_proxy_core::wire::{self, Message};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::unix::pipe::Receiver;
use tokio::time::Instant;

/// `NFNLGRP_NFTABLES`.
const GROUP: u32 = 7;

// The message types of linux/netfilter/nf_tables.h, for tables, chains and rules.
const CREATIONS: [u16; 3] = [0, 3, 6];
const DELETIONS: [u16; 6] = [2, 5, 8, 26, 27, 28];

/// The names of all of isopod's tables start with this.
pub const OWN_PREFIX: &str = "isopod-";

/// Notifications are read this long after the first, so that a stream of Service changes causes few wake-ups.
const SETTLE: Duration = Duration::from_millis(100);

/// The kernel fills at most 8 KiB a notification.
const RECEIVE_BYTES: usize = 16_384;

/// Most reads in a row, so that a busy writer cannot hold the task.
const READS_MAX: usize = 256;

/// The changes that a [`Monitor`] reports.
#[derive(Debug, Clone, Copy)]
pub enum Scope {
    /// Deletions of a table with this name, or of its chains or rules.
    Deletions(&'static str),
    /// Any change to the tables, chains and rules of other programs.
    ForeignTables,
}

impl Scope {
    fn covers(self, message: &Message<'_>) -> bool {
        let kind = message.kind & 0xff;
        let table = || ruleset::text(message.attributes(), TABLE_NAME);
        match self {
            Self::Deletions(name) => DELETIONS.contains(&kind) && table() == name,
            Self::ForeignTables => {
                (DELETIONS.contains(&kind) || CREATIONS.contains(&kind)) && !table().starts_with(OWN_PREFIX)
            }
        }
    }
}

/// A subscription to changes of the ruleset.
#[derive(Debug)]
pub struct Monitor {
    /// `None` if nftables is unavailable.
    socket: Option<Receiver>,
    scope: Scope,
    /// When to read the pending notifications.
    due: Option<Instant>,
}

impl Monitor {
    /// Subscribes in the caller's network namespace. Where nftables is unavailable, no change is ever reported.
    #[must_use]
    pub fn open(scope: Scope) -> Self {
        Self { socket: subscribe().ok(), scope, due: None }
    }

    /// Waits for a change. May also return without one, if notifications were lost. Cancel safe.
    pub async fn changed(&mut self) {
        let Some(socket) = &self.socket else { return std::future::pending().await };
        while socket.readable().await.is_ok() {
            tokio::time::sleep_until(*self.due.get_or_insert_with(|| Instant::now() + SETTLE)).await;
            self.due = None;
            let (mut is_changed, mut buffer) = (false, vec![0; RECEIVE_BYTES]);
            for _ in 0..READS_MAX {
                match socket.try_read(&mut buffer) {
                    Ok(bytes) => {
                        is_changed |= wire::messages(&buffer[..bytes]).any(|one| self.scope.covers(&one))
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // The socket has overflowed.
                    Err(_) => is_changed = true,
                }
            }
            if is_changed {
                return;
            }
        }
        std::future::pending().await
    }
}

fn subscribe() -> io::Result<Receiver> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.add_membership(GROUP)?;
    socket.set_non_blocking(true)?;
    // It is polled and read like the reading end of a pipe.
    Receiver::from_file_unchecked(File::from(socket.as_fd().try_clone_to_owned()?))
}

/// A table's family, its handle, and how many of its base chains have rules.
type Fingerprint = (Family, u64, usize);

/// The tables of one name, as this process last created them.
#[derive(Debug)]
pub struct OwnTables {
    name: &'static str,
    written: Vec<Fingerprint>,
}

impl OwnTables {
    /// No table has been created yet.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, written: Vec::new() }
    }

    /// Call after creating the tables.
    pub async fn record(&mut self, netlink: &mut Netlink) {
        // After an error the tables count as damaged, and are written again at the next check.
        self.written = self.read(netlink).await.unwrap_or_default();
    }

    /// False if a table was deleted, flushed, or replaced, for example by an outdated copy from a saved ruleset.
    /// Also false if they cannot be listed, since no second notification would follow.
    pub async fn are_intact(&self, netlink: &mut Netlink) -> bool {
        !self.written.is_empty() && self.read(netlink).await.is_ok_and(|now| now == self.written)
    }

    async fn read(&self, netlink: &mut Netlink) -> Result<Vec<Fingerprint>, NetlinkError> {
        let tables = netlink.with(ruleset::tables).await?;
        let own = tables.iter().filter(|table| table.name == self.name);
        let hooks =
            |chains: &[ruleset::Chain]| chains.iter().filter(|c| c.hook.is_some() && c.is_used).count();
        Ok(own.map(|table| (table.family, table.handle, hooks(&table.chains))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::isolated;
    use isopod_testkit::nft;

    const TABLE: &str = "add table ip isopod-t\n\
        add chain ip isopod-t in { type filter hook input priority 0 ; }\n\
        add rule ip isopod-t in counter\n";

    /// In a network namespace, which needs root.
    #[test]
    fn external_flush_of_own_tables_is_notified_and_detected() {
        let test = async || {
            let (mut monitor, mut netlink) =
                (Monitor::open(Scope::Deletions("isopod-t")), Netlink::default());
            let mut own = OwnTables::new("isopod-t");
            for damage in ["flush ruleset", &format!("flush ruleset\n{TABLE}"), "flush table ip isopod-t"] {
                nft::load(TABLE);
                own.record(&mut netlink).await;
                assert!(own.are_intact(&mut netlink).await);
                nft::load(damage);
                tokio::time::timeout(Duration::from_secs(60), monitor.changed()).await.unwrap();
                assert!(!own.are_intact(&mut netlink).await, "{damage}");
            }
        };
        isolated(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test())
        });
    }
}
