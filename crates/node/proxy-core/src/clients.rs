//! Session affinity for the userspace proxy: the endpoint assigned to each client of a frontend.
//!
//! Times are durations since an arbitrary epoch, supplied by the caller.

use crate::frontends::Frontend;
use crate::render::AFFINITY_CLIENTS_MAX;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The minimum number of entries before expired ones are swept.
const SWEEP_MIN: usize = 1_024;

/// The session affinity table.
#[derive(Debug, Default)]
pub struct Clients {
    seen: HashMap<(Frontend, IpAddr), ClientAffinity>,
    /// The number of entries that triggers the next sweep: twice what the last one left, for amortized constant cost.
    sweep_at: usize,
}

#[derive(Debug)]
struct ClientAffinity {
    endpoint: SocketAddr,
    until: Duration,
}

impl Clients {
    /// The endpoint a client was given last.
    #[must_use]
    pub fn recall(&self, at: Frontend, client: IpAddr, now: Duration) -> Option<SocketAddr> {
        self.seen.get(&(at, client)).filter(|seen| seen.until > now).map(|seen| seen.endpoint)
    }

    /// Records a client's endpoint, with a timeout in seconds.
    pub fn remember(
        &mut self,
        at: Frontend,
        client: IpAddr,
        endpoint: SocketAddr,
        seconds: u32,
        now: Duration,
    ) {
        if self.seen.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.seen.retain(|_, seen| seen.until > now);
            self.sweep_at = self.seen.len() * 2;
        }
        let full = self.seen.len() >= AFFINITY_CLIENTS_MAX as usize;
        if full && !self.seen.contains_key(&(at, client)) {
            return;
        }
        let until = now + Duration::from_secs(seconds.into());
        self.seen.insert((at, client), ClientAffinity { endpoint, until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Protocol;
    use crate::model::Tuple;

    #[test]
    fn client_affinity_expires_after_its_timeout_and_is_swept() {
        let at = |port| Frontend::Ip(Tuple { protocol: Protocol::Tcp, ip: [10, 43, 0, 80].into(), port });
        let (client, endpoint) = (IpAddr::from([10, 42, 0, 9]), SocketAddr::from(([10, 42, 0, 2], 80)));
        let second = Duration::from_secs;
        let mut clients = Clients::default();
        clients.remember(at(80), client, endpoint, 10, second(5));
        assert_eq!(clients.recall(at(80), client, second(14)), Some(endpoint));
        assert_eq!(clients.recall(at(81), client, second(14)), None);
        clients.remember(at(80), client, endpoint, 10, second(14));
        assert_eq!(clients.recall(at(80), client, second(23)), Some(endpoint), "each connection restarts it");
        assert_eq!(clients.recall(at(80), client, second(24)), None);
        for number in 0..10 * SWEEP_MIN as u64 {
            clients.remember(at(number as u16), client, endpoint, 1, second(100 + number));
            assert!(clients.seen.len() <= SWEEP_MIN);
        }
    }
}
