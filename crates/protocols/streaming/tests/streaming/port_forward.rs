//! Port-forward, with a scripted client and pod. The clock is paused, so timeouts cost no time and a hang fails the
//! test.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{Spdy, data, spdy, syn, websocket};
use futures::{SinkExt, StreamExt};
use isopod_streaming::spdy::{Frame, FrameWriter};
use isopod_streaming::{
    Backend, BackendFuture, Command, Error, PortStream, Session, StreamingServer, Streams,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

const REFUSED: u16 = 1;
const SILENT: u16 = 2;
const RESET: u16 = 3;

/// Hands the pod's end of each connection to the test.
struct Pod(mpsc::Sender<DuplexStream>);

impl Backend for Pod {
    fn exec<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, i32> {
        unreachable!("only ports are forwarded")
    }

    fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
        unreachable!("only ports are forwarded")
    }

    fn connect<'a>(&'a self, _sandbox: &'a str, port: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        Box::pin(async move {
            match port {
                REFUSED => return Err(Error::Backend("connection refused".into())),
                SILENT => return std::future::pending().await,
                RESET => {
                    let reset = std::io::Error::from(ErrorKind::ConnectionReset);
                    let sent = [Ok(&b"half"[..]), Err(reset)];
                    let reader = tokio_util::io::StreamReader::new(futures::stream::iter(sent));
                    return Ok(Box::new(tokio::io::join(reader, tokio::io::sink())) as Box<dyn PortStream>);
                }
                _ => {}
            }
            let (ours, theirs) = tokio::io::duplex(1024);
            self.0.send(theirs).await.unwrap();
            Ok(Box::new(ours) as Box<dyn PortStream>)
        })
    }
}

fn pod() -> (StreamingServer, mpsc::Receiver<DuplexStream>) {
    let (sender, connections) = mpsc::channel(8);
    (StreamingServer::new(Arc::new(Pod(sender)), "http://runtime"), connections)
}

fn session(ports: &[u16]) -> Session {
    Session::PortForward { sandbox: "pod".into(), ports: ports.to_vec() }
}

async fn kubectl() -> (Spdy, mpsc::Receiver<DuplexStream>) {
    let (server, connections) = pod();
    (spdy(&server, session(&[]), "portforward.k8s.io").await, connections)
}

/// Opens streams for errors and data as kubectl does, which writes no errors.
async fn open(client: &mut Spdy, error: u32, port: u16) {
    let (port, request) = (port.to_string(), error.to_string());
    for (id, kind) in [(error, "error"), (error + 2, "data")] {
        let headers = [("streamType", kind), ("port", port.as_str()), ("requestID", request.as_str())];
        client.1.write(&syn(id, &headers)).await.unwrap();
        if kind == "error" {
            client.1.write(&data(id, true, b"")).await.unwrap();
        }
    }
}

/// The next frame that is not the acceptance of a stream.
async fn next(client: &mut Spdy) -> Option<Frame> {
    let frame = async {
        loop {
            match client.0.next().await.unwrap() {
                Some(Frame::SynReply { .. }) => {}
                frame => return frame,
            }
        }
    };
    timeout(Duration::from_secs(3600), frame).await.expect("something happens")
}

fn cancelled(id: u32) -> Option<Frame> {
    Some(Frame::Reset { id, status: 5 })
}

async fn read_all(pod: &mut DuplexStream) -> String {
    let mut text = String::new();
    timeout(Duration::from_secs(3600), pod.read_to_string(&mut text)).await.expect("it ends").unwrap();
    text
}

#[tokio::test(start_paused = true)]
async fn refused_port_is_reported_and_does_not_affect_other_ports() {
    let (mut client, mut connections) = kubectl().await;
    open(&mut client, 1, REFUSED).await;
    assert_eq!(next(&mut client).await, cancelled(3));
    let text = b"error forwarding port 1 to pod pod, uid : connection refused";
    assert_eq!(next(&mut client).await, Some(data(1, false, text)));
    assert_eq!(next(&mut client).await, Some(data(1, true, b"")));
    open(&mut client, 5, 80).await;
    connections.recv().await.unwrap().write_all(b"hello").await.unwrap();
    assert_eq!(next(&mut client).await, Some(data(7, false, b"hello")));
}

