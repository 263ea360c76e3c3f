//! Counts running requests, and keeps their recent peak, which is what upstream's metric shows.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Instant;

pub(super) struct InFlight {
    running: AtomicU32,
    epoch: Instant,
    /// For even and odd seconds since the epoch: the second in the high half, and its peak in the low half.
    peaks: [AtomicU64; 2],
}

impl InFlight {
    pub(super) fn new() -> Self {
        Self { running: AtomicU32::new(0), epoch: Instant::now(), peaks: Default::default() }
    }

    pub(super) fn begin(&self) {
        self.running.fetch_add(1, Relaxed);
    }

    /// A peak is over when a request ends, so only that needs a record.
    pub(super) fn end(&self, now: Instant) {
        let (running, second) = (self.running.fetch_sub(1, Relaxed), (now - self.epoch).as_secs());
        self.peaks[(second % 2) as usize].fetch_max((second << 32) | u64::from(running), Relaxed);
    }

    /// The most requests that ran at once in this second and the one before it.
    pub(super) fn peak(&self, now: Instant) -> u32 {
        let second = (now - self.epoch).as_secs();
        let recent =
            self.peaks.iter().map(|peak| peak.load(Relaxed)).filter(|peak| (peak >> 32) + 1 >= second);
        recent.map(|peak| peak as u32).fold(self.running.load(Relaxed), u32::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_peak_of_running_requests_lasts_until_the_end_of_the_next_second() {
        let requests = InFlight::new();
        let at = |second| requests.epoch + Duration::from_secs(second);
        (0..3).for_each(|_| requests.begin());
        (0..2).for_each(|_| requests.end(at(5)));
        assert_eq!([5, 6, 7].map(|second| requests.peak(at(second))), [3, 3, 1]);
        requests.end(at(7));
        assert_eq!([8, 9].map(|second| requests.peak(at(second))), [1, 0]);
    }
}
