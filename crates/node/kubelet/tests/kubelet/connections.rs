//! The server's limits on connections and streams. All clients have one address.

use std::net::Ipv4Addr;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_pki::Identity;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;

/// Far more than any step takes, and less than the idle timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP/2 connection that answers pings and stays open until the kubelet ends it.
struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    task: JoinHandle<hyper::Result<()>>,
}

impl Connection {
    /// With the certificate of `user`, if any.
    async fn open(node: &Node, user: Option<&str>) -> Self {
        let port = async || {
            let object = Api::<NodeObject>::all(node.client.clone().into()).get("n1").await.ok()?;
            u16::try_from(object.status?.daemon_endpoints?.kubelet_endpoint?.port)
                .ok()
                .filter(|port| *port > 0)
        };
        node.eventually("the kubelet reports its port", || async {
            port().await.map(drop).ok_or_else(String::new)
        })
        .await;
        // It must be valid by the kubelet's skewed clock.
        let certificate = user.map(|user| {
            let identity = Identity::client(user, Some("system:masters"));
            node.pki.client_ca.issue(&identity, Duration::from_secs(86_400), SkewedClock.now()).unwrap()
        });
        let tls = isopod_pki::tls::client_config(
            node.pki.serving_ca.certificate_pem(),
            certificate.as_ref(),
            &["h2"],
        );
        let stream =
            tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port().await.unwrap())).await.unwrap();
        let name = rustls_pki_types::ServerName::try_from("127.0.0.1").unwrap();
        let stream = tokio_rustls::TlsConnector::from(tls.unwrap()).connect(name, stream).await.unwrap();
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        Self { sender, task: tokio::spawn(connection) }
    }

    async fn get(&self, path: &str) -> http::Response<Incoming> {
        let request = http::Request::get(format!("https://n1{path}")).body(Empty::new()).unwrap();
        self.sender.clone().send_request(request).await.unwrap()
    }

    async fn ends(&mut self) -> bool {
        timeout(TIMEOUT, &mut self.task).await.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_without_credentials_do_not_lock_out_the_api_server() {
    let node = Node::start_with(|config| config.connections_max = 8).await;
    let earlier = Connection::open(&node, Some("jane")).await;
    assert_eq!(earlier.get("/healthz").await.status(), 200);
    let mut strangers = Vec::new();
    for _ in 0..10 {
        strangers.push(Connection::open(&node, None).await);
    }
    assert!(strangers[0].ends().await);
    let later = Connection::open(&node, Some("kube-apiserver-kubelet-client")).await;
    for connection in [earlier, later] {
        assert_eq!(connection.get("/healthz").await.status(), 200);
    }
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http2_ends_after_an_unauthorized_request() {
    let node = Node::start().await;
    let mut stranger = Connection::open(&node, None).await;
    assert_eq!(stranger.get("/healthz").await.status(), 401);
    assert!(stranger.ends().await);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_streams_of_each_user_but_the_api_server_are_limited() {
    const FOLLOW: &str = "/containerLogs/default/p/a?follow=1";
    let node = Node::start_with(|config| config.streams_per_user_max = 1).await;
    node.pod("p", json!({"containers": [{"name": "a", "image": "app:1"}]})).await;
    node.until("p", "/status/phase", "Running").await;
    let uid = node.pods().get("p").await.unwrap().metadata.uid.unwrap();
    let logs = node.dir.path().join(format!("log/pods/default_p_{uid}/a"));
    std::fs::create_dir_all(&logs).unwrap();
    std::fs::write(logs.join("0.log"), "").unwrap();

    let jane = Connection::open(&node, Some("jane")).await;
    let followed = jane.get(FOLLOW).await;
    assert_eq!(followed.status(), 200);
    for path in
        [FOLLOW, "/exec/default/p/a", "/attach/default/p/a", "/portForward/default/p", "//run/default/p/a"]
    {
        let refused = jane.get(path).await;
        assert_eq!(refused.status(), 429, "{path}");
        let text = refused.into_body().collect().await.unwrap().to_bytes();
        assert!(text.starts_with(b"user \"jane\" has reached the limit of 1 concurrent"), "{text:?}");
    }
    assert_eq!(jane.get("/pods").await.status(), 200);
    let joe = Connection::open(&node, Some("joe")).await;
    let server = Connection::open(&node, Some("kube-apiserver-kubelet-client")).await;
    let others = [joe.get(FOLLOW).await, server.get(FOLLOW).await, server.get(FOLLOW).await];
    assert!(others.iter().all(|response| response.status() == 200));
    drop(followed);
    node.eventually("the stream is no longer counted", || async {
        let status = jane.get(FOLLOW).await.status();
        if status == 200 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configz_is_a_kubelet_configuration_with_the_settings_in_effect() {
    let node = Node::start_with(|config| {
        config.reserve.kube = [("cpu".to_owned(), 1000)].into();
        config.placing.cpus = Some(Options { strict_reservation: true, ..Options::default() });
        config.placing.topology = Policy::SingleNumaNode;
        config.provided.client_ca_file = Some("/ca.crt".into());
    })
    .await;
    let connection = Connection::open(&node, Some("jane")).await;
    let body = connection.get("/configz").await.into_body().collect().await.unwrap().to_bytes();
    let config: Value = serde_json::from_slice(&body).unwrap();
    for (pointer, want) in [
        ("/apiVersion", json!("kubelet.config.k8s.io/v1beta1")),
        ("/kind", json!("KubeletConfiguration")),
        ("/cpuManagerPolicy", json!("static")),
        ("/cpuManagerPolicyOptions", json!({"strict-cpu-reservation": "true"})),
        ("/topologyManagerPolicy", json!("single-numa-node")),
        ("/authentication/x509/clientCAFile", json!("/ca.crt")),
        ("/containerLogMaxSize", json!("10Mi")),
        ("/containerLogMonitorInterval", json!("10s")),
        ("/imageMinimumGCAge", json!("2m0s")),
        ("/cgroupsPerQOS", json!(true)),
    ] {
        assert_eq!(config.pointer(&format!("/kubeletconfig{pointer}")), Some(&want), "{pointer}");
    }
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_debugging_handlers_nothing_reaches_a_container() {
    let node = Node::start_with(|config| config.enable_debugging_handlers = false).await;
    let admin = Connection::open(&node, Some("jane")).await;
    for path in ["/exec/default/p/a", "/containerLogs/default/p/a", "/portForward/default/p", "/logs/"] {
        assert_eq!(admin.get(path).await.status(), 405, "{path}");
    }
    assert_eq!(admin.get("/pods").await.status(), 200);
    node.end().await;
}
