//! A connection pool for one webhook server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use isopod_http_connection::client::handshake_for_whole_requests;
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
    /// `None` for plain HTTP.
    tls: Option<(Arc<rustls::ClientConfig>, ServerName<'static>)>,
    idle: Mutex<Vec<(Instant, Connection)>>,
}

impl Connections {
    /// Creates a pool for a server whose certificate must be valid for `name`.
    pub(super) fn new(trust: Arc<rustls::ClientConfig>, name: ServerName<'static>) -> Connections {
        Connections { tls: Some((trust, name)), idle: Mutex::default() }
    }

    /// Creates a pool for a server without TLS.
    pub(super) fn plain() -> Connections {
        Connections { tls: None, idle: Mutex::default() }
    }

    /// The scheme of the server's URL.
    pub(super) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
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
    pub(super) async fn open(&self, mut stream: Box<dyn Stream>) -> Result<Connection, SendError> {
        if let Some((trust, name)) = &self.tls {
            let connector = tokio_rustls::TlsConnector::from(Arc::clone(trust));
            stream = Box::new(connector.connect(name.clone(), stream).await.map_err(SendError::Tls)?);
        }
        let (sender, connection) =
            handshake_for_whole_requests(stream).await.map_err(SendError::Handshake)?;
        tokio::spawn(async move {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "webhook connection failed");
            }
        });
        Ok(Connection(sender))
    }
}
