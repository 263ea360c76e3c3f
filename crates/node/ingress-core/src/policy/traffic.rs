//! Timeouts, retries, mirrors and rate limits.

use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a backend may be silent, as in nginx. `None` is the proxy's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IdleTimeouts {
    /// Until it accepts a connection.
    pub connect: Option<Duration>,
    /// Until its response starts, and between two parts of it.
    pub read: Option<Duration>,
    /// Until it accepts the next part of the request body.
    pub send: Option<Duration>,
}

/// Repeats a request after a connection error, a backend timeout or one of some status codes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retry {
    /// The status codes.
    pub codes: Vec<u16>,
    /// The most retries after the first try.
    pub attempts: u32,
    /// The pause before each.
    pub backoff: Duration,
}

/// Copies a fraction of the requests to another backend, whose responses are discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mirror {
    /// Its index in [`Table::backends`](crate::Table::backends).
    pub backend: usize,
    /// How many of `denominator` requests are copied.
    pub numerator: u32,
    /// Zero copies nothing.
    pub denominator: u32,
}

impl Mirror {
    /// Whether a request is copied.
    #[must_use]
    pub fn takes(&self, random: u32) -> bool {
        random.checked_rem(self.denominator).is_some_and(|drawn| drawn < self.numerator)
    }
}

/// Limits the requests of each client address, like nginx's `limit_req` with `nodelay`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// Limits with the same zone and period share their counts.
    pub zone: Arc<str>,
    /// The requests per period. Zero admits none.
    pub requests: u32,
    /// The period.
    pub period: Duration,
    /// How many requests a client may be ahead of the rate.
    pub burst: u32,
    /// Clients that are not limited.
    pub exempt: Vec<IpNet>,
}

impl RateLimit {
    /// Whether a client is exempt. One whose address is not known never is.
    #[must_use]
    pub fn exempts(&self, source: Option<IpAddr>) -> bool {
        source.is_some_and(|ip| self.exempt.iter().any(|range| range.contains(&ip)))
    }

    /// Admits a request by the generic cell rate algorithm. `due` is the time at which the client's earlier requests are
    /// paid off, on the same clock as `now`. Returns the new such time, or `None` to reject the request.
    #[must_use]
    pub fn admit(&self, due: Duration, now: Duration) -> Option<Duration> {
        let interval = self.period.checked_div(self.requests)?;
        let is_admitted = due.saturating_sub(now) <= interval.saturating_mul(self.burst);
        is_admitted.then(|| due.max(now) + interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_admits_a_burst_and_then_the_steady_rate() {
        let period = Duration::from_secs(1);
        let limit = RateLimit { zone: "a/b".into(), requests: 2, period, burst: 10, exempt: Vec::new() };
        let mut due = Duration::ZERO;
        let mut admitted = |ms| {
            let now = Duration::from_millis(ms);
            (0..100).filter(|_| limit.admit(due, now).map(|next| due = next).is_some()).count()
        };
        assert_eq!([0, 499, 500, 2000, 60_000].map(&mut admitted), [11, 0, 1, 3, 11]);
    }

    #[test]
    fn mirror_takes_its_configured_fraction_of_requests() {
        for (numerator, denominator, of_100) in
            [(20, 100, 20), (1, 4, 25), (0, 100, 0), (1, 1, 100), (1, 0, 0)]
        {
            let mirror = Mirror { backend: 0, numerator, denominator };
            assert_eq!((0..100).filter(|random| mirror.takes(*random)).count(), of_100);
        }
    }
}
