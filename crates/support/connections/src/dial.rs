//! Opens outbound connections, and starts TLS on them.
//!
//! The steps are separate, because TLS also runs over tunnels and proxies, and because callers report a failed
//! handshake differently from an unreachable peer. They set the timeout, which covers all their steps. Configurations
//! come from `isopod-pki`.
//!
//! kube-rs and tonic dial inside their own connection pools, so those two clients do not come through here.
#![allow(clippy::disallowed_types, reason = "this is the wrapper")]
#![warn(missing_docs)]

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;
pub use tokio_rustls::client::TlsStream;

/// Connects without Nagle's algorithm, with which a first request would wait 40 ms behind the TLS handshake.
pub async fn tcp(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Performs the handshake with a server whose certificate must be valid for `name`. An error of the protocol or of the
/// certificate has the kind [`io::ErrorKind::InvalidData`], and wraps a [`rustls::Error`].
pub async fn tls<S: AsyncRead + AsyncWrite + Unpin>(
    config: &Arc<ClientConfig>,
    name: ServerName<'static>,
    stream: S,
) -> io::Result<TlsStream<S>> {
    TlsConnector::from(Arc::clone(config)).connect(name, stream).await
}

/// Parses a DNS name, or an IP address without brackets.
pub fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

/// A copy of a configuration that offers only this protocol by ALPN, or none.
pub fn with_alpn(config: &ClientConfig, protocol: Option<&[u8]>) -> Arc<ClientConfig> {
    let mut config = config.clone();
    config.alpn_protocols = Vec::from_iter(protocol.map(<[u8]>::to_vec));
    Arc::new(config)
}

/// The server's own certificate, without its chain.
pub fn server_certificate<S>(stream: &TlsStream<S>) -> Option<&CertificateDer<'static>> {
    stream.get_ref().1.peer_certificates()?.first()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_pki::tls::{Clients, ServingCertificate, client_config, server_config};
    use isopod_pki::{Identity, Leaf};
    use std::time::Duration;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn the_handshake_checks_the_name_and_offers_the_protocol() {
        let identity = Identity::server("a", ["a.example".to_owned()], ["::1".parse().unwrap()]);
        let (start, century) =
            ("2020-01-01T00:00:00Z".parse().unwrap(), Duration::from_secs(36_500 * 86_400));
        let leaf = Leaf::self_signed(&identity, century, start).unwrap();
        let certificate = ServingCertificate::new(&leaf).unwrap();
        let presented = certificate.current().unwrap().cert[0].clone();
        let server = server_config(certificate, &Clients::Anonymous, &["http/1.1", "h2"]).unwrap();
        let client = client_config(&isopod_pki::certificate_pem(&presented), None, &["http/1.1"]).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = async |host, protocol| {
            let stream = tcp(listener.local_addr()?).await?;
            assert!(stream.nodelay()?);
            let accept = tokio_rustls::TlsAcceptor::from(server.clone()).accept(listener.accept().await?.0);
            let config = with_alpn(&client, protocol);
            tokio::join!(tls(&config, server_name(host)?, stream), accept).0
        };
        for (host, protocol) in [("a.example", Some(&b"h2"[..])), ("::1", None)] {
            let stream = connect(host, protocol).await.unwrap();
            assert_eq!(stream.get_ref().1.alpn_protocol(), protocol);
            assert_eq!(server_certificate(&stream), Some(&presented));
        }
        assert_eq!(connect("b.example", None).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(server_name("[::1]").unwrap_err().kind(), io::ErrorKind::Other);
    }
}
