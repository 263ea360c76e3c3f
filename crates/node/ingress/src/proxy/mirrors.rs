//! Sends copies of requests to mirrors. A copy never delays or fails the request: when mirrors are slow, copies are
//! dropped.

use super::exchange::{Exchange, with_body};
use super::timeouts::Timeouts;
use crate::upload::{Upload, drain};
use crate::upstream::Balancer;
use http::Request;
use isopod_connections::limits::Shares;
use std::sync::Arc;
use std::time::Duration;

/// Copies in flight, half of which can go to one namespace. Each holds a connection, which the limits on clients do not
/// count.
const REQUESTS_MAX: usize = 512;
/// Bytes of request bodies that all mirrors together may lag behind, and those of one namespace half of that.
const BYTES_MAX: usize = 64 << 20;
/// How long a copy may take, with its response.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The budget of all mirrors.
pub(super) struct Mirrors {
    requests: Shares,
    bytes: Shares,
}

impl Default for Mirrors {
    fn default() -> Self {
        Self { requests: Shares::new(REQUESTS_MAX), bytes: Shares::new(BYTES_MAX) }
    }
}

impl Mirrors {
    /// Starts to send a copy of a request that is about to be sent.
    pub(super) fn copy(&self, request: &mut Request<Upload>, mirror: &Arc<Balancer>) {
        let Some(permit) = self.requests.take(mirror.namespace()) else {
            return tracing::debug!("dropped a mirrored request, since too many are in flight");
        };
        let Some(body) = request.body_mut().tee(self.bytes.of(mirror.namespace())) else { return };
        let (copy, mirror) = (with_body(request, body), mirror.clone());
        tokio::spawn(tokio::time::timeout(TIME_MAX, async move {
            let (timeouts, _active) = (Timeouts::default(), mirror.count_request());
            let exchange = Exchange::new(&mirror, &timeouts).await;
            match exchange.send(copy, None).await {
                // Only then can the connection be used again.
                Ok((response, _)) => drain(response.into_body()).await,
                Err((_, error)) => tracing::debug!(error = error.trim_end(), "failed to mirror request"),
            }
            drop(permit);
        }));
    }
}
