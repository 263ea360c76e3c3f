//! kube-rs's default HTTP stack, on connections that detect a silent peer. Its own connector sets no socket options.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use isopod_connections::liveness::MonitoredStream;
use isopod_connections::liveness::dispatch::DispatchLock;
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ClientBuilder, ConfigExt};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tower::retry::RetryLayer;
use tower::util::BoxService;
use tower::{BoxError, ServiceBuilder, ServiceExt};

type Service = BoxService<Request<Body>, Response<Incoming>, BoxError>;

/// Replaces `ClientBuilder::try_from`.
pub(crate) fn builder(config: &kube::Config) -> Result<ClientBuilder<Service>, kube::Error> {
    if let Some(url) = &config.proxy_url {
        return Err(kube::Error::ProxyProtocolUnsupported { proxy_url: Box::new(url.clone()) });
    }
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    // Otherwise the first request waits 40 ms for the acknowledgement of the TLS handshake's last message.
    tcp.set_nodelay(true);
    let tcp =
        tcp.map_response(|io: TokioIo<TcpStream>| Io(TokioIo::new(MonitoredStream::new(io.into_inner()))));
    let tls = crate::tls_config(config).map_err(kube::Error::Service)?;
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = &config.tls_server_name {
        let name = ServerName::try_from(name.clone()).map_err(|error| kube::Error::Service(error.into()))?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let mut connector = TimeoutConnector::new(https.enable_http1().wrap_connector(tcp));
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    let lock = DispatchLock::default();
    let pool: legacy::Client<_, Body> = legacy::Builder::new(lock.clone()).build(connector);
    let client = tower::service_fn(move |request: Request<Body>| lock.sending(pool.request(request)));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.default_retry.then(|| RetryLayer::new(retry_policy())))
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client);
    Ok(ClientBuilder::new(BoxService::new(service), config.default_namespace.clone()))
}

/// Repeats a request after 429, 503 or 504 for about 15 seconds, or as `Retry-After` says. kube-rs's own pauses add up
/// to minutes, for which an aggregated API that is down would hold up every discovery.
fn retry_policy() -> RetryPolicy {
    RetryPolicy::new(Duration::from_millis(5), Duration::from_secs(2), 15, true)
        .expect("the first pause is the shorter one")
}

/// A connection as hyper's pool needs it.
struct Io(TokioIo<MonitoredStream>);

impl Connection for Io {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Write for Io {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tower::Layer;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_api_is_retried_for_seconds_and_not_minutes() {
        let unavailable = tower::service_fn(|_: Request<Body>| async {
            Ok::<_, BoxError>(Response::builder().status(503).body(())?)
        });
        let begun = tokio::time::Instant::now();
        let service = RetryLayer::new(retry_policy()).layer(unavailable);
        assert_eq!(service.oneshot(Request::new(Body::empty())).await.unwrap().status(), 503);
        assert!((10..20).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
    }
}
