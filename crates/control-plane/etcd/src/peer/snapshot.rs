//! Sends a snapshot to a peer, on a dedicated connection.

use std::sync::Arc;
use std::time::Duration;

use super::client::{self, Tls};
use super::{SNAPSHOT_PATH, frame};
use crate::member::{OutgoingSnapshot, Shared};
use crate::metrics;

/// Snapshot chunks buffered for the connection; each is about 1 MB.
const SNAPSHOT_QUEUE: usize = 2;
/// The timeout for the peer's response to a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a snapshot was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("member has no peer URL")]
    NoPeerUrl,
    #[error("{url}: {error}")]
    Connect { url: String, error: std::io::Error },
    #[error("timed out")]
    Timeout,
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("unexpected status {0}")]
    Status(hyper::StatusCode),
}

/// Sends a snapshot to the first of `urls` that answers.
pub(super) async fn send(
    shared: &Arc<Shared>,
    metrics: &metrics::Peer,
    tls: Tls,
    urls: Vec<String>,
    mut snapshot: OutgoingSnapshot,
) -> Result<(), SendError> {
    let to = snapshot.to();
    let mut sender = None;
    let mut failure = SendError::NoPeerUrl;
    for url in urls {
        match client::connect(&url, tls.as_ref()).await {
            Ok(connected) => {
                sender = Some(connected);
                break;
            }
            Err(error) => failure = SendError::Connect { url, error },
        }
    }
    let mut sender = sender.ok_or(failure)?;
    let (body, request_body) = client::channel_body(SNAPSHOT_QUEUE);
    let counted = metrics.clone();
    // Read on a blocking thread, since this takes the state lock.
    let reader = tokio::task::spawn_blocking(move || {
        let mut next = Some(frame::encode(snapshot.message()));
        while let Some(piece) = next {
            let bytes = piece.len();
            if body.blocking_send(Ok(piece)).is_err() {
                return;
            }
            counted.sent(bytes);
            next = snapshot.next_chunk();
        }
        if !snapshot.is_whole() {
            let _ = body.blocking_send(Err(std::io::Error::other("the snapshot was aborted")));
        }
    });
    let request = client::request(SNAPSHOT_PATH, shared.cluster_id, shared.member_id, to, request_body);
    let answer = tokio::time::timeout(SNAPSHOT_TIMEOUT, sender.send_request(request)).await;
    let response = answer.map_err(|_| SendError::Timeout)??;
    let _ = reader.await;
    match response.status() {
        hyper::StatusCode::OK => Ok(()),
        status => Err(SendError::Status(status)),
    }
}
