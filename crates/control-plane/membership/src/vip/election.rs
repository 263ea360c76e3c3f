//! Decides when a server writes the Lease of the virtual IP, and how long it may hold the address.
//!
//! The holder counts [`HOLD`] from when it sent its last successful write; the others count the longer [`TAKEOVER`] from
//! when they saw it. So the holder lets go first, whatever the clocks of the machines show. Only a cordoned holder loses the
//! Lease while it renews it, and learns of that at once.

use std::time::Duration;

use tokio::time::Instant;

/// Interval at which the holder renews the Lease.
const RENEW: Duration = Duration::from_millis(500);
/// Pause after a failed write.
const RETRY: Duration = Duration::from_millis(250);
/// How long one write entitles a server to the address.
const HOLD: Duration = Duration::from_millis(1500);
/// How long the Lease must be unchanged before another server takes it. If the holder's machine also had the Raft
/// leader, that election runs at the same time and takes no longer.
pub(super) const TAKEOVER: Duration = Duration::from_secs(2);

/// How long a cordoned holder keeps the Lease. `kubectl drain` posts its evictions meanwhile, and would not repeat them.
const CORDON_GRACE: Duration = Duration::from_secs(3);

/// Who has the Lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Nobody,
    ThisServer,
    OtherServer,
    /// Another server, whose node is cordoned while this server's is not.
    CordonedServer,
}

/// One server's view of the election.
#[derive(Debug)]
pub(super) struct Election {
    next_write: Instant,
    holds_until: Option<Instant>,
    /// Since when the holder is known to be cordoned.
    cordoned: Option<Instant>,
}

impl Election {
    pub(super) fn new(holder: Holder, now: Instant) -> Self {
        let mut election = Election { next_write: now, holds_until: None, cordoned: None };
        election.observe(holder, now);
        election
    }

    /// Records a new version of the Lease.
    pub(super) fn observe(&mut self, holder: Holder, now: Instant) {
        self.cordoned = (holder == Holder::CordonedServer).then(|| self.cordoned.unwrap_or(now));
        self.next_write = match holder {
            Holder::ThisServer => return,
            Holder::Nobody => now,
            _ if self.cordoned.is_some_and(|since| now >= since + CORDON_GRACE) => now,
            Holder::OtherServer | Holder::CordonedServer => now + TAKEOVER,
        };
        self.holds_until = None;
    }

    /// Records the outcome of a write.
    pub(super) fn wrote(&mut self, sent: Instant, succeeded: bool) {
        self.next_write = sent + if succeeded { RENEW } else { RETRY };
        if succeeded {
            self.holds_until = Some(sent + HOLD);
        }
    }

    pub(super) fn next_write(&self) -> Instant {
        self.next_write
    }

    /// When to abandon a write that is sent `now`, so that the address is released in time.
    pub(super) fn write_deadline(&self, now: Instant) -> Instant {
        self.holds_until.filter(|until| now < *until).unwrap_or(now + HOLD)
    }

    pub(super) fn holds(&self, now: Instant) -> bool {
        self.holds_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_releases_the_vip_before_another_server_takes_over() {
        let start = Instant::now();
        let mut holder = Election::new(Holder::Nobody, start);
        assert!(holder.next_write() == start && !holder.holds(start));
        holder.wrote(start, true);
        holder.observe(Holder::ThisServer, start);
        assert_eq!((holder.holds(start), holder.next_write()), (true, start + RENEW));
        let other = Election::new(Holder::OtherServer, start);
        // The holder notices that its time is up at its next write at the latest.
        let mut now = holder.next_write();
        while holder.holds(now) {
            assert_eq!(holder.write_deadline(now), start + HOLD);
            holder.wrote(now, false);
            now = holder.next_write();
        }
        assert!(now < other.next_write());
        assert_eq!(holder.write_deadline(now), now + HOLD);
    }

    #[test]
    fn a_change_of_holder_takes_effect_at_once() {
        let now = Instant::now();
        let mut election = Election::new(Holder::ThisServer, now);
        assert!(election.next_write() == now && !election.holds(now), "a restarted holder renews first");
        election.wrote(now, true);
        election.observe(Holder::OtherServer, now);
        assert_eq!((election.holds(now), election.next_write()), (false, now + TAKEOVER));
        election.observe(Holder::Nobody, now);
        assert_eq!(election.next_write(), now);
    }

    #[test]
    fn cordoned_holder_loses_the_vip_after_the_grace_unless_it_is_uncordoned() {
        let (start, later) = (Instant::now(), Instant::now() + CORDON_GRACE);
        let mut election = Election::new(Holder::CordonedServer, start);
        assert_eq!(election.next_write(), start + TAKEOVER);
        election.observe(Holder::CordonedServer, later);
        assert_eq!(election.next_write(), later);
        election.observe(Holder::OtherServer, later);
        election.observe(Holder::CordonedServer, later);
        assert_eq!(election.next_write(), later + TAKEOVER);
    }
}