#[tokio::test(start_paused = true)]
async fn pod_half_close_still_accepts_client_data() {
    let (mut client, mut connections) = kubectl().await;
    open(&mut client, 1, 80).await;
    let mut pod = connections.recv().await.unwrap();
    pod.write_all(b"bye").await.unwrap();
    pod.shutdown().await.unwrap();
    assert_eq!(next(&mut client).await, Some(data(3, false, b"bye")));
    assert_eq!(next(&mut client).await, Some(data(3, true, b"")));
    // What is on its way then still arrives, and kubectl's reset ends it at once.
    let begin = Instant::now();
    client.1.write(&data(3, false, b"late")).await.unwrap();
    client.1.write(&Frame::Reset { id: 3, status: 5 }).await.unwrap();
    assert_eq!(read_all(&mut pod).await, "late");
    assert_eq!(next(&mut client).await, Some(data(1, true, b"")));
    assert_eq!(begin.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn client_half_close_still_receives_the_response() {
    let (mut client, mut connections) = kubectl().await;
    open(&mut client, 1, 80).await;
    client.1.write(&data(3, true, b"question")).await.unwrap();
    let mut pod = connections.recv().await.unwrap();
    assert_eq!(read_all(&mut pod).await, "question");
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(5 * 60)).await;
        pod.write_all(b"answer").await.unwrap();
        assert_eq!(next(&mut client).await, Some(data(3, false, b"answer")));
    }
    // It never closes; the client may be gone.
    assert_eq!(next(&mut client).await, cancelled(3));
    assert_eq!(next(&mut client).await, Some(data(1, true, b"")));
    assert_eq!(pod.write(b"more").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
}

#[tokio::test(start_paused = true)]
async fn resets_propagate_without_an_error_message() {
    let (mut client, mut connections) = kubectl().await;
    open(&mut client, 1, RESET).await;
    assert_eq!(next(&mut client).await, Some(data(3, false, b"half")));
    assert_eq!(next(&mut client).await, cancelled(3));
    assert_eq!(next(&mut client).await, Some(data(1, true, b"")));
    // The other way.
    open(&mut client, 5, 80).await;
    let mut pod = connections.recv().await.unwrap();
    client.1.write(&Frame::Reset { id: 7, status: 5 }).await.unwrap();
    assert_eq!(read_all(&mut pod).await, "");
    assert_eq!(next(&mut client).await, Some(data(5, true, b"")));
    // While it is being connected.
    open(&mut client, 9, SILENT).await;
    client.1.write(&Frame::Reset { id: 11, status: 5 }).await.unwrap();
    assert_eq!(next(&mut client).await, Some(data(9, true, b"")));
}

#[tokio::test(start_paused = true)]
async fn data_sent_before_a_client_disconnect_reaches_the_pod() {
    let (mut client, mut connections) = kubectl().await;
    open(&mut client, 1, 80).await;
    open(&mut client, 5, SILENT).await;
    client.1.write(&data(3, false, b"last words")).await.unwrap();
    drop(client);
    let mut pod = connections.recv().await.unwrap();
    assert_eq!(read_all(&mut pod).await, "last words");
    assert!(connections.recv().await.is_none(), "the session is over");
}

#[tokio::test(start_paused = true)]
async fn invalid_streams_are_refused_without_affecting_others() {
    let (mut client, mut connections) = kubectl().await;
    for (id, headers) in [
        (1, &[("streamType", "data")][..]),
        (3, &[("streamType", "data"), ("port", "0")]),
        (5, &[("streamType", "data"), ("port", "65536")]),
        (7, &[("streamType", "else"), ("port", "80")]),
    ] {
        client.1.write(&syn(id, headers)).await.unwrap();
        assert_eq!(next(&mut client).await, cancelled(id));
    }
    // Half a pair, of a client that numbers none.
    client.1.write(&syn(9, &[("streamType", "error"), ("port", "80")])).await.unwrap();
    let text = b"(request=9) timed out waiting for streams";
    assert_eq!(next(&mut client).await, Some(data(9, false, text)));
    assert_eq!(next(&mut client).await, Some(data(9, true, b"")));
    // Two pairs of such a client.
    for (id, kind) in [(11, "error"), (13, "data"), (15, "error"), (17, "data")] {
        client.1.write(&syn(id, &[("streamType", kind), ("port", "80")])).await.unwrap();
    }
    for _ in 0..2 {
        connections.recv().await.unwrap().write_all(b"hello").await.unwrap();
    }
    let mut greeted = Vec::new();
    while greeted.len() < 2 {
        if let Some(Frame::Data { id, bytes, .. }) = next(&mut client).await
            && bytes == "hello"
        {
            greeted.push(id);
        }
    }
    greeted.sort_unstable();
    assert_eq!(greeted, [13, 17]);
}

#[tokio::test(start_paused = true)]
async fn spdy_port_forward_works_through_a_websocket_tunnel() {
    let (server, mut connections) = pod();
    let mut ws = websocket(&server, session(&[]), "SPDY/3.1+portforward.k8s.io").await;
    drop(server);
    let mut bytes = Vec::new();
    let mut writer = FrameWriter::new(&mut bytes);
    for (id, kind) in [(1, "error"), (3, "data")] {
        writer.write(&syn(id, &[("streamType", kind), ("port", "80"), ("requestID", "0")])).await.unwrap();
    }
    writer.write(&data(3, true, b"abc")).await.unwrap();
    // However the client cuts the stream into messages.
    for piece in bytes.chunks(7) {
        ws.send(Message::binary(piece.to_vec())).await.unwrap();
    }
    let mut pod = connections.recv().await.unwrap();
    assert_eq!(read_all(&mut pod).await, "abc");
    ws.close(None).await.unwrap();
    assert!(connections.recv().await.is_none(), "the session is over");
}

/// What arrives on the channels after their ports, and how the WebSocket is closed.
async fn channels(
    mut ws: tokio_tungstenite::WebSocketStream<crate::support::Connection>,
) -> (Vec<String>, CloseCode) {
    let mut texts = Vec::new();
    loop {
        let message = timeout(Duration::from_secs(3600), ws.next()).await.expect("something happens");
        match message.unwrap().unwrap() {
            Message::Binary(bytes) if bytes.len() == 3 => {
                assert_eq!(u16::from_le_bytes([bytes[1], bytes[2]]), 80 + u16::from(bytes[0]) / 2);
            }
            Message::Binary(bytes) => {
                texts.push(format!("{} {}", bytes[0], String::from_utf8_lossy(&bytes[1..])));
            }
            Message::Close(frame) => return (texts, frame.unwrap().code),
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn websocket_closes_when_all_forwarded_ports_close() {
    let (server, mut connections) = pod();
    let mut ws = websocket(&server, session(&[80, 81]), "v4.channel.k8s.io").await;
    let (mut one, mut other) = (connections.recv().await.unwrap(), connections.recv().await.unwrap());
    ws.send(Message::binary(b"\0question".to_vec())).await.unwrap();
    ws.send(Message::binary(b"\x02question".to_vec())).await.unwrap();
    for pod in [&mut one, &mut other] {
        let mut question = [0; 8];
        pod.read_exact(&mut question).await.unwrap();
        assert_eq!(&question, b"question");
        pod.write_all(b"answer").await.unwrap();
        pod.shutdown().await.unwrap();
    }
    let (mut texts, code) = channels(ws).await;
    texts.sort();
    assert_eq!((texts, code), (vec!["0 answer".to_owned(), "2 answer".to_owned()], CloseCode::Normal));
}

#[tokio::test(start_paused = true)]
async fn refused_port_is_reported_on_the_websocket_error_channel() {
    let (server, _connections) = pod();
    let mut ws = websocket(&server, session(&[REFUSED]), "v4.channel.k8s.io").await;
    for channel in [0u8, 1] {
        assert_eq!(ws.next().await.unwrap().unwrap(), Message::binary(vec![channel, 1, 0]));
    }
    let text = "1 error forwarding port 1 to pod pod, uid : connection refused";
    assert_eq!(channels(ws).await, (vec![text.to_owned()], CloseCode::Normal));
}

#[tokio::test(start_paused = true)]
async fn data_sent_before_a_websocket_close_reaches_the_pod() {
    let (server, mut connections) = pod();
    let mut ws = websocket(&server, session(&[80]), "v4.channel.k8s.io").await;
    ws.send(Message::binary(b"\0last words".to_vec())).await.unwrap();
    ws.close(None).await.unwrap();
    drop(ws);
    assert_eq!(read_all(&mut connections.recv().await.unwrap()).await, "last words");
}

/// Reads slowly until the end and answers every read, as a server that acknowledges an upload.
async fn count_slowly(mut pod: DuplexStream) -> usize {
    let (mut buffer, mut count) = ([0; 1024], 0);
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        match pod.read(&mut buffer).await.unwrap() {
            0 => return count,
            n => count += n,
        }
        let _ = pod.write_all(&buffer).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_port_gets_what_was_sent_before_a_close() {
    static UPLOAD: [u8; 30_000] = [0; 30_000];
    for port_closes_first in [false, true] {
        let (mut client, mut connections) = kubectl().await;
        open(&mut client, 1, 80).await;
        let mut pod = connections.recv().await.unwrap();
        client.1.write(&data(3, false, &UPLOAD)).await.unwrap();
        if port_closes_first {
            pod.shutdown().await.unwrap();
            assert_eq!(next(&mut client).await, Some(data(3, true, b"")));
        }
        drop(client);
        assert_eq!(count_slowly(pod).await, UPLOAD.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_port_gets_a_large_message_sent_before_a_close() {
    let (server, mut connections) = pod();
    let mut ws = websocket(&server, session(&[80]), "v4.channel.k8s.io").await;
    ws.send(Message::binary(vec![0; (2 << 20) + 1])).await.unwrap();
    ws.close(None).await.unwrap();
    drop(ws);
    assert_eq!(count_slowly(connections.recv().await.unwrap()).await, 2 << 20);
}
