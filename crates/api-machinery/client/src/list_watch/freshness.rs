//! A monitored watch, which keeps proving that it is current: the kubelet's watch of its pods.
//!
//! Silence proves nothing, since upstream's API server sends a bookmark only once a minute, and none while the resource
//! version stands still. But every server ends a watch at the requested timeout. So a monitored watch asks for a short
//! one, and one that outlives it is dead. That costs one request per period on an open connection, and no write.
//!
//! On any doubt it lists again, so it suits only small collections.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The timeout of a monitored watch, in seconds.
pub(super) const WATCH_S: u32 = 20;
/// The timeout of its lists.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// Its maximum back-off.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long watch requests may fail before lists replace them.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(15);
/// How long the resource version may stand still before a consistent list checks that the server's cache is not stuck.
const STANDSTILL_MAX: Duration = Duration::from_secs(75);

/// Tells whether a monitored watch is current; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Freshness(Arc<Mutex<Evidence>>);

#[derive(Debug, Default)]
struct Evidence {
    confirmations: u64,
    failure: Option<String>,
}

impl Freshness {
    /// Counts complete lists, events, bookmarks, and watches that ended on time. While the watch works, it grows at
    /// least every 25 s.
    pub fn confirmations(&self) -> u64 {
        self.0.lock().confirmations
    }

    /// The latest error since the last confirmation.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().failure.clone()
    }
}

/// The watch's side of a [`Freshness`].
pub(super) struct Monitor {
    freshness: Freshness,
    confirmed: Instant,
    /// The last resource version, and when it was new.
    version: String,
    advanced: Instant,
}

impl Monitor {
    pub(super) fn new(freshness: Freshness) -> Self {
        Self { freshness, confirmed: Instant::now(), version: String::new(), advanced: Instant::now() }
    }

    pub(super) fn confirm(&mut self) {
        self.confirmed = Instant::now();
        let mut evidence = self.freshness.0.lock();
        *evidence = Evidence { confirmations: evidence.confirmations + 1, failure: None };
    }

    pub(super) fn failed(&self, error: &kube::Error) {
        self.freshness.0.lock().failure = Some(match error {
            kube::Error::Api(status) => status.message.clone(),
            other => other.to_string(),
        });
    }

    /// Records where a watch has ended.
    pub(super) fn watched(&mut self, version: &str) {
        if self.version != version {
            (self.version, self.advanced) = (version.to_owned(), Instant::now());
        }
    }

    /// Records the version of a list, and returns whether it is older than what was seen before.
    pub(super) fn listed(&mut self, version: &str) -> bool {
        self.advanced = Instant::now();
        is_older(version, &std::mem::replace(&mut self.version, version.to_owned()))
    }

    pub(super) fn needs_list(&self) -> bool {
        self.confirmed.elapsed() > UNCONFIRMED_MAX || self.advanced.elapsed() > STANDSTILL_MAX
    }
}

/// Compares versions of one resource (KEP-5504). Those of an aggregated API server need not be numbers.
pub(super) fn is_older(version: &str, than: &str) -> bool {
    matches!((version.parse::<u64>(), than.parse::<u64>()), (Ok(version), Ok(than)) if version < than)
}
