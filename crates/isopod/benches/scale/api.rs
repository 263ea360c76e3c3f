//! A client with an identity and one connection, which it opens again when the server closes it.

use crate::stats::Stats;
use crate::wire::{ApiResponse, Connection, STREAM_WINDOW};
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";

/// client-go's TLS handshake timeout.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// The API server's default request timeout.
const REQUEST_MAX: Duration = Duration::from_secs(60);

/// Waits as long as a reflector of client-go does after its first failure. Unlike there, the delay does not grow, so
/// that recovery times show the server and not the back-off.
pub(crate) async fn back_off() {
    tokio::time::sleep(Duration::from_millis(rand::random_range(800..1_600))).await;
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    /// Uses protobuf, and its requests are timed.
    Kubelet,
    /// Uses JSON, and its requests are timed.
    Tenant,
    /// Uses JSON, and its requests are not timed.
    Tool,
}

pub(crate) struct Api {
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
    role: Role,
    connection: tokio::sync::Mutex<Option<Connection>>,
    pub(crate) stream_window: u32,
    pub(crate) stats: Arc<Stats>,
}

impl Api {
    pub(crate) fn new(
        address: SocketAddr,
        tls: Arc<rustls::ClientConfig>,
        role: Role,
        stats: Arc<Stats>,
    ) -> Self {
        Self { address, tls, role, connection: None.into(), stream_window: STREAM_WINDOW, stats }
    }

    /// Waits until there is a connection. The lock makes one caller connect for all.
    async fn connection(&self) -> Connection {
        let mut slot = self.connection.lock().await;
        loop {
            if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_closed()) {
                return connection.clone();
            }
            // Boxed, or the TLS state would enlarge the task of every watch.
            let open = Box::pin(Connection::open(self.address, &self.tls, self.stream_window));
            *slot = timeout(CONNECT_MAX, open).await.ok().and_then(Result::ok);
            match *slot {
                Some(_) if self.role == Role::Kubelet => self.stats.connections.increment(),
                Some(_) => {}
                None => back_off().await,
            }
        }
    }

    async fn send(&self, method: &str, path: &str, accept: &str, body: Bytes) -> Result<ApiResponse> {
        let media = match method {
            "PATCH" => STRATEGIC_MERGE_PATCH,
            _ if body.starts_with(crate::protobuf::MAGIC) => PROTOBUF,
            _ => JSON,
        };
        // The user agent names the field manager.
        let agent = if self.role == Role::Kubelet { "kubelet/v1.36.0" } else { "clusterloader/v2" };
        let headers = [("accept", accept), ("user-agent", agent)];
        self.connection().await.send(method, path, &headers, media, body).await
    }

    /// Starts a list or a watch, and returns when its headers have arrived.
    pub(crate) async fn stream(&self, path: &str, accept: &str) -> Result<ApiResponse> {
        let response = timeout(REQUEST_MAX, self.send("GET", path, accept, Bytes::new())).await;
        response.unwrap_or_else(|_| bail!("no response")).with_context(|| format!("GET {path}"))
    }

    /// Reads a list without keeping it, and returns its size in bytes.
    pub(crate) async fn drain(&self, path: &str, accept: &str) -> Result<usize> {
        let (mut response, mut bytes) = (self.stream(path, accept).await?, 0);
        ensure!(response.status == 200, "GET {path}: {}", response.status);
        while let Some(piece) =
            timeout(REQUEST_MAX, response.next()).await.with_context(|| format!("GET {path} stalled"))??
        {
            bytes += piece.len();
        }
        Ok(bytes)
    }

    /// Sends a request. The statuses 404 and 409, which races cause, are returned; other failures are errors.
    pub(crate) async fn call(&self, method: &str, path: &str, body: Bytes) -> Result<(u16, Bytes)> {
        let accept = if self.role == Role::Kubelet { PROTOBUF } else { JSON };
        let began = Instant::now();
        let exchange = async { self.send(method, path, accept, body).await?.collect().await };
        let result = match timeout(REQUEST_MAX, exchange).await {
            Ok(Ok((status, body))) if status >= 300 && status != 404 && status != 409 => {
                Err(anyhow!("{status} {}", String::from_utf8_lossy(&body).escape_debug()))
            }
            Ok(result) => result,
            Err(_) => Err(anyhow!("no response within {REQUEST_MAX:?}")),
        };
        let result = result.with_context(|| format!("{method} {path}"));
        if self.role != Role::Tool {
            self.stats.record_request(method, began.elapsed());
            if let Err(error) = &result {
                self.stats.record_failure(error);
            }
        }
        result
    }

    /// Repeats a request until [`Api::call`] succeeds. Returns nothing once it is not `needed`.
    pub(crate) async fn retry(
        &self,
        method: &str,
        path: &str,
        body: Bytes,
        needed: impl Fn() -> bool,
    ) -> Option<(u16, Bytes)> {
        while needed() {
            match self.call(method, path, body.clone()).await {
                Ok(response) => return Some(response),
                Err(_) => back_off().await,
            }
        }
        None
    }

    /// A request that must succeed. `Value::Null` sends no body.
    pub(crate) async fn must(&self, method: &str, path: &str, body: &Value) -> Result<Bytes> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let (status, response) = self.call(method, path, body).await?;
        ensure!(status < 300, "{method} {path}: {status} {}", String::from_utf8_lossy(&response));
        Ok(response)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes> {
        self.must("GET", path, &Value::Null).await
    }

    /// The first page of a list, with one item.
    pub(crate) async fn first_page(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.get(&format!("{path}?limit=1")).await?)?)
    }

    /// The number of objects in a collection.
    pub(crate) async fn count(&self, path: &str) -> Result<usize> {
        let page = self.first_page(path).await?;
        let remaining = page["metadata"]["remainingItemCount"].as_u64();
        let is_last = page["metadata"]["continue"].as_str().is_none_or(str::is_empty);
        ensure!(remaining.is_some() || is_last, "GET {path}: no remainingItemCount");
        Ok(page["items"].as_array().map_or(0, Vec::len) + remaining.unwrap_or(0) as usize)
    }

    /// How often `text` occurs in the JSON of a list.
    pub(crate) async fn occurrences(&self, path: &str, text: &str) -> Result<usize> {
        Ok(memchr::memmem::find_iter(&self.get(path).await?, text).count())
    }
}
