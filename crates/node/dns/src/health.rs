//! Which upstream nameservers do not answer. Pure: the time is a parameter.
//!
//! A server that missed a query is asked last until it answers again. No client waits to find that out: the server gets
//! a copy of a query now and then, so an idle node sends nothing.
//!
//! One miss may be due to the name, whose own nameservers are slow. A server is down only once it has answered nothing
//! for [`DOWN_AFTER`].

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum interval between probes of a silent server.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Longer than all attempts of one query take.
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// How long after its last miss a server still counts as down.
const DOWN_FOR: Duration = Duration::from_secs(30);

/// Consecutive queries without a response.
struct Silence {
    first_miss: Instant,
    last_miss: Instant,
    next_probe: Instant,
}

impl Silence {
    fn is_long(&self) -> bool {
        self.last_miss - self.first_miss >= DOWN_AFTER
    }
}

/// How to forward one query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ForwardPlan {
    /// The servers, in the order in which they are asked.
    pub(crate) order: Vec<SocketAddr>,
    /// Silent servers that get a copy of the query.
    pub(crate) probes: Vec<SocketAddr>,
    /// Whether every server is down, so that a long wait is pointless.
    pub(crate) all_down: bool,
}

/// The silent servers.
#[derive(Default)]
pub(crate) struct Health(HashMap<SocketAddr, Silence>);

impl Health {
    pub(crate) fn plan(&mut self, servers: &[SocketAddr], now: Instant) -> ForwardPlan {
        let mut plan = ForwardPlan { order: Vec::new(), probes: Vec::new(), all_down: true };
        let mut last = Vec::new();
        for server in servers {
            let Some(silence) = self.0.get_mut(server) else {
                plan.order.push(*server);
                plan.all_down = false;
                continue;
            };
            last.push(*server);
            plan.all_down &= silence.is_long() && now < silence.last_miss + DOWN_FOR;
            if now >= silence.next_probe {
                silence.next_probe = now + PROBE_INTERVAL;
                plan.probes.push(*server);
            }
        }
        plan.order.extend(last);
        plan
    }

    /// Records a query without a response, and returns whether the server has just gone down.
    pub(crate) fn missed(&mut self, server: SocketAddr, now: Instant) -> bool {
        let silence =
            self.0.entry(server).or_insert(Silence { first_miss: now, last_miss: now, next_probe: now });
        let was_down = silence.is_long();
        silence.last_miss = now;
        silence.is_long() && !was_down
    }

    /// Records a response, and returns whether the server was down.
    pub(crate) fn answered(&mut self, server: SocketAddr) -> bool {
        self.0.remove(&server).is_some_and(|silence| silence.is_long())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_upstream_is_tried_last_until_it_answers() {
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 53)));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let plan = |order: &[SocketAddr], probes: &[SocketAddr], all_down| ForwardPlan {
            order: order.to_vec(),
            probes: probes.to_vec(),
            all_down,
        };
        let mut health = Health::default();
        assert_eq!(health.plan(&[a, b], at(0)), plan(&[a, b], &[], false));
        assert!(!health.missed(a, at(2)));
        assert_eq!(health.plan(&[a, b], at(2)), plan(&[b, a], &[a], false));
        assert_eq!(health.plan(&[a], at(2)), plan(&[a], &[], false), "one miss may be the name's fault");
        assert!(health.missed(a, at(7)));
        assert!(!health.missed(a, at(8)));
        assert_eq!(health.plan(&[a], at(8)), plan(&[a], &[a], true));
        assert_eq!(health.plan(&[a, b], at(8)), plan(&[b, a], &[], false));
        assert_eq!(health.plan(&[a, b], at(3600)), plan(&[b, a], &[a], false));
        assert_eq!(health.plan(&[a], at(3600)), plan(&[a], &[], false));
        assert!(health.answered(a));
        assert_eq!(health.plan(&[a, b], at(3600)), plan(&[a, b], &[], false));
    }
}
