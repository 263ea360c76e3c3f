//! An unreachable kubelet is reached through a reverse tunnel, which only its own node can open.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_api::identity::UserInfo;
use isopod_api::json;
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Authenticated, AuthenticationError, Authenticator, Layers, PeerCertificates};
use tokio::io::{AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config};
use crate::tunnel::{connect, head, kubelet};

const LOG: &str = "/api/v1/namespaces/default/pods/p/log";

/// Trusts the identity that a client claims: a node by its name, otherwise an administrator.
struct NameAuthenticator;

#[async_trait]
impl Authenticator for NameAuthenticator {
    fn name(&self) -> &'static str {
        "ByName"
    }
    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        _: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError> {
        let name = parts.headers["authorization"].to_str().unwrap().strip_prefix("Bearer ").unwrap();
        let group = if name.starts_with("system:node:") { "system:nodes" } else { "system:masters" };
        Ok(Some(UserInfo::authenticated(name, &[group]).into()))
    }
}

/// A server with the real authorizers and two nodes, at an address that closes connections.
async fn cluster(tls: Arc<rustls::ClientConfig>) -> Arc<ApiServer> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let mut config = config();
    config.kubelet_tls = Some(isopod_pki::tls::ClientTls::new(tls));
    let change = Box::new(|mut layers: Layers| {
        layers.authenticators = vec![Arc::new(NameAuthenticator)];
        layers.admission.clear();
        layers
    });
    let server = ApiServer::with_layers(config, MemoryStore::new(), change).await.unwrap();
    server.start().await.unwrap();
    let caller = Caller::new(&server);
    for name in ["n", "other"] {
        let addresses = json!([{"type": "InternalIP", "address": "127.0.0.1"}]);
        let status = json!({"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
        let node = json!({"metadata": {"name": name}, "status": status});
        assert_eq!(caller.post("/api/v1/nodes", &node).await.code, 201);
    }
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(caller.post("/api/v1/namespaces/default/pods", &pod).await.code, 201);
    server
}

/// Requests a tunnel; returns the status line and the connection.
async fn request_tunnel(server: &Arc<ApiServer>, who: &str, more: &str) -> (String, BufReader<DuplexStream>) {
    let mut stream = connect(server);
    let text = format!(
        "POST /node-tunnel HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {who}\r\nconnection: Upgrade\r\n\
         upgrade: isopod-node-tunnel\r\n{more}content-length: 0\r\n\r\n"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
    let answer = head(&mut stream).await;
    (answer.lines().next().unwrap().to_owned(), stream)
}

/// The node's end of a tunnel.
fn serve_node_end(tunnel: BufReader<DuplexStream>, port: u16) -> JoinHandle<hyper::Result<()>> {
    let service = service_fn(move |request: Request<Incoming>| async move {
        assert_eq!(request.method(), Method::CONNECT);
        let mut kubelet = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        tokio::spawn(async move {
            let mut asker = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
            let _ = tokio::io::copy_bidirectional(&mut asker, &mut kubelet).await;
        });
        Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new()))
    });
    tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(tunnel), service))
}

async fn log_becomes(caller: &Caller, code: u16) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while caller.get(LOG).await.code != code {
        assert!(Instant::now() < deadline, "the log is not answered with {code}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn node_can_open_a_tunnel_only_to_its_own_kubelet() {
    let (port, tls) = kubelet().await;
    let server = cluster(tls).await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get(LOG).await.code, 500);
    assert_eq!(caller.get("/api/v1/watch/nodes/n/proxy/healthz").await.code, 404);

    let as_node = "impersonate-user: system:node:n\r\nimpersonate-group: system:nodes\r\n";
    for (who, more) in [("admin", ""), ("admin", as_node)] {
        let (answer, _) = request_tunnel(&server, who, more).await;
        assert!(answer.contains(" 403 "), "{who} {more}: {answer}");
    }
    let (answer, _) = request_tunnel(&server, "system:node:unknown", "").await;
    assert!(answer.contains(" 404 "), "{answer}");

    let (answer, tunnel) = request_tunnel(&server, "system:node:other", "").await;
    assert!(answer.contains(" 101 "), "{answer}");
    let others = serve_node_end(tunnel, port);
    let of_other = "/api/v1/nodes/other/proxy/old";
    let deadline = Instant::now() + Duration::from_secs(60);
    while caller.get(of_other).await.code != 302 {
        assert!(Instant::now() < deadline, "the other node is not reached");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(caller.get(LOG).await.code, 500, "another node's way is taken");

    let (answer, tunnel) = request_tunnel(&server, "system:node:n", "").await;
    assert!(answer.contains(" 101 "), "{answer}");
    let own = serve_node_end(tunnel, port);
    log_becomes(&caller, 200).await;
    assert_eq!(caller.get(LOG).await.bytes, b"line");
    own.abort();
    log_becomes(&caller, 500).await;
    others.abort();
    server.stop();
}
