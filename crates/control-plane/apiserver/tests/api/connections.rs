//! Limits on connections and streams, and the end of idle and unauthenticated connections.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_api::identity::UserInfo;
use isopod_api::json;
use isopod_apiserver::layers::{Authenticated, AuthenticationError, Authenticator, PeerCertificates};
use isopod_apiserver::{ApiServer, Config};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config, server_of};
use crate::tunnel::{connect, head};

/// Far more than any step takes, and less than the idle timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Takes the `Authorization` header as the user's name.
struct NameAuthenticator;

#[async_trait]
impl Authenticator for NameAuthenticator {
    fn name(&self) -> &'static str {
        "Name"
    }

    async fn authenticate(
        &self,
        parts: &http::request::Parts,
        _: &PeerCertificates,
    ) -> Result<Option<Authenticated>, AuthenticationError> {
        let name = parts.headers.get("authorization").map(|name| name.to_str().unwrap());
        Ok(name.map(|name| UserInfo::authenticated(name, &[]).into()))
    }
}

async fn server(config: Config) -> Arc<ApiServer> {
    server_of(config, MemoryStore::new(), |layers| layers.authenticators = vec![Arc::new(NameAuthenticator)])
        .await
}

/// An HTTP/2 connection that answers pings and stays open until the server ends it.
struct Client {
    sender: SendRequest<Empty<Bytes>>,
    connection: JoinHandle<hyper::Result<()>>,
}

impl Client {
    async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Client {
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        Client { sender, connection: tokio::spawn(connection) }
    }

    async fn get(&mut self, path: &str, user: Option<&str>) -> http::Response<Incoming> {
        let mut request = http::Request::get(format!("https://server{path}"));
        if let Some(user) = user {
            request = request.header("authorization", user);
        }
        self.sender.send_request(request.body(Empty::new()).unwrap()).await.unwrap()
    }

    async fn status(&mut self, path: &str, user: Option<&str>) -> u16 {
        let (head, body) = self.get(path, user).await.into_parts();
        body.collect().await.unwrap();
        head.status.as_u16()
    }

    async fn ends_within(&mut self, limit: Duration) -> bool {
        timeout(limit, &mut self.connection).await.is_ok()
    }
}

#[tokio::test]
async fn http2_ends_after_an_anonymous_or_unauthorized_request() {
    let server = server(config()).await;
    tokio::time::pause();
    for (path, user, code, ends) in
        [("/api", None, 401, true), ("/version", None, 200, true), ("/api", Some("jane"), 200, false)]
    {
        let mut client = Client::over(connect(&server)).await;
        assert_eq!(client.status(path, user).await, code);
        assert_eq!(client.ends_within(Duration::from_secs(1)).await, ends, "{path} {user:?}");
    }
    server.stop();
}

#[tokio::test]
async fn an_unauthorized_client_that_ignores_goaway_is_disconnected() {
    let server = server(config()).await;
    tokio::time::pause();
    let mut stream = connect(&server);
    // The preface, empty SETTINGS, and HEADERS for GET /api.
    let frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
        \0\0\x0b\x01\x05\0\0\0\x01\x82\x87\x04\x04/api\x01\x01a";
    stream.write_all(frames).await.unwrap();
    let mut received = Vec::new();
    // Sooner than an unanswered keep-alive ping would end it.
    timeout(Duration::from_secs(15), stream.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&received).contains("Unauthorized"));
    server.stop();
}

#[tokio::test]
async fn an_idle_connection_ends_and_one_with_a_quiet_watch_stays() {
    let server = server(config()).await;
    tokio::time::pause();
    let (mut idle, mut watching) =
        (Client::over(connect(&server)).await, Client::over(connect(&server)).await);
    assert_eq!(idle.status("/api", Some("jane")).await, 200);
    let watch = watching.get("/api/v1/namespaces/default/secrets?watch=1", Some("jane")).await;
    assert!(!idle.ends_within(Duration::from_secs(85)).await);
    assert!(idle.ends_within(Duration::from_secs(10)).await);
    sleep(Duration::from_secs(200)).await;
    // After a GOAWAY, this would be refused.
    assert_eq!(watching.status("/api", Some("jane")).await, 200);
    drop(watch);
    server.stop();
}

/// TLS configurations of a server at 127.0.0.1 and of its client.
fn tls() -> (Arc<rustls::ServerConfig>, Arc<rustls::ClientConfig>) {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let key = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let private = PrivateKeyDer::try_from(key.signing_key.serialize_der()).unwrap();
    let chain = vec![key.cert.der().clone()];
    let server =
        rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(chain, private).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(key.cert.der().clone()).unwrap();
    let client = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    (Arc::new(server), Arc::new(client))
}

