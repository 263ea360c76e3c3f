//! Tracks when each peer was last heard from, in ticks.

use std::collections::BTreeMap;

/// What is known of a peer.
#[derive(Clone, Copy, Debug)]
struct PeerContact {
    /// The tick since which it has been connected or continuously active.
    since: u64,
    /// The tick of its last message.
    last: Option<u64>,
    /// Whether it is connected. Followers exchange no messages, so this is all they know of each other.
    connected: bool,
}

/// Tracks which peers are active. A peer that is silent for too long counts as down.
#[derive(Debug)]
pub(super) struct PeerActivity {
    pause_max: u64,
    peers: BTreeMap<u64, PeerContact>,
}

impl PeerActivity {
    pub(super) fn new(pause_max: u64) -> PeerActivity {
        PeerActivity { pause_max, peers: BTreeMap::new() }
    }

    /// Records a message from a peer.
    pub(super) fn record_message(&mut self, peer: u64, now: u64) {
        self.contact(peer, now).last = Some(now);
    }

    /// A connection to a peer was established.
    pub(super) fn connect(&mut self, peer: u64, now: u64) {
        self.contact(peer, now).connected = true;
    }

    /// The connection to a peer was lost.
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

    /// Whether a peer is active and has been for at least `ticks`.
    pub(super) fn is_stable(&self, peer: u64, now: u64, ticks: u64) -> bool {
        self.peers.get(&peer).is_some_and(|contact| {
            contact.last.is_some_and(|last| last + self.pause_max >= now) && contact.since + ticks <= now
        })
    }

    /// Forgets a peer whose process has exited.
    pub(super) fn forget(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_silence_resets_connection_stability() {
        let mut heard = PeerActivity::new(10);
        assert!(!heard.is_stable(1, 0, 0));
        for now in [5, 15, 25] {
            heard.record_message(1, now);
        }
        assert!(heard.is_stable(1, 30, 25));
        assert!(!heard.is_stable(1, 30, 26));
        assert!(!heard.is_stable(1, 36, 0), "silent for too long");
        heard.record_message(1, 36);
        assert!(heard.is_stable(1, 36, 0));
        assert!(!heard.is_stable(1, 37, 2), "the pause counts");
        heard.forget(1);
        assert!(!heard.is_stable(1, 37, 0));
    }

    #[test]
    fn connection_is_stable_only_after_the_peer_sends_a_message() {
        let mut heard = PeerActivity::new(10);
        heard.connect(1, 0);
        assert!(!heard.is_stable(1, 5, 0));
        heard.record_message(1, 50);
        assert!(heard.is_stable(1, 50, 50));
        heard.disconnect(1);
        heard.record_message(1, 100);
        assert!(!heard.is_stable(1, 100, 1));
    }
}
