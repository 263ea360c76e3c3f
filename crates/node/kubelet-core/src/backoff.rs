//! Exponential back-off for a crashing container or a failing image pull.
//!
//! As in upstream's `flowcontrol.Backoff`, the delay doubles from [`INITIAL`] to [`MAX`]. It resets when a failure
//! comes more than twice [`MAX`] after the last attempt began.

use isopod_backoff::Exponential;
use jiff::{SignedDuration, Timestamp};

/// First delay after a failure, for restarts and for pulls.
pub const INITIAL: SignedDuration = SignedDuration::from_secs(10);
/// Longest delay, for restarts and for pulls.
pub const MAX: SignedDuration = SignedDuration::from_secs(300);
const DELAYS: Exponential = Exponential::new(INITIAL.unsigned_abs(), MAX.unsigned_abs());

/// The back-off state of one container or image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackOff {
    /// Failures since the last reset.
    failures: u32,
    updated: Option<Timestamp>,
    /// A maximum delay below [`MAX`].
    longest: Option<SignedDuration>,
}

impl BackOff {
    /// Current delay; zero before the first failure.
    #[must_use]
    pub fn delay(&self) -> SignedDuration {
        let Some(earlier) = self.failures.checked_sub(1) else { return SignedDuration::ZERO };
        DELAYS.delay(earlier).try_into().unwrap_or(MAX).min(self.longest.unwrap_or(MAX))
    }

    /// Lowers the maximum delay. The time after which failures are forgotten stays the same.
    pub fn cap(&mut self, longest: Option<SignedDuration>) {
        self.longest = longest;
    }

    /// When the operation that failed at `failed_at` may be retried, or `None` if it may be now.
    #[must_use]
    pub fn until(&self, failed_at: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let updated = self.updated?;
        if expired(failed_at, updated) {
            return None;
        }
        let until = failed_at.checked_add(self.delay()).unwrap_or(Timestamp::MAX);
        (until > now).then_some(until)
    }

    /// Counts one more failure, at `failed_at`; the next try begins `now`.
    pub fn next(&mut self, failed_at: Timestamp, now: Timestamp) {
        let fresh = self.updated.is_none_or(|updated| expired(failed_at, updated));
        self.failures = if fresh { 1 } else { self.failures.saturating_add(1) };
        self.updated = Some(now);
    }

    /// Forgets all failures.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

fn expired(at: Timestamp, updated: Timestamp) -> bool {
    at.duration_since(updated) > MAX.saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(s: i64) -> Timestamp {
        Timestamp::from_second(s).unwrap()
    }

    #[test]
    fn backoff_doubles_up_to_the_limit_and_resets_after_a_long_run() {
        let mut b = BackOff::default();
        assert_eq!(b.until(at(0), at(0)), None);
        b.next(at(0), at(0));
        assert_eq!(b.until(at(5), at(6)), Some(at(15)));
        assert_eq!(b.until(at(5), at(15)), None);
        let mut seen = vec![];
        for i in 1..8 {
            b.next(at(i), at(i));
            seen.push(isopod_api::duration::format(b.delay().unsigned_abs()));
        }
        assert_eq!(seen, ["20s", "40s", "1m20s", "2m40s", "5m0s", "5m0s", "5m0s"]);
        // The wait does not count as running.
        b.next(at(10), at(310));
        assert_eq!(b.until(at(310 + 600), at(310 + 600)), Some(at(310 + 900)));
        assert_eq!(b.until(at(310 + 601), at(310 + 601)), None);
        b.next(at(310 + 601), at(310 + 601));
        assert_eq!(b.delay(), INITIAL);
    }
}