/// All clients here have one address, as behind a load balancer.
#[tokio::test]
async fn connections_without_credentials_make_room_for_new_ones() {
    let mut config = config();
    config.connections_max = 8;
    let (server, (server_tls, client_tls)) = (server(config).await, tls());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
    tokio::spawn(Arc::clone(&server).serve(listener, server_tls, shutdown.clone()));
    let connector = TlsConnector::from(client_tls);
    let dial = async || {
        let stream = TcpStream::connect(address).await.unwrap();
        connector.connect(ServerName::from(address.ip()), stream).await
    };
    let mut users = vec![Client::over(dial().await.unwrap()).await];
    assert_eq!(users[0].status("/api", Some("jane")).await, 200);
    let mut strangers = Vec::new();
    for _ in 0..10 {
        strangers.push(Client::over(dial().await.unwrap()).await);
    }
    assert!(strangers[0].ends_within(TIMEOUT).await);
    for _ in 0..3 {
        let mut user = Client::over(dial().await.unwrap()).await;
        assert_eq!(user.status("/api", Some("jane")).await, 200);
        users.push(user);
    }
    assert!(dial().await.is_err(), "the address has its share, and all of it is authenticated");
    for user in &mut users {
        assert_eq!(user.status("/api", Some("jane")).await, 200);
    }
    shutdown.cancel();
}

/// A server with a pod, whose kubelet starts every response and never ends it.
async fn with_endless_kubelet(mut config: Config) -> Arc<ApiServer> {
    let (server_tls, client_tls) = tls();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream =
                BufReader::new(TlsAcceptor::from(server_tls.clone()).accept(stream).await.unwrap());
            let response = if head(&mut stream).await.contains("Upgrade: SPDY") {
                "HTTP/1.1 101 Switching Protocols\r\nconnection: Upgrade\r\nupgrade: SPDY/3.1\r\n\r\n"
            } else {
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n.\r\n"
            };
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            tokio::spawn(async move { stream.read_to_end(&mut Vec::new()).await });
        }
    });
    config.kubelet_tls = Some(isopod_pki::tls::ClientTls::new(client_tls));
    let server = server(config).await;
    let caller = Caller::new(&server);
    let node = json!({"metadata": {"name": "n"}, "status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
    assert_eq!(caller.post("/api/v1/nodes", &node).await.code, 201);
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(caller.post("/api/v1/namespaces/default/pods", &pod).await.code, 201);
    server
}

#[tokio::test]
async fn each_kind_of_stream_counts_against_its_user_until_it_ends() {
    const SPDY: &str = "connection: Upgrade\r\nupgrade: SPDY/3.1\r\n";
    const WEBSOCKET: &str = "connection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-key: a2V5\r\n";
    let mut config = config();
    config.streams_per_user_max = 1;
    let server = with_endless_kubelet(config).await;
    let kinds = [
        ("namespaces/default/pods/p/exec?command=a", SPDY, "101"),
        ("namespaces/default/pods/p/attach", SPDY, "101"),
        ("namespaces/default/pods/p/portforward", SPDY, "101"),
        ("namespaces/default/pods/p/log?follow=1", "", "200"),
        ("namespaces/default/pods/p/log?follow=1", WEBSOCKET, "101"),
        ("nodes/n/proxy/events", "", "200"),
        ("nodes/n/proxy/events", SPDY, "101"),
    ];
    // Each kind has a user of its own, while the streams of the earlier users are open.
    let mut held = Vec::new();
    for (user, (path, headers, started)) in kinds.into_iter().enumerate() {
        let request =
            format!("GET /api/v1/{path} HTTP/1.1\r\nhost: x\r\nauthorization: u{user}\r\n{headers}\r\n");
        let open = async || {
            let mut stream = connect(&server);
            stream.write_all(request.as_bytes()).await.unwrap();
            (head(&mut stream).await[9..12].to_owned(), stream)
        };
        let (code, first) = open().await;
        assert_eq!(code, started, "{request}");
        let (code, mut refused) = open().await;
        assert_eq!(code, "429", "{request}");
        let mut status = Vec::new();
        refused.read_until(b')', &mut status).await.unwrap();
        assert!(String::from_utf8_lossy(&status).contains("has reached the limit of 1 concurrent"));
        drop(first);
        let reopened = async {
            loop {
                match open().await {
                    (code, stream) if code == started => return stream,
                    _ => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        held.push(timeout(TIMEOUT, reopened).await.unwrap());
    }
    assert_eq!(Caller::of(&server, "u0", &[]).get("/api/v1/nodes/n").await.code, 200);
    server.stop();
}
