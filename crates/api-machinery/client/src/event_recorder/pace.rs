//! The rate at which events are written, which leaves the CPU to the work that they describe.

use std::time::Duration;

use tokio::time::Instant;

/// The number of events written without rate limiting.
const BURST: u32 = 200;
/// The interval between events after the burst: four times the rate of upstream's clients.
const PAUSE: Duration = Duration::from_millis(5);
/// The interval while events arrive faster than [`PAUSE`] lets them leave. The component is then at its busiest, and
/// its events are late in any case. This is the rate of upstream's clients.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Pace {
    /// When the last event would be due at the steady rate.
    due: Instant,
    /// The time of the last write, and the events that waited then.
    last: (Instant, usize),
}

impl Pace {
    pub(super) fn new(now: Instant) -> Self {
        Self { due: now, last: (now, 0) }
    }

    /// How long the next event must wait.
    pub(super) fn wait(&self, now: Instant) -> Duration {
        self.due.saturating_duration_since(now).saturating_sub(BURST * PAUSE)
    }

    /// Records a write that left `waiting` events in the queue.
    pub(super) fn wrote(&mut self, waiting: usize, now: Instant) {
        let (then, waited) = std::mem::replace(&mut self.last, (now, waiting));
        let arrived = u32::try_from((waiting + 1).saturating_sub(waited)).unwrap_or(u32::MAX);
        let is_busy = waiting > BURST as usize && PAUSE * arrived.saturating_sub(1) > now - then;
        self.due = self.due.max(now) + if is_busy { BUSY_PAUSE } else { PAUSE };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The writes in the fifth second, with a backlog and a new event every `interval`.
    fn rate(interval: Duration) -> usize {
        let start = Instant::now();
        let (mut pace, mut now, mut written, mut counted) = (Pace::new(start), start, 0, 0);
        while now - start < Duration::from_secs(5) {
            written += 1;
            counted += usize::from(now - start >= Duration::from_secs(4));
            let arrived = ((now - start).as_micros() / interval.as_micros()) as usize;
            pace.wrote(10_000 + arrived - written, now);
            now += pace.wait(now);
        }
        counted
    }

    #[test]
    fn writes_yield_to_a_burst_and_catch_up_with_a_steady_load() {
        assert_eq!([1, 10, 60_000].map(|ms| rate(Duration::from_millis(ms))), [50, 200, 200]);
    }
}
