//! A TLS or plaintext connection, as accepted by the client and peer servers.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use isopod_connections::liveness::MonitoredStream;
use isopod_pki::tls::HandshakeLog;
use isopod_pki::x509::Certificate;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for the bytes that tell HTTP/2 from HTTP/1. hyper's timeouts start only once it has read them.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(60);

/// What an HTTP/2 connection begins with.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

static HANDSHAKES: HandshakeLog = HandshakeLog::new("etcd");

/// A TCP, Unix or TLS connection.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// TLS for connections that speak HTTP/2 or HTTP/1.1, whatever else the configuration offers.
pub(crate) fn acceptor(config: &rustls::ServerConfig) -> TlsAcceptor {
    let mut config = config.clone();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

/// Waits for the TLS handshake, if any. Also returns the common name of the client certificate, if there is one.
pub(crate) async fn handshake(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
) -> Option<(Box<dyn Stream>, Option<String>)> {
    let stream = MonitoredStream::new(stream);
    let Some(tls) = tls else { return Some((Box::new(PrefaceDeadline::new(stream)), None)) };
    let peer = stream.get_ref().peer_addr().ok()?;
    match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let common_name = certificate.and_then(|certificate| common_name(certificate));
            Some((Box::new(PrefaceDeadline::new(stream)), common_name))
        }
        Ok(Err(error)) => {
            HANDSHAKES.failed(peer, &error);
            None
        }
        Err(_) => None,
    }
}

/// A stream whose reads fail if the client is late with the HTTP/2 preface, or with a byte that differs from it.
struct PrefaceDeadline<S> {
    stream: S,
    /// The rest of the preface, and its deadline.
    awaited: Option<(&'static [u8], Pin<Box<Sleep>>)>,
}

impl<S> PrefaceDeadline<S> {
    fn new(stream: S) -> Self {
        Self { stream, awaited: Some((PREFACE.as_slice(), Box::pin(sleep(PREFACE_TIMEOUT)))) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceDeadline<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        let polled = Pin::new(&mut this.stream).poll_read(cx, buffer);
        let Some((rest, deadline)) = &mut this.awaited else { return polled };
        if polled.is_pending() {
            ready!(deadline.as_mut().poll(cx));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let expected = *rest;
        match expected.strip_prefix(&buffer.filled()[before..]) {
            Some(left @ [_, ..]) => *rest = left,
            _ => this.awaited = None,
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceDeadline<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The common name (CN) of a certificate's subject: the last of several, as in Go.
fn common_name(certificate: &[u8]) -> Option<String> {
    let name = Certificate::parse(certificate).ok()?.subject.common_name().to_owned();
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// A client that has sent `sent`, and the server's end. The clock is paused once the bytes have arrived.
    async fn connect(sent: &[u8]) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(sent).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        if !sent.is_empty() {
            server.readable().await.unwrap();
        }
        tokio::time::pause();
        (client, server)
    }

    #[tokio::test]
    async fn a_tls_handshake_that_stalls_is_abandoned() {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(rustls::server::ResolvesServerCertUsingSni::new()));
        // Nothing, and the header of a record that never arrives.
        for sent in [&b""[..], b"\x16\x03\x01\x02\x00"] {
            let (_client, server) = connect(sent).await;
            let tls = TlsAcceptor::from(Arc::new(config.clone()));
            let ended = timeout(Duration::from_secs(11), handshake(server, Some(tls))).await;
            assert!(matches!(ended, Ok(None)), "{sent:?}");
            tokio::time::resume();
        }
    }

    #[tokio::test]
    async fn a_client_may_be_idle_only_once_its_protocol_is_known() {
        for (sent, stays) in [
            (&b""[..], false),
            (&b"P"[..], false),
            (&PREFACE[..23], false),
            (&PREFACE[..], true),
            (&b"PU"[..], true),
        ] {
            let (_client, server) = connect(sent).await;
            let (mut stream, _) = handshake(server, None).await.unwrap();
            let mut read = Vec::new();
            let ended = timeout(Duration::from_secs(61), stream.read_to_end(&mut read)).await;
            assert_eq!((&read[..], ended.is_err()), (sent, stays));
            tokio::time::resume();
        }
    }
}
