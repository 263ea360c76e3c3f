//! Counts the requests of clients against rate limits. Each proxy counts for itself, as each nginx does.

use isopod_ingress_core::forwarding::Client;
use isopod_ingress_core::policy::RateLimit;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Counters per generation, which takes 5 MB. A client is forgotten after two generations without a request.
const GENERATION: usize = 50_000;

/// The zone and period of a limit, and a client.
type Key = (Arc<str>, Duration, IpAddr);

/// When each client's requests are paid off.
#[derive(Default)]
struct Generations {
    new: HashMap<Key, Duration>,
    old: HashMap<Key, Duration>,
}

impl Generations {
    fn due(&mut self, key: Key) -> &mut Duration {
        if self.new.len() >= GENERATION {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.entry(key).or_insert_with_key(|key| self.old.remove(key).unwrap_or_default())
    }
}

/// The counters of all limits.
pub(super) struct Rates {
    start: Instant,
    counters: Mutex<Generations>,
}

impl Default for Rates {
    fn default() -> Self {
        Self { start: Instant::now(), counters: Mutex::default() }
    }
}

impl Rates {
    /// Whether a request is within all limits. Only then does it count against them.
    pub(super) fn admit(&self, limits: &[RateLimit], client: &Client) -> bool {
        if limits.is_empty() {
            return true;
        }
        let limits = limits.iter().filter(|limit| !limit.exempts(client.source));
        let key = |limit: &RateLimit| (limit.zone.clone(), limit.period, client.address());
        let (mut counters, now) = (self.counters.lock(), self.start.elapsed());
        let next = limits.map(|limit| Some((limit, limit.admit(*counters.due(key(limit)), now)?)));
        let Some(next) = next.collect::<Option<Vec<_>>>() else { return false };
        for (limit, due) in next {
            *counters.due(key(limit)) = due;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_addresses_neither_grows_the_counters_nor_frees_a_busy_client() {
        let period = Duration::from_secs(1);
        let limits = [RateLimit { zone: "a/b".into(), requests: 1, period, burst: 0, exempt: Vec::new() }];
        let rates = Rates::default();
        let admit = |number: usize| {
            let address = Ipv4Addr::from_bits(u32::try_from(number).unwrap());
            rates.admit(&limits, &Client::new(address.into(), 80, false))
        };
        for number in 0..3 * GENERATION {
            assert!(admit(number));
            assert!(number % 1000 != 0 || !admit(0));
        }
        tokio::time::advance(period).await;
        assert!(admit(0));
        let counters = rates.counters.lock();
        assert!(counters.new.len() + counters.old.len() <= 2 * GENERATION);
    }
}
