//! Admission control for a store that is short of space ([`WhenFull::Restrict`]).
//!
//! etcd's NOSPACE alarm is part of the replicated state and rejects every put. That locks Kubernetes out of its own way
//! back: a graceful delete, the removal of a finalizer and the renewal of a Lease are all puts. So this policy never
//! raises that alarm. A member decides whether to accept a write *before* it proposes it, and whatever is in the log is
//! applied as usual. The state machine therefore does not depend on the quota, the disk or the version of a member.
//!
//! | write | quota exceeded | disk low | disk full |
//! |---|---|---|---|
//! | delete, compaction, lease revocation | yes | yes | yes |
//! | lease grant; update that does not grow its key | yes | yes | no |
//! | update that adds up to [`MARK_BYTES_MAX`] | from the reserve | from the reserve | no |
//! | update, or new essential key, that adds up to [`SMALL_BYTES_MAX`] | from half of it | from half of it | no |
//! | anything else | no | no | no |
//!
//! The reserve is a sixteenth of the quota, counted from the smallest size of the live data during the shortage. A store
//! that is opened far above its quota therefore has one too.
//!
//! Every member holds all data, so one member's quota applies to all. A full disk does so only if the quorum depends on it.
//! Otherwise that member stalls when its reserve is gone, and catches up once it has space.
//!
//! Members attach their shortage to their peer messages. The leader decides about disks, and relays what applies. A report
//! expires when its sender goes silent, so a dead member blocks nothing. Members that do not know the field ignore it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use isopod_etcd_core::{Op, State};
use isopod_kv::Error;

use super::shared::Shared;
use super::wire::{PeerMessage, WireShortage};
use crate::config::WhenFull;

/// Enough for a `deletionTimestamp` with a finalizer, or for the renewal of a Lease.
const MARK_BYTES_MAX: usize = 256;
/// Enough for a status update with its managed fields.
pub(crate) const SMALL_BYTES_MAX: usize = 16 << 10;
/// Election timeouts after which a peer's report expires.
const REPORT_TIMEOUTS: u32 = 3;

/// What a member is short of, least severe first. The numbers are sent to peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The live data exceed its quota.
    Quota = 1,
    /// Its disk cannot hold the next checkpoint and the log until then.
    DiskLow = 2,
    /// What is left of its disk is kept for deletes.
    DiskFull = 3,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Quota => "quota exceeded",
            Cause::DiskLow => "disk nearly full",
            Cause::DiskFull => "disk full",
        })
    }
}

/// A member that is short of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shortage {
    pub(crate) cause: Cause,
    pub(crate) member: u64,
}

impl Shortage {
    fn from_wire(wire: WireShortage) -> Option<Shortage> {
        let causes = [Cause::Quota, Cause::DiskLow, Cause::DiskFull];
        let cause = causes.into_iter().find(|cause| *cause as u32 == wire.cause)?;
        Some(Shortage { cause, member: wire.member })
    }
}

/// What a member knows about shortages in its group.
#[derive(Debug, Default)]
pub(super) struct Shortages {
    over_quota: bool,
    own: Option<Shortage>,
    /// By sender, with the time of arrival.
    reports: BTreeMap<u64, (Shortage, Duration)>,
    /// The most severe of all.
    active: Option<Shortage>,
    /// Live bytes from which the reserve is counted.
    base_bytes: u64,
}

