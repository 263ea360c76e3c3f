//! Egress through a Konnectivity gRPC proxy, including a misbehaving one.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::convert::Infallible;
use std::sync::Arc;

use futures::StreamExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_api::json;
use isopod_plugin_api::Bytes;
use isopod_plugin_api::konnectivity::{CloseResponse, Data, DialResponse, PROXY, Packet, Payload};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::egress::{create_pod, egress_through_proxy, page};
use crate::support::{Caller, guarded_server_with};

type EventLog = Arc<Mutex<Vec<String>>>;

async fn serve(stream: UnixStream, events: EventLog) {
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let events = Arc::clone(&events);
        async move {
            assert_eq!(request.uri().path(), PROXY);
            let method = tower::service_fn(move |packets: tonic::Request<tonic::Streaming<Vec<u8>>>| {
                let (out, answers) = mpsc::channel(1);
                tokio::spawn(serve_tunnel(packets.into_inner(), out, Arc::clone(&events)));
                let answers = ReceiverStream::new(answers).map(|packet: Packet| Ok(packet.encode_to_vec()));
                std::future::ready(Ok::<_, tonic::Status>(tonic::Response::new(answers)))
            });
            Ok::<_, Infallible>(tonic::server::Grpc::new(Bytes).streaming(method, request).await)
        }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

/// Acts as the requested target and serves a page of a million letters, unless the port selects a failure.
async fn serve_tunnel(mut packets: tonic::Streaming<Vec<u8>>, out: mpsc::Sender<Packet>, events: EventLog) {
    let mut next = async || Packet::decode(packets.message().await.ok()??.as_slice()).ok()?.payload;
    let Some(Payload::DialRequest(dial)) = next().await else { panic!("no place is asked for") };
    assert_eq!(dial.protocol, "tcp");
    events.lock().push(dial.address.clone());
    let mut answer = DialResponse { random: dial.random, connect_id: 7, error: String::new() };
    match dial.address.as_str() {
        "198.51.100.7:2" => return,
        "198.51.100.7:3" => answer.error = "no agent".to_owned(),
        "198.51.100.7:4" => answer.random ^= 1,
        _ => {}
    }
    out.send(Payload::DialResponse(answer).into()).await.unwrap();
    let mut asked = Vec::new();
    while !asked.ends_with(b"\r\n\r\n") {
        let Some(Payload::Data(data)) = next().await else { return };
        assert_eq!(data.connect_id, 7);
        asked.extend(data.data);
    }
    let head = b"HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n".to_vec();
    for data in std::iter::once(head).chain(std::iter::repeat_n(vec![b'x'; 50_000], 20)) {
        let data = Data { connect_id: 7, data, error: String::new() };
        out.send(Payload::Data(data).into()).await.unwrap();
    }
    while let Some(payload) = next().await {
        if matches!(payload, Payload::CloseRequest(_)) {
            events.lock().push("closed".to_owned());
            let closed = CloseResponse { connect_id: 7, error: String::new() };
            let _ = out.send(Payload::CloseResponse(closed).into()).await;
        }
    }
}

#[tokio::test]
async fn pods_are_reached_through_a_grpc_proxy_and_dial_errors_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("proxy.sock");
    let egress = egress_through_proxy("GRPC", &json!({"uds": {"udsName": socket}}));
    let server = guarded_server_with(|config| config.egress = egress).await;
    let caller = Caller::new(&server);
    create_pod(&caller).await;
    let refused = async |port: u16, why: &str| {
        let answer = caller.get(&page(port)).await;
        assert_eq!(answer.code, 503, "{port}");
        assert!(answer.body["message"].as_str().unwrap().contains(why), "{}", answer.body);
    };
    refused(8080, "dialing the proxy failed").await;

    let listener = UnixListener::bind(&socket).unwrap();
    let events: EventLog = Arc::default();
    let server_events = Arc::clone(&events);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, Arc::clone(&server_events)));
        }
    });
    let answer = caller.get(&page(8080)).await;
    assert_eq!((answer.code, answer.bytes.len()), (200, 1_000_000));
    assert!(answer.bytes.iter().all(|letter| *letter == b'x'));
    refused(2, "the proxy ended the call").await;
    refused(3, "the proxy does not connect to 198.51.100.7:3: \"no agent\"").await;
    refused(4, "the proxy's response does not match the dial request").await;
    server.stop();
    while !events.lock().iter().any(|event| event == "closed") {
        tokio::task::yield_now().await;
    }
    assert_eq!(events.lock()[0], "198.51.100.7:8080");
}
