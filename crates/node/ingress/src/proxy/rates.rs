//! Counts the requests of clients against rate limits. Each proxy counts for itself, as each nginx does.

use isopod_connections::limits::keys_to_evict;
use isopod_ingress_core::forwarding::Client;
use isopod_ingress_core::policy::RateLimit;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Counters of all namespaces, which take 10 MB. Beyond it, the namespaces that fill the table lose their oldest.
const COUNTERS_MAX: usize = 100_000;

/// The zone (`namespace/name`) and period of a limit, and a client.
type Key = (Arc<str>, Duration, IpAddr);

#[derive(Default)]
struct Counter {
    /// When the client's requests are paid off.
    due: Duration,
    /// The number of its last lookup.
    used: u64,
}

#[derive(Default)]
struct Counters {
    by_key: HashMap<Key, Counter>,
    lookups: u64,
}

impl Counters {
    fn due(&mut self, key: Key) -> &mut Duration {
        if self.by_key.len() >= COUNTERS_MAX {
            self.evict();
        }
        self.lookups += 1;
        let counter = self.by_key.entry(key).or_default();
        counter.used = self.lookups;
        &mut counter.due
    }

    fn evict(&mut self) {
        let entries = self.by_key.iter().map(|((zone, ..), counter)| {
            (zone.split('/').next().unwrap_or_default(), counter.used, counter.used)
        });
        let evicted: HashSet<u64> = keys_to_evict(entries).into_iter().collect();
        // A new map, since the tombstones of removed entries would make the old one double.
        let old = std::mem::take(&mut self.by_key);
        self.by_key = old.into_iter().filter(|(_, counter)| !evicted.contains(&counter.used)).collect();
    }
}

/// The counters of all limits.
pub(super) struct Rates {
    start: Instant,
    counters: Mutex<Counters>,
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
        for number in 0..2 * COUNTERS_MAX {
            assert!(admit(number));
            assert!(number % 1000 != 0 || !admit(0));
        }
        tokio::time::advance(period).await;
        assert!(admit(0));
        assert!(rates.counters.lock().by_key.len() <= COUNTERS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_in_one_namespace_keeps_the_counters_of_another() {
        let (rates, period) = (Rates::default(), Duration::from_secs(60));
        let admit = |zone: &str, number: usize| {
            let limit = RateLimit { zone: zone.into(), requests: 1, period, burst: 0, exempt: Vec::new() };
            let address = Ipv4Addr::from_bits(u32::try_from(number).unwrap());
            rates.admit(&[limit], &Client::new(address.into(), 80, false))
        };
        assert!(admit("quiet/login", 0));
        for number in 0..2 * COUNTERS_MAX {
            assert!(admit("flooded/web", number));
        }
        assert!(!admit("quiet/login", 0));
    }
}
