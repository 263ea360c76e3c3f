//! The registry's own listeners.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use isopod_component_server::Delegated;
use isopod_connections::limits::{ConnectionLimit, Permit};
use isopod_pki::tls::HandshakeLog;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::access::Caller;
use crate::{Registry, api};

/// A client pushes a few layers at a time.
const CONNECTIONS_MAX: usize = 512;
/// The time for the TLS handshake, and for the head of each request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

static HANDSHAKES: HandshakeLog = HandshakeLog::new("registry");

/// Whom a listener serves.
#[derive(Clone)]
pub enum Clients {
    /// Programs on this machine, in plain HTTP and without credentials.
    Loopback,
    /// The same for the host of a local cluster, whose connections come from this address.
    Host(IpAddr),
    /// Anyone with a token that RBAC allows, over TLS.
    Tokens(Arc<rustls::ServerConfig>, Arc<Delegated>),
}

/// A socket of the registry.
pub struct Listener {
    /// The bound socket.
    pub socket: TcpListener,
    /// Whom it serves.
    pub clients: Clients,
}

impl Listener {
    /// Serves until `shutdown`.
    pub fn serve(self, registry: Arc<Registry>, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let limit = ConnectionLimit::new("registry", CONNECTIONS_MAX);
            while let Some((stream, peer, permit)) =
                shutdown.run_until_cancelled(limit.accept(&self.socket)).await
            {
                let connection =
                    Connection { registry: registry.clone(), clients: self.clients.clone(), permit };
                tokio::spawn(shutdown.clone().run_until_cancelled_owned(async move {
                    tokio::select! {
                        () = connection.permit.evicted() => {}
                        () = connection.accept(stream, peer) => {}
                    }
                }));
            }
        })
    }
}

struct Connection {
    registry: Arc<Registry>,
    clients: Clients,
    permit: Permit,
}

impl Connection {
    async fn accept(&self, stream: TcpStream, peer: SocketAddr) {
        let _ = stream.set_nodelay(true);
        match &self.clients {
            Clients::Loopback if peer.ip().to_canonical().is_loopback() => self.serve(stream).await,
            Clients::Host(host) if peer.ip() == *host => self.serve(stream).await,
            Clients::Loopback | Clients::Host(_) => {}
            Clients::Tokens(tls, _) => {
                let handshake = tokio_rustls::TlsAcceptor::from(tls.clone()).accept(stream);
                match tokio::time::timeout(HEAD_TIMEOUT, handshake).await {
                    Ok(Ok(stream)) => self.serve(stream).await,
                    Ok(Err(error)) => HANDSHAKES.failed(peer, &error),
                    Err(_) => {}
                }
            }
        }
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let service = hyper::service::service_fn(|request: http::Request<Incoming>| async move {
            let (head, body) = request.into_parts();
            let caller = match &self.clients {
                Clients::Tokens(_, delegated) => Caller::with_token(&head.headers, delegated).await,
                Clients::Loopback | Clients::Host(_) => Caller::local(&head.headers),
            };
            if caller.is_ok() {
                self.permit.protect();
            }
            let body = body.map_err(io::Error::other).boxed();
            Ok::<_, Infallible>(api::respond(&self.registry, caller, head.uri.path(), &head, body).await)
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "registry connection closed with an error");
        }
    }
}
