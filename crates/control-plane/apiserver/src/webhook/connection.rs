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

/// Maximum idle connections. Additional concurrent calls open their own.
const IDLE_MAX: usize = 16;
/// The idle timeout, as in Go's clients, so that connections to vanished servers are dropped.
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

/// The TLS settings and idle connections of one server.
#[derive(Debug)]
pub(super) struct Connections {
    trust: Arc<rustls::ClientConfig>,
    name: ServerName<'static>,
    idle: Mutex<Vec<(Instant, Connection)>>,
}

impl Connections {
    /// Creates a pool for a server whose certificate must be valid for `name`.
    pub(super) fn new(trust: Arc<rustls::ClientConfig>, name: ServerName<'static>) -> Connections {
        Connections { trust, name, idle: Mutex::default() }
    }

    /// Takes the most recently used idle connection, so that the others can expire.
    pub(super) fn take(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(since, connection)| since.elapsed() < IDLE_TIME_MAX && !connection.0.is_closed());
        idle.pop().map(|(_, connection)| connection)
    }

    /// Returns a connection to the pool after its response was fully read.
    pub(super) fn keep(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_MAX {
            idle.push((Instant::now(), connection));
        }
    }

    /// Closes all idle connections.
    pub(super) fn clear(&self) {
        self.idle.lock().clear();
    }

    /// Performs the TLS and HTTP handshakes on a stream.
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
