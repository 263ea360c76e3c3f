//! The open reverse tunnels to kubelets, by node. Nodes open them through [`super::nodes`].

use std::collections::HashMap;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_connections::liveness::dispatch::{self, GuardedSender};
use parking_lot::Mutex;

use super::error::BackendError;

/// The path at which nodes request a tunnel.
pub(crate) const PATH: &str = "/node-tunnel";

/// A reverse tunnel to a kubelet.
#[derive(Clone)]
pub(crate) struct Tunnel(GuardedSender<SendRequest<Empty<Bytes>>>);

impl Tunnel {
    /// A connection to the kubelet's port.
    pub(super) async fn connect(mut self) -> Result<TokioIo<Upgraded>, BackendError> {
        let request = Request::connect("kubelet").body(Empty::new())?;
        self.0.ready().await.map_err(BackendError::Tunnel)?;
        let answer = self.0.send_request(request).await.map_err(BackendError::Tunnel)?;
        if answer.status() != StatusCode::OK {
            return Err(BackendError::TunnelRefused(answer.status()));
        }
        hyper::upgrade::on(answer).await.map(TokioIo::new).map_err(BackendError::Tunnel)
    }
}

/// The open tunnels, by node name.
#[derive(Default)]
pub(crate) struct Tunnels(Mutex<HashMap<String, Tunnel>>);

impl Tunnels {
    /// Forgets the tunnel of a node.
    pub(super) fn remove(&self, node: &str) {
        self.0.lock().remove(node);
    }

    pub(super) fn to(&self, node: &str) -> Option<Tunnel> {
        self.0.lock().get(node).filter(|tunnel| !tunnel.0.is_closed()).cloned()
    }

    /// Uses the connection as the node's tunnel until it closes, replacing any older one.
    pub(super) async fn keep(&self, node: &str, connection: Upgraded) -> hyper::Result<()> {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(isopod_connections::liveness::PING_INTERVAL)
            .keep_alive_timeout(isopod_connections::liveness::PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let (sender, driver) = builder.handshake(connection).await?;
        let (sender, driver) = dispatch::guard(sender, driver);
        self.0.lock().insert(node.to_owned(), Tunnel(sender));
        let ended = driver.await;
        let mut all = self.0.lock();
        if all.get(node).is_some_and(|tunnel| tunnel.0.is_closed()) {
            all.remove(node);
        }
        ended
    }
}