impl Shortages {
    /// Re-evaluates this member's shortage and the cluster's. `disk` is the state of this member's disk, and `is_active`
    /// tells whether a leader hears from a peer.
    pub(super) fn update(
        &mut self,
        shared: &Shared,
        disk: Option<Cause>,
        is_active: impl Fn(u64) -> bool,
        now: Duration,
    ) {
        if shared.config.when_full == WhenFull::Alarm {
            return;
        }
        let (live, quota) = (shared.state.read().live_bytes() as u64, shared.quota());
        // It ends at 95 %, so that a single delete does not toggle it.
        self.over_quota = live > if self.over_quota { quota - quota / 20 } else { quota };
        let cause = disk.or(self.over_quota.then_some(Cause::Quota));
        self.own = cause.map(|cause| Shortage { cause, member: shared.member_id });
        let lifetime = REPORT_TIMEOUTS * shared.config.election_timeout;
        self.reports
            .retain(|from, (_, at)| now < *at + lifetime && shared.membership.read().get(*from).is_some());
        let quota_shortage =
            self.over_quota.then_some(Shortage { cause: Cause::Quota, member: shared.member_id });
        let active = if shared.is_leader() || shared.is_alone() {
            // Only first-hand reports count, so that none can circulate.
            let reported = self.reports.iter().filter(|(from, (shortage, _))| shortage.member == **from);
            let all = || reported.clone().map(|(_, (shortage, _))| *shortage).chain(self.own);
            let is_short =
                |id: u64| all().any(|shortage| shortage.member == id && shortage.cause != Cause::Quota);
            let has_spare_quorum = || {
                let membership = shared.membership.read();
                let is_fit = |id: &u64| (*id == shared.member_id || is_active(*id)) && !is_short(*id);
                membership.voters().map(|voter| voter.id).filter(is_fit).count()
                    > membership.voters().count() / 2
            };
            let applies = |shortage: &Shortage| shortage.cause == Cause::Quota || !has_spare_quorum();
            all().chain(quota_shortage).filter(applies).max()
        } else {
            self.reports.get(&shared.leader()).map(|(shortage, _)| *shortage).max(quota_shortage)
        };
        self.base_bytes = if self.active.is_some() { self.base_bytes.min(live) } else { live };
        if std::mem::replace(&mut self.active, active) == active {
            return;
        }
        shared.set_shortage(active);
        match active {
            Some(Shortage { cause, member }) => tracing::error!(
                %cause,
                member = shared.name_of(member),
                live_bytes = live,
                quota_bytes = quota,
                "NOSPACE alarm raised, rejecting writes that add data; delete objects, free disk space or raise --quota-backend-bytes"
            ),
            None => tracing::info!(live_bytes = live, quota_bytes = quota, "NOSPACE alarm cleared"),
        }
    }

    /// What to attach to outgoing messages: a leader's verdict, or else this member's own shortage.
    pub(super) fn report(&self, is_leader: bool) -> Option<WireShortage> {
        let worst = if is_leader { self.active } else { self.own }?;
        Some(WireShortage { member: worst.member, cause: worst.cause as u32 })
    }

    /// Records what a peer's message reports, or that it reports nothing.
    pub(super) fn record(&mut self, shared: &Shared, message: &PeerMessage, now: Duration) {
        if message.to != shared.member_id || shared.config.when_full == WhenFull::Alarm {
            return;
        }
        match message.shortage.and_then(Shortage::from_wire) {
            Some(shortage) => self.reports.insert(message.from, (shortage, now)),
            None => self.reports.remove(&message.from),
        };
    }

    /// Why a client's operation must not be proposed, if there is a shortage.
    pub(super) fn refusal(&self, shared: &Shared, op: &Op) -> Option<Error> {
        let cause = self.active?.cause;
        let WhenFull::Restrict { essential_prefixes } = shared.config.when_full else { return None };
        let reserve = Reserve { base_bytes: self.base_bytes, bytes: shared.quota() / 16, essential_prefixes };
        let admitted =
            !op.adds_data() || (cause != Cause::DiskFull && reserve.admits(&shared.state.read(), op));
        (!admitted).then_some(Error::NoSpace)
    }
}

/// The space that small writes may use during a shortage.
struct Reserve {
    base_bytes: u64,
    bytes: u64,
    essential_prefixes: &'static [&'static str],
}

impl Reserve {
    fn admits(&self, state: &State, op: &Op) -> bool {
        let is_essential = |key: &[u8]| self.essential_prefixes.iter().any(|p| key.starts_with(p.as_bytes()));
        let (mut bytes, mut creates) = (0, false);
        for put in op.puts() {
            let growth = state.growth(put);
            if growth.creates && !is_essential(&put.key) {
                return false;
            }
            bytes += growth.bytes;
            creates |= growth.creates;
        }
        let available = match bytes {
            0 => return true,
            _ if bytes <= MARK_BYTES_MAX && !creates => self.bytes,
            _ if bytes <= SMALL_BYTES_MAX => self.bytes / 2,
            _ => return false,
        };
        (state.live_bytes() + bytes) as u64 <= self.base_bytes + available
    }
}
