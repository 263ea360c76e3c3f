//! Tracks when each peer was last heard from, in ticks.

use std::collections::BTreeMap;

/// What is known of a peer.
#[derive(Clone, Copy, Debug)]
struct PeerContact {
    /// Since when there is a connection, or it is heard without a pause.
    since: u64,
    /// When it was heard last.
    last: Option<u64>,
    /// Whether there is a connection. Followers hear nothing of each other but that.
    connected: bool,
}

/// The peers that were heard. One that is silent for longer than a pause may be counts as gone.
#[derive(Debug)]
pub(super) struct PeerActivity {
    pause_max: u64,
    peers: BTreeMap<u64, PeerContact>,
}

impl PeerActivity {
    pub(super) fn new(pause_max: u64) -> PeerActivity {
        PeerActivity { pause_max, peers: BTreeMap::new() }
    }

    /// A peer has said something.
    pub(super) fn hear(&mut self, peer: u64, now: u64) {
        self.contact(peer, now).last = Some(now);
    }

    /// There is a connection to a peer.
    pub(super) fn connect(&mut self, peer: u64, now: u64) {
        self.contact(peer, now).connected = true;
    }

    /// There is none any more.
    pub(super) fn disconnect(&mut self, peer: u64) {
        if let Some(contact) = self.peers.get_mut(&peer) {
            contact.connected = false;
        }
    }

    fn contact(&mut self, peer: u64, now: u64) -> &mut PeerContact {
        let pause_max = self.pause_max;
        let contact =
            self.peers.entry(peer).or_insert(PeerContact { since: now, last: None, connected: false });
        if !contact.connected && contact.last.is_none_or(|last| last + pause_max < now) {
            contact.since = now;
        }
        contact
    }

    /// Whether a peer is heard, and has been within reach for so many ticks.
    pub(super) fn is_stable(&self, peer: u64, now: u64, ticks: u64) -> bool {
        self.peers.get(&peer).is_some_and(|contact| {
            contact.last.is_some_and(|last| last + self.pause_max >= now) && contact.since + ticks <= now
        })
    }

    /// A peer is gone.
    pub(super) fn forget(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_begins_the_connection_anew() {
        let mut heard = PeerActivity::new(10);
        assert!(!heard.is_stable(1, 0, 0));
        for now in [5, 15, 25] {
            heard.hear(1, now);
        }
        assert!(heard.is_stable(1, 30, 25));
        assert!(!heard.is_stable(1, 30, 26));
        assert!(!heard.is_stable(1, 36, 0), "silent for too long");
        heard.hear(1, 36);
        assert!(heard.is_stable(1, 36, 0));
        assert!(!heard.is_stable(1, 37, 2), "the pause counts");
        heard.forget(1);
        assert!(!heard.is_stable(1, 37, 0));
    }

    #[test]
    fn a_connection_counts_once_the_peer_speaks() {
        let mut heard = PeerActivity::new(10);
        heard.connect(1, 0);
        assert!(!heard.is_stable(1, 5, 0));
        heard.hear(1, 50);
        assert!(heard.is_stable(1, 50, 50));
        heard.disconnect(1);
        heard.hear(1, 100);
        assert!(!heard.is_stable(1, 100, 1));
    }
}
