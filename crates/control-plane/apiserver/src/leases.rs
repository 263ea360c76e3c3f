//! Store leases that expire Events. Events written within a minute share one lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use isopod_api::status::Status;
use isopod_kv::LeaseGrantRequest;

use crate::cache::Feed;
use crate::registry::hooks::Hook;
use crate::registry::storage::store_error;
use crate::stores::Stores;

/// Objects written within this time share a lease, so that a burst of events makes few of them.
const REUSE: Duration = Duration::from_secs(60);

/// Store leases that make Events expire.
pub(crate) struct EventLeases {
    /// A lease is valid only in the store that granted it.
    feed: Arc<Feed>,
    /// The minimum lifetime of an Event in seconds; zero means forever.
    ttl_seconds: u32,
    /// The lease in use.
    current: tokio::sync::Mutex<Option<(i64, Instant)>>,
}

impl EventLeases {
    pub(crate) fn new(stores: &Stores, ttl_seconds: u32) -> EventLeases {
        let feed = Arc::clone(stores.of("", "events"));
        EventLeases { feed, ttl_seconds, current: tokio::sync::Mutex::default() }
    }
}

#[async_trait]
impl Hook for EventLeases {
    fn resource(&self) -> (&'static str, &'static str) {
        ("", "events")
    }

    async fn lease(&self) -> Result<i64, Status> {
        if self.ttl_seconds == 0 {
            return Ok(0);
        }
        let mut current = self.current.lock().await;
        if let Some((id, since)) = *current
            && since.elapsed() < REUSE
        {
            return Ok(id);
        }
        let ttl = i64::from(self.ttl_seconds) + REUSE.as_secs() as i64;
        let request = LeaseGrantRequest { ttl, ..LeaseGrantRequest::default() };
        let granted = self.feed.store().lease_grant(request).await.map_err(|e| store_error(&e))?;
        *current = Some((granted.id, Instant::now()));
        Ok(granted.id)
    }
}
