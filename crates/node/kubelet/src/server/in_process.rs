//! The kubelet's server for an API server in the same process, whose requests are function calls.
//!
//! They are authenticated by the certificate of a TLS handshake and authorized like any others.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::StreamExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt, Either, Empty};
use isopod_connections::limits::Activity;
use isopod_http_connection::mounted::{self, Handler};
use isopod_streaming::InProcessServer;
use rustls_pki_types::CertificateDer;
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

use super::response::Body;
use super::{Client, Server, peer_chain};

impl InProcessServer for Server {
    fn listens_at(&self, address: SocketAddr) -> bool {
        let config = &self.cx.config;
        let bound = SocketAddr::new(config.bind_address, config.port);
        reaches(address, bound, &config.node_ips) && !self.cx.shutdown.is_cancelled()
    }

    fn accept(
        self: Arc<Self>,
        connection: DuplexStream,
        peer: SocketAddr,
    ) -> BoxFuture<'static, io::Result<Arc<dyn Handler>>> {
        Box::pin(async move {
            let chain = peer_chain(&self.acceptor.accept(connection).await?);
            let client = Client { peer, activity: Activity::new(None, CancellationToken::new()) };
            Ok(Arc::new(Caller { server: self, chain, client }) as Arc<dyn Handler>)
        })
    }
}

/// Whether a connection to `address`, which a Node reports, arrives at this node's listener.
fn reaches(address: SocketAddr, bound: SocketAddr, node_ips: &[IpAddr]) -> bool {
    // `::` takes both IP families.
    let takes_any = bound.ip().is_unspecified() && (bound.is_ipv6() || address.is_ipv4());
    address.port() == bound.port()
        && (address.ip() == bound.ip() || takes_any)
        && node_ips.contains(&address.ip())
}

/// A client that has completed the handshake.
struct Caller {
    server: Arc<Server>,
    chain: Vec<CertificateDer<'static>>,
    client: Client,
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller").finish_non_exhaustive()
    }
}

impl Handler for Caller {
    fn respond(self: Arc<Self>, request: Parts) -> BoxFuture<'static, Response<Body>> {
        Box::pin(isopod_files::blocking::future(async move {
            let request = Request::from_parts(request, Either::Right(Empty::new()));
            let response = super::serve(&self.server, &self.chain, &self.client, request).await;
            response.map(|body| until(body, self.server.cx.shutdown.clone()))
        }))
    }
}

/// Fails at `shutdown`, as the body on a connection would. Otherwise a followed log would delay the API server's.
fn until(body: Body, shutdown: CancellationToken) -> Body {
    let chunks = body.into_data_stream().take_until(shutdown.clone().cancelled_owned());
    let failure = futures::stream::once(async move { shutdown.is_cancelled() }).filter_map(|is_cut| {
        std::future::ready(is_cut.then(|| Err(io::Error::other("the kubelet is shutting down"))))
    });
    mounted::streamed(chunks.chain(failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_this_node_on_which_it_listens_is_served_in_process() {
        let node_ips: [IpAddr; 2] = ["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse().unwrap());
        for (address, bound, expected) in [
            ("192.0.2.1:10250", "0.0.0.0:10250", true),
            ("192.0.2.1:10250", "[::]:10250", true),
            ("192.0.2.1:10250", "192.0.2.1:10250", true),
            ("192.0.2.1:10250", "127.0.0.1:10250", false),
            ("192.0.2.1:10251", "0.0.0.0:10250", false),
            ("192.0.2.2:10250", "0.0.0.0:10250", false),
            ("[2001:db8::1]:10250", "0.0.0.0:10250", false),
        ] {
            let is_reached = reaches(address.parse().unwrap(), bound.parse().unwrap(), &node_ips);
            assert_eq!(is_reached, expected, "{address} {bound}");
        }
    }

    #[tokio::test]
    async fn a_shutdown_fails_an_endless_body_and_a_whole_one_ends_normally() {
        let shutdown = CancellationToken::new();
        let whole = until(mounted::full("log"), shutdown.clone());
        assert_eq!(whole.collect().await.unwrap().to_bytes(), "log");
        let endless = until(mounted::streamed(futures::stream::pending()), shutdown.clone());
        shutdown.cancel();
        endless.collect().await.unwrap_err();
    }
}
