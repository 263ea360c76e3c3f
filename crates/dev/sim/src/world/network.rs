//! The network between members: loss, delay, reordering, duplication, partitions of both kinds.

use std::collections::BTreeSet;

use super::member::PeerMessage;
use crate::random::Random;

/// One-way delay of a message on a good network, in nanoseconds, least and most.
const DELAY_NS: (u64, u64) = (50_000, 2_000_000);

/// Flips one byte of a client's value in a peer message, as an undetected memory fault would. The message stays valid.
/// Returns `None` if it has no value.
pub(crate) fn altered(message: &PeerMessage) -> Option<PeerMessage> {
    // What clients write has a tail of dots.
    const TAIL: &[u8] = b"....";
    let mut bytes = message.encode().to_vec();
    let at = bytes.windows(TAIL.len()).position(|window| window == TAIL)?;
    bytes[at] = b'!';
    PeerMessage::decode(bytes.into()).ok()
}

/// The network's present quality.
#[derive(Default)]
pub(crate) struct Network {
    /// Pairs (from, to) between which nothing passes.
    blocked: BTreeSet<(u64, u64)>,
    /// Messages per 1,000 that are lost.
    pub(crate) loss_permille: u64,
    /// Messages per 1,000 that are duplicated.
    pub(crate) twice_permille: u64,
    /// Messages per 1,000 that are delayed, and so reordered.
    pub(crate) slow_permille: u64,
    /// Their maximum delay, in nanoseconds.
    pub(crate) slow_ns_max: u64,
}

impl Network {
    pub(crate) fn block(&mut self, from: u64, to: u64) {
        self.blocked.insert((from, to));
    }

    pub(crate) fn passes(&self, from: u64, to: u64) -> bool {
        !self.blocked.contains(&(from, to))
    }

    /// Heals partitions, but not loss and delay.
    pub(crate) fn join(&mut self) {
        self.blocked.clear();
    }

    /// Heals all network faults.
    pub(crate) fn heal(&mut self) {
        *self = Network::default();
    }

    /// After what delays copies of a message arrive: none, one or two.
    pub(crate) fn delays(&self, from: u64, to: u64, random: &mut Random) -> Vec<u64> {
        if !self.passes(from, to) || random.permille(self.loss_permille) {
            return Vec::new();
        }
        let copies = if random.permille(self.twice_permille) { 2 } else { 1 };
        (0..copies)
            .map(|_| {
                let mut delay = random.between(DELAY_NS.0, DELAY_NS.1);
                if random.permille(self.slow_permille) {
                    delay += random.below(self.slow_ns_max.max(1));
                }
                delay
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_may_be_one_way() {
        let mut network = Network::default();
        let mut random = Random::new(1);
        network.block(1, 2);
        assert!(network.delays(1, 2, &mut random).is_empty());
        assert_eq!(network.delays(2, 1, &mut random).len(), 1);
        network.twice_permille = 1000;
        assert_eq!(network.delays(2, 1, &mut random).len(), 2);
        network.heal();
        assert_eq!(network.delays(1, 2, &mut random).len(), 1);
    }
}
