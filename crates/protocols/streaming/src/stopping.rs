//! How an exec or attach over SPDY ends when a server on its way stops.
//!
//! A SPDY client takes a connection that closes without a status for success (kubectl issue 1726), while a WebSocket
//! client misses the Close frame. Such a session therefore gets [`STOP_GRACE`] to send a failure. A server that only
//! copies its bytes half-closes the connection to the runtime, which answers that with the failure.

use std::time::Duration;

use http::header::{HeaderMap, HeaderName};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a stopping server keeps a connection whose client has yet to read the failure. A restart waits for it.
pub const STOP_GRACE: Duration = Duration::from_secs(1);

/// The header in which a SPDY client and server agree on a protocol.
pub(crate) const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// Whether a 101 response with these headers starts an exec or attach over SPDY.
pub(crate) fn needs_status(response: &HeaderMap) -> bool {
    response.get(STREAM_PROTOCOL).is_some_and(|protocol| protocol.as_bytes().ends_with(b"channel.k8s.io"))
}

/// A server's streaming connections, for which its process waits before it exits.
#[derive(Debug, Default)]
pub struct OpenStreams(TaskTracker);

impl OpenStreams {
    /// For a connection [to hold](crate::Handover::holding).
    pub fn guard(&self) -> TaskTrackerToken {
        self.0.token()
    }

    /// Waits for the connections to close, for at most [`STOP_GRACE`]. To be awaited after their shutdown.
    pub async fn closed(&self) {
        self.0.close();
        let _ = tokio::time::timeout(STOP_GRACE, self.0.wait()).await;
    }
}
