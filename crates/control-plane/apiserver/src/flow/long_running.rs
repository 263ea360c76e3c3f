//! Limits the long-running requests of each client, which hold no seats.
//!
//! Watches are counted by user and address, since all pods of a DaemonSet are one user. Streams to containers and
//! proxied requests are counted by user alone, since they take up connections of a kubelet or another backend.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_api::status::Status;
use isopod_connection_limits::{KeyedLimit, KeyedPermit};

use crate::limits;

/// Counts one watch against its client's limit until it is dropped.
pub(crate) type WatchPermit = KeyedPermit<(String, Option<IpAddr>)>;

/// Counts one stream against its user's limit until the last clone is dropped.
pub(crate) type StreamPermit = Arc<KeyedPermit<String>>;

/// The watches and streams of each client.
#[derive(Debug)]
pub(crate) struct LongRunning {
    watches: KeyedLimit<(String, Option<IpAddr>)>,
    streams: KeyedLimit<String>,
}

impl LongRunning {
    pub(super) fn new(streams_per_user_max: usize) -> Self {
        Self {
            watches: KeyedLimit::new(limits::WATCHES_PER_CLIENT_MAX),
            streams: KeyedLimit::new(streams_per_user_max),
        }
    }

    /// Admits one more watch for a client, unless it is at its limit.
    pub(crate) fn watch(&self, user: &str, address: Option<IpAddr>) -> Result<WatchPermit, Status> {
        self.watches.enter((user.to_owned(), address)).ok_or_else(|| {
            Status::too_many_requests(format!("a client may have {} watches at once", self.watches.max()), 1)
        })
    }

    /// Admits one more stream for a user, unless it is at its limit.
    pub(crate) fn stream(&self, user: &str) -> Result<StreamPermit, Status> {
        self.streams.enter(user.to_owned()).map(Arc::new).ok_or_else(|| {
            let max = self.streams.max();
            let message = format!(
                "user {user:?} has reached the limit of {max} concurrent exec, attach, port-forward, log and proxy \
                 requests (--max-streams-per-user)"
            );
            Status::too_many_requests(message, 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_limit_is_per_user_and_address() {
        let limit = LongRunning::new(1);
        let here = Some([10, 0, 0, 1].into());
        let mut places: Vec<_> =
            (0..limits::WATCHES_PER_CLIENT_MAX).map(|_| limit.watch("u", here).unwrap()).collect();
        assert_eq!(limit.watch("u", here).unwrap_err().code, 429);
        assert!(limit.watch("v", here).is_ok());
        assert!(limit.watch("u", Some([10, 0, 0, 2].into())).is_ok());
        places.pop();
        assert!(limit.watch("u", here).is_ok());
    }
}
