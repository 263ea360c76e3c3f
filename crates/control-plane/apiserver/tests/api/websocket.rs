//! Watches over WebSocket, as browsers open them.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{SinkExt as _, StreamExt as _};
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::PeerCertificates;
use tokio::io::{AsyncWriteExt as _, BufReader, DuplexStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_util::sync::CancellationToken;

use crate::support::{AdminAuthenticator, Caller, guarded_server, server_with};
use crate::tunnel::head;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

type Socket = WebSocketStream<BufReader<DuplexStream>>;

/// Sends a handshake, and returns the head of the response in lower case.
async fn watch(server: &Arc<ApiServer>, query: &str, headers: &str) -> (String, Socket) {
    let (near, far) = tokio::io::duplex(1 << 16);
    tokio::spawn(Arc::clone(server).connection(far, PeerCertificates::default(), CancellationToken::new()));
    let mut stream = BufReader::new(near);
    let request = format!(
        "GET {MAPS}?watch=true&{query} HTTP/1.1\r\nhost: x\r\nconnection: keep-alive, Upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let head = head(&mut stream).await.to_lowercase();
    (head, WebSocketStream::from_raw_socket(stream, Role::Client, None).await)
}

async fn next_event(socket: &mut Socket) -> (Value, Value) {
    let Message::Text(text) = socket.next().await.unwrap().unwrap() else { panic!("not a text message") };
    let event = Value::from_json(text.as_bytes()).unwrap();
    (event["type"].clone(), event["object"]["metadata"]["name"].clone())
}

#[tokio::test]
async fn a_watch_over_websocket_sends_one_message_for_each_event() {
    let server = server_with(|layers| layers.authenticators = vec![Arc::new(AdminAuthenticator)]).await;
    let caller = Caller::new(&server);
    for name in ["a", "b"] {
        assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": name}})).await.code, 201);
    }
    let (head, mut socket) = watch(&server, "", "").await;
    assert!(head.starts_with("http/1.1 101") && head.contains("s3pplmbitxaq9kygzzhzrbk+xoo="), "{head}");
    for name in ["a", "b"] {
        assert_eq!(next_event(&mut socket).await, (json!("ADDED"), json!(name)));
    }
    socket.send(Message::text("discarded")).await.unwrap();
    socket.send(Message::Ping("p".into())).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::Pong("p".into()));
    caller.delete(&format!("{MAPS}/a"), &Value::Null).await;
    assert_eq!(next_event(&mut socket).await, (json!("DELETED"), json!("a")));

    let (_, mut socket) =
        watch(&server, "timeoutSeconds=1", "accept: application/vnd.kubernetes.protobuf\r\n").await;
    let event = socket.next().await.unwrap().unwrap();
    assert!(matches!(&event, Message::Binary(bytes) if bytes.starts_with(b"\n\x05ADDED")), "{event:?}");
    let end = socket.next().await.unwrap().unwrap();
    assert!(matches!(&end, Message::Close(Some(frame)) if frame.code == CloseCode::Normal), "{end:?}");
    server.stop();
}

#[tokio::test]
async fn a_token_in_the_subprotocol_authenticates_a_watch_and_is_not_echoed() {
    let server = guarded_server().await;
    let (admin, accounts) = (Caller::new(&server), "/api/v1/namespaces/default/serviceaccounts");
    assert_eq!(admin.post(accounts, &json!({"metadata": {"name": "page"}})).await.code, 201);
    let issued = admin.post(&format!("{accounts}/page/token"), &json!({"spec": {}})).await.body;
    let offer = |token: &str| {
        let token = URL_SAFE_NO_PAD.encode(token);
        format!(
            "sec-websocket-protocol: base64.binary.k8s.io\r\n\
             sec-websocket-protocol: base64url.bearer.authorization.k8s.io.{token}\r\n"
        )
    };
    let valid = offer(issued["status"]["token"].as_str().unwrap());
    assert!(watch(&server, "", &offer("wrong")).await.0.starts_with("http/1.1 401"));
    assert!(watch(&server, "", &valid).await.0.starts_with("http/1.1 403"));

    let binding = json!({"metadata": {"name": "page"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "page"}]});
    assert_eq!(
        admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.code,
        201
    );
    let allowed = async {
        loop {
            match watch(&server, "", &valid).await.0 {
                head if head.starts_with("http/1.1 403") => {
                    tokio::time::sleep(Duration::from_millis(20)).await
                }
                head => break head,
            }
        }
    };
    let head =
        tokio::time::timeout(Duration::from_secs(60), allowed).await.expect("the binding takes effect");
    assert!(
        head.contains("sec-websocket-protocol: base64.binary.k8s.io\r\n") && !head.contains("bearer"),
        "{head}"
    );
    server.stop();
}
