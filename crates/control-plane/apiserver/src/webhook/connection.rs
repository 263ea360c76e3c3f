//! A connection pool for one webhook server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;

use super::error::SendError;
use crate::body::RequestBody;
use crate::egress::Stream;

/// Connections that wait for calls. More calls than that at the same time open their own.
const IDLE_MAX: usize = 16;
/// Longest that a connection waits; as Go's clients, so that one to a server that vanished is not kept for ever.
const IDLE_TIME_MAX: Duration = Duration::from_secs(90);

/// A connection that serves one call at a time.
#[derive(Debug)]
pub(super) struct Connection(SendRequest<RequestBody>);

impl Connection {
    pub(super) async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, hyper::Error> {
        self.0.ready().await?;
        self.0.send_request(request).await
    }
}

/// How to connect, and the connections that wait.
#[derive(Debug)]
pub(super) struct Connections {
    trust: Arc<rustls::ClientConfig>,
    name: ServerName<'static>,
    idle: Mutex<Vec<(Instant, Connection)>>,
}

impl Connections {
    /// Connections to the server that proves to have this name.
    pub(super) fn new(trust: Arc<rustls::ClientConfig>, name: ServerName<'static>) -> Connections {
        Connections { trust, name, idle: Mutex::default() }
    }

    /// A connection that waits; the one that was used last, so that others can end.
    pub(super) fn take(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, connection)| since.elapsed() < IDLE_TIME_MAX && !connection.0.is_closed());
        idle.pop().map(|(_, connection)| connection)
    }

    /// Keeps a connection whose answer has been read to its end.
    pub(super) fn keep(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push((Instant::now(), connection));
        }
    }

    /// Ends those that wait.
    pub(super) fn clear(&self) {
        self.idle.lock().clear();
    }

    /// A new connection on a stream.
    pub(super) async fn open(&self, stream: Box<dyn Stream>) -> Result<Connection, SendError> {
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(&self.trust));
        let stream = connector.connect(self.name.clone(), stream).await;
        let stream: Box<dyn Stream> = Box::new(stream.map_err(SendError::Tls)?);
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(SendError::Handshake)?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "webhook connection failed");
            }
        });
        Ok(Connection(sender))
    }
}
