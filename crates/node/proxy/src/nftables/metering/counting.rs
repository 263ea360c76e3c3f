//! Counts the connections to metered Services in the conntrack table, while any of them has a pod.
//!
//! A closed connection stays in the table for longer than the time between two samples. So an entry that the last sample
//! lacked proves traffic, however short the connection was, and no rule has to count anything.

use super::{Applied, Shared};
use isopod_netfilter::conntrack::{self, Translated};
use isopod_netfilter::netlink::{Channel, Netlink};
use isopod_traffic::Meter;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Less than the 10 seconds for which conntrack keeps a connection that was reset.
const PERIOD: Duration = Duration::from_secs(4);
/// The pause after a sample, in which the requests of many Services for the next one gather.
const PAUSE: Duration = Duration::from_millis(200);

/// The result of the last sample.
#[derive(Default)]
struct Counts {
    ids: HashSet<u32>,
    open: HashMap<Arc<str>, u32>,
}

pub(super) async fn run(shared: Arc<Shared>) {
    let (mut netlink, mut counts) = (Netlink::default(), Counts::default());
    loop {
        let served = shared.applied.lock().await.with_endpoints();
        if served.0.is_empty() {
            counts.update(Vec::new());
            shared.count.notified().await;
            continue;
        }
        let services: Vec<Arc<str>> = served.0.values().map(|(service, _)| service.clone()).collect();
        let list = move |channel: &mut Channel| {
            conntrack::list_translated(channel, |connection| {
                let (service, offer) = served.find(connection.protocol, connection.to)?;
                // An entry outlives its pod by up to a day if the pod's node has failed.
                offer.serving.binary_search(&connection.answered_by).ok()?;
                Some((service.clone(), connection))
            })
        };
        match netlink.with(list).await {
            Ok(connections) => counts.update(connections),
            Err(error) => {
                tracing::warn!(%error, "failed to count connections, so no Service counts as idle");
                services.iter().for_each(|service| Meter::of(service).touch());
            }
        }
        sleep(PAUSE).await;
        let _ = timeout(PERIOD, shared.count.notified()).await;
    }
}

impl Applied {
    fn with_endpoints(&self) -> Self {
        let served = self.0.iter().filter(|(_, (_, offer))| !offer.serving.is_empty());
        Self(served.map(|(at, frontend)| (*at, frontend.clone())).collect())
    }
}

impl Counts {
    fn update(&mut self, connections: Vec<(Arc<str>, Translated)>) {
        let before = std::mem::take(self);
        for (service, connection) in connections {
            self.ids.insert(connection.id);
            if connection.is_open || !before.ids.contains(&connection.id) {
                *self.open.entry(service).or_default() += u32::from(connection.is_open);
            }
        }
        for (service, open) in &self.open {
            let meter = Meter::of(service);
            meter.set_tracked(*open);
            meter.touch();
        }
        let idle = before.open.keys().filter(|service| !self.open.contains_key(*service));
        idle.for_each(|service| Meter::of(service).set_tracked(0));
    }
}
