//! Passes a client's connection from one server of a process to the next, in place of its bytes.
//!
//! An exec goes from the API server through the kubelet to the runtime. Where two of them share a process, the request
//! is a function call that carries a [`PendingUpgrade`], and the last one reads and writes the client's own connection. That
//! connection is released only by the first server's 101 response.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, Request, Response};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use isopod_http_connection::mounted::Handler;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

use crate::pipe::pipe_until;
use crate::stopping::{STOP_GRACE, needs_status};

/// What is kept until a connection closes.
type Guards = Vec<Arc<Mutex<dyn Send>>>;

/// A connection that is yet to be upgraded, and what the servers on its way tie to it. It is a request extension.
#[derive(Clone)]
pub struct PendingUpgrade {
    upgrade: OnUpgrade,
    guards: Guards,
    shutdowns: Vec<CancellationToken>,
}

impl std::fmt::Debug for PendingUpgrade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handover").finish_non_exhaustive()
    }
}

impl PendingUpgrade {
    /// For the connection of a server's own client.
    #[must_use]
    pub fn new(upgrade: OnUpgrade) -> Self {
        Self { upgrade, guards: Vec::new(), shutdowns: Vec::new() }
    }

    /// The connection that was handed over with the request, or else the one on which it came.
    pub fn take<B>(request: &mut Request<B>) -> Self {
        request.extensions_mut().remove().unwrap_or_else(|| Self::new(hyper::upgrade::on(request)))
    }

    /// Keeps `guard` until the connection closes.
    #[must_use]
    pub fn holding(mut self, guard: impl Send + 'static) -> Self {
        self.guards.push(Arc::new(Mutex::new(guard)));
        self
    }

    /// Closes the connection at `shutdown`, or up to [`STOP_GRACE`] later if its client must get a status first.
    #[must_use]
    pub fn until(mut self, shutdown: CancellationToken) -> Self {
        self.shutdowns.push(shutdown);
        self
    }

    /// Copies bytes between the connection and a server in another process, which has sent the 101 `response`.
    pub fn pipe_to<B>(self, response: &mut Response<B>) {
        let server = hyper::upgrade::on(&mut *response);
        self.spawn(response.headers(), |client, guards, stopping| async move {
            let _guards = guards;
            if let Ok(server) = server.await {
                pipe_until(client, TokioIo::new(server), &stopping).await;
            }
        });
    }

    /// Serves the connection in a new task, once a response with these `headers` has upgraded it. `serve` drops the
    /// guards with the connection. Its token is cancelled when it has [`STOP_GRACE`] left.
    pub(crate) fn spawn<F>(
        self,
        headers: &HeaderMap,
        serve: impl FnOnce(TokioIo<Upgraded>, Guards, CancellationToken) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Self { upgrade, guards, shutdowns } = self;
        let (has_grace, stopping) = (needs_status(headers), CancellationToken::new());
        let stop = stopping.clone();
        let served = async move {
            match upgrade.await {
                Ok(connection) => serve(TokioIo::new(connection), guards, stopping).await,
                Err(error) => tracing::debug!(%error, "failed to upgrade streaming connection"),
            }
        };
        let stopped = async move {
            let mut shutdowns: FuturesUnordered<_> =
                shutdowns.into_iter().map(CancellationToken::cancelled_owned).collect();
            if shutdowns.next().await.is_none() {
                std::future::pending::<()>().await;
            }
            if has_grace {
                stop.cancel();
                tokio::time::sleep(STOP_GRACE).await;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = stopped => {}
            }
        });
    }
}

/// An HTTPS server that clients in its process can call without a socket.
pub trait InProcessServer: Send + Sync {
    /// Whether a TCP connection to the address would reach this server.
    fn listens_at(&self, address: SocketAddr) -> bool;

    /// Performs a TLS handshake, which identifies both sides as it does on a socket. The connection carries nothing
    /// else: the handler authenticates and authorizes requests as if they had come on it from `peer`.
    fn accept(
        self: Arc<Self>,
        connection: DuplexStream,
        peer: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Arc<dyn Handler>>>;
}

/// Where a client finds an [`InProcessServer`] while that runs. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct InProcessPort(Arc<Mutex<Option<Weak<dyn InProcessServer>>>>);

impl InProcessPort {
    /// Offers the server until it is dropped.
    pub fn bind(&self, server: Weak<dyn InProcessServer>) {
        *self.0.lock() = Some(server);
    }

    /// The server, if it is the one at this address.
    #[must_use]
    pub fn find(&self, address: SocketAddr) -> Option<Arc<dyn InProcessServer>> {
        self.0.lock().as_ref()?.upgrade().filter(|server| server.listens_at(address))
    }
}
