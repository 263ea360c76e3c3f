//! The client for the running server's control socket.

use crate::error::{self, Error};
use crate::keys::Protection;
use crate::schedule::Schedule;
use crate::scheduler::Report;
use crate::socket;
use crate::take::{PendingSnapshot, SnapshotChunks};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use std::path::Path;

/// Maximum size of a response other than a snapshot.
const ANSWER_BYTES_MAX: usize = 4 << 20;

async fn ask(
    data_dir: &Path,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<Response<Incoming>, Error> {
    let body = serde_json::to_vec(body).map_err(error::text("the request"))?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::HOST, "isopod")
        .body(Full::new(Bytes::from(body)))
        .map_err(error::server("send the request to the server"))?;
    let stream = socket::connect(data_dir).await?;
    let connected = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = connected.map_err(error::server("send the request to the server"))?;
    let (mut sender, connection) = isopod_connections::liveness::dispatch::guard(sender, connection);
    tokio::spawn(connection);
    let answer =
        sender.send_request(request).await.map_err(error::server("send the request to the server"))?;
    if answer.status().is_success() {
        return Ok(answer);
    }
    Err(Error::Answered(String::from_utf8_lossy(&read(answer).await?).into_owned()))
}

async fn read(answer: Response<Incoming>) -> Result<Bytes, Error> {
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
    Ok(body.map_err(error::server("read the server's response"))?.to_bytes())
}

/// Asks the server to start a snapshot.
///
/// # Errors
/// The server is unreachable or fails to start the snapshot.
pub async fn begin(data_dir: &Path, protection: &Protection) -> Result<PendingSnapshot, Error> {
    let answer = ask(data_dir, Method::POST, "/v1/snapshot", protection).await?;
    let header = |name: &str| answer.headers().get(name).and_then(|value| value.to_str().ok());
    let revision = header(socket::REVISION).and_then(|revision| revision.parse().ok());
    let (Some(node), Some(revision), Some(stale)) = (header(socket::NODE), revision, header(socket::STALE))
    else {
        return Err(Error::Answered("the server's response has no snapshot metadata".to_owned()));
    };
    let (node, stale) = (node.to_owned(), stale == "true");
    Ok(PendingSnapshot { node, revision, stale, pieces: SnapshotChunks::Socket(answer.into_body()) })
}

async fn scheduled(data_dir: &Path, method: Method, schedule: &impl Serialize) -> Result<Report, Error> {
    let answer = ask(data_dir, method, "/v1/schedule", schedule).await?;
    serde_json::from_slice(&read(answer).await?).map_err(error::text("the server's response"))
}

/// Gets the schedule and its status.
///
/// # Errors
/// The server is unreachable.
pub async fn report(data_dir: &Path) -> Result<Report, Error> {
    scheduled(data_dir, Method::GET, &()).await
}

/// Sets the schedule, or removes it if `None`.
///
/// # Errors
/// The server is unreachable or rejects the schedule.
pub async fn set(data_dir: &Path, schedule: Option<&Schedule>) -> Result<Report, Error> {
    scheduled(data_dir, Method::PUT, &schedule).await
}
