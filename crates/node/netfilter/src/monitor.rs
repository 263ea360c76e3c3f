//! Notices when another program changes the nftables ruleset, as `nft flush ruleset` or a firewall's reload does.
//!
//! A [`Monitor`] waits for the kernel's notifications, which can be lost and do not always show who made a change. Unless
//! they do, the owner of a table asks [`OwnTables`] whether its rules are still the ones that it wrote.

use crate::netlink::{Netlink, NetlinkError};
use crate::ruleset::{self, Family, TABLE_NAME};
use isopod_nftables::wire::{self, Message};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use socket2::{SockFilter, SockRef};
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
/// The update of a table, which can make it dormant, and the deletions of sets and of their elements.
const OTHER_EDITS: [u16; 5] = [0, 11, 14, 29, 30];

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
    /// Deletions of a table with this name or of anything in it, and changes of its flags.
    Deletions(&'static str),
    /// Any change to the tables, chains and rules of other programs.
    ForeignTables,
}

/// What a [`Monitor`] has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// Something may have changed.
    Possible,
    /// Another process has edited the table of [`Scope::Deletions`].
    ByOtherProcess,
}

/// A process's first socket has its PID as the port ID, and its other sockets have negative ones.
fn is_of_other_process(message: &Message<'_>) -> bool {
    i32::try_from(message.port).is_ok_and(|port| port > 0) && message.port != std::process::id()
}

impl Scope {
    fn change(self, message: &Message<'_>) -> Option<Change> {
        let kind = message.kind & 0xff;
        let table = || ruleset::text(message.attributes(), TABLE_NAME);
        let is_deletion = DELETIONS.contains(&kind);
        match self {
            Self::Deletions(name) if is_of_other_process(message) => {
                ((is_deletion || OTHER_EDITS.contains(&kind)) && table() == name)
                    .then_some(Change::ByOtherProcess)
            }
            Self::Deletions(name) => (is_deletion && table() == name).then_some(Change::Possible),
            Self::ForeignTables => ((is_deletion || CREATIONS.contains(&kind))
                && !table().starts_with(OWN_PREFIX))
            .then_some(Change::Possible),
        }
    }
}

/// A subscription to changes of the ruleset.
#[derive(Debug)]
pub struct Monitor {
    /// `None` if nftables is unavailable.
    socket: Option<Receiver>,
    /// Receives only the notifications of other processes. Those of this one overflow `socket` when it writes a table.
    of_others: Option<Receiver>,
    scope: Scope,
    /// When to read the pending notifications.
    due: Option<Instant>,
}

impl Monitor {
    /// Subscribes in the caller's network namespace. Where nftables is unavailable, no change is ever reported.
    #[must_use]
    pub fn open(scope: Scope) -> Self {
        let of_others =
            matches!(scope, Scope::Deletions(_)).then(|| subscribe(Some(&other_processes_filter())));
        Self { socket: subscribe(None).ok(), of_others: of_others.and_then(Result::ok), scope, due: None }
    }

    /// Waits for a change. Cancel safe.
    pub async fn changed(&mut self) -> Change {
        let Some(socket) = &self.socket else { return std::future::pending().await };
        let of_others = self.of_others.as_ref().unwrap_or(socket);
        loop {
            let readable = tokio::select! {
                readable = socket.readable() => readable,
                readable = of_others.readable() => readable,
            };
            if readable.is_err() {
                return std::future::pending().await;
            }
            tokio::time::sleep_until(*self.due.get_or_insert_with(|| Instant::now() + SETTLE)).await;
            self.due = None;
            // Both sockets have another process's edit, which must count once.
            let edit = drain(of_others, self.scope);
            if let Some(change) = edit.max(drain(socket, self.scope).map(|_| Change::Possible)) {
                return change;
            }
        }
    }
}

/// Reads the pending notifications.
fn drain(socket: &Receiver, scope: Scope) -> Option<Change> {
    let (mut change, mut buffer) = (None, vec![0; RECEIVE_BYTES]);
    for _ in 0..READS_MAX {
        change = change.max(match socket.try_read(&mut buffer) {
            Ok(bytes) => wire::messages(&buffer[..bytes]).filter_map(|one| scope.change(&one)).max(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            // The socket has overflowed.
            Err(_) => Some(Change::Possible),
        });
    }
    change
}

/// [`is_of_other_process`] in classic BPF, which loads numbers as big-endian.
fn other_processes_filter() -> [SockFilter; 5] {
    use nix::libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
    const PORT_OFFSET: u32 = 12;
    let step = |code: u32, if_true, value| SockFilter::new(code as u16, if_true, 0, value);
    [
        step(BPF_LD | BPF_W | BPF_ABS, 0, PORT_OFFSET),
        step(BPF_JMP | BPF_JSET, 2, (1_u32 << 31).to_be()),
        step(BPF_JMP | BPF_JEQ, 1, std::process::id().to_be()),
        step(BPF_RET, 0, u32::MAX),
        step(BPF_RET, 0, 0),
    ]
}

fn subscribe(filter: Option<&[SockFilter]>) -> io::Result<Receiver> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    filter.map_or(Ok(()), |filter| SockRef::from(&socket).attach_filter(filter))?;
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

    /// After an edit by another process, the tables count as damaged until they are created again.
    pub fn note(&mut self, change: Change) {
        if change == Change::ByOtherProcess {
            self.written.clear();
        }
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
        add rule ip isopod-t in counter\n\
        add rule ip isopod-t in accept\n\
        add set ip isopod-t s { type ipv4_addr ; elements = { 192.0.2.1 } ; }\n";

    /// In a network namespace, which needs root.
    #[test]
    fn external_flush_of_own_tables_is_notified_and_detected() {
        let test = async || {
            let (mut netlink, mut own) = (Netlink::default(), OwnTables::new("isopod-t"));
            for damage in [
                "flush ruleset",
                &format!("flush ruleset\n{TABLE}"),
                "flush table ip isopod-t",
                "flush set ip isopod-t s",
                "delete rule ip isopod-t in handle 3",
                "add table ip isopod-t { flags dormant ; }",
            ] {
                nft::load(&format!("flush ruleset\n{TABLE}"));
                own.record(&mut netlink).await;
                assert!(own.are_intact(&mut netlink).await);
                let mut monitor = Monitor::open(Scope::Deletions("isopod-t"));
                nft::load(damage);
                own.note(tokio::time::timeout(Duration::from_secs(60), monitor.changed()).await.unwrap());
                assert!(!own.are_intact(&mut netlink).await, "{damage}");
            }
        };
        isolated(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test())
        });
    }
}
