//! Calls the kubelet of this process without a socket, so that logs and streams are encrypted once, for their client.
//!
//! It stands in only for a direct connection that would reach the same kubelet, never for an egress selector or a
//! tunnel. Each request begins with the usual TLS handshake, so each side checks the other's certificate as ever.

use std::sync::Arc;

use isopod_connections::dial;
use isopod_http_connection::mounted::Handler;
use isopod_streaming::InProcessPort;

use super::{Backend, BackendError};
use crate::server::ApiServer;

/// Room for a whole flight of the handshake, since the client does not read the session tickets at its end.
const HANDSHAKE_BYTES: usize = 64 << 10;

impl ApiServer {
    /// Where a kubelet in this process offers its server.
    #[must_use]
    pub fn kubelet_port(&self) -> InProcessPort {
        self.kubelet_port.clone()
    }
}

impl Backend {
    /// The server at `port`, if it is this backend.
    pub(super) async fn in_process(
        &self,
        port: &InProcessPort,
    ) -> Result<Option<Arc<dyn Handler>>, BackendError> {
        let is_direct = self.tunnel.is_none() && self.egress.is_direct();
        let (Some(server), Some((config, name)), true) = (port.find(self.address), &self.tls, is_direct)
        else {
            return Ok(None);
        };
        let (near, far) = tokio::io::duplex(HANDSHAKE_BYTES);
        let (verified, handler) =
            tokio::join!(dial::tls(config, name.clone(), near), server.accept(far, self.address));
        verified.and(handler).map(Some).map_err(BackendError::Tls)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use futures::future::BoxFuture;
    use isopod_http_connection::mounted;
    use isopod_streaming::InProcessServer;
    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use tokio::io::DuplexStream;

    use super::*;
    use crate::egress::Egress;

    #[derive(Debug)]
    struct Kubelet(Arc<rustls::ServerConfig>);

    impl InProcessServer for Kubelet {
        fn listens_at(&self, address: SocketAddr) -> bool {
            address.port() == 10250
        }

        fn accept(
            self: Arc<Self>,
            io: DuplexStream,
            _: SocketAddr,
        ) -> BoxFuture<'static, io::Result<Arc<dyn Handler>>> {
            Box::pin(async move {
                tokio_rustls::TlsAcceptor::from(self.0.clone()).accept(io).await?;
                Ok(self as Arc<dyn Handler>)
            })
        }
    }

    impl Handler for Kubelet {
        fn respond(
            self: Arc<Self>,
            _: http::request::Parts,
        ) -> BoxFuture<'static, http::Response<mounted::Body>> {
            unreachable!("nothing is requested")
        }
    }

    #[tokio::test]
    async fn only_a_direct_connection_to_a_verified_running_kubelet_is_replaced() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let key = rcgen::generate_simple_self_signed(vec!["node".to_owned()]).unwrap();
        let private = PrivateKeyDer::try_from(key.signing_key.serialize_der()).unwrap();
        let serving = rustls::ServerConfig::builder().with_no_client_auth();
        let serving = serving.with_single_cert(vec![key.cert.der().clone()], private).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(key.cert.der().clone()).unwrap();
        let tls =
            Arc::new(rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth());
        let (port, kubelet) = (InProcessPort::default(), Arc::new(Kubelet(Arc::new(serving))));
        port.bind(Arc::<Kubelet>::downgrade(&kubelet));
        let is_replaced = async |name: &'static str, number: u16, egress: Egress| {
            let tls = Some((tls.clone(), ServerName::try_from(name).unwrap()));
            let backend = Backend { address: ([192, 0, 2, 1], number).into(), tls, tunnel: None, egress };
            backend
                .in_process(&port)
                .await
                .map(|handler| handler.is_some())
                .map_err(|error| error.to_string())
        };
        assert_eq!(is_replaced("node", 10250, Egress::default()).await, Ok(true));
        assert_eq!(is_replaced("node", 10251, Egress::default()).await, Ok(false));
        assert_eq!(is_replaced("node", 10250, Egress::through_socket("unused")).await, Ok(false));
        let refusal = is_replaced("other", 10250, Egress::default()).await.unwrap_err();
        assert!(refusal.starts_with("tls: invalid peer certificate"), "{refusal}");
        drop(kubelet);
        assert_eq!(is_replaced("node", 10250, Egress::default()).await, Ok(false));
    }
}
