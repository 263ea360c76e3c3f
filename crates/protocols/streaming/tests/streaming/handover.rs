//! A session on a connection that another server of the process has handed over.

use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use isopod_streaming::{
    Backend, BackendFuture, Command, PendingUpgrade, PortStream, Session, StreamingServer, Streams,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::sync::CancellationToken;

use crate::support::WEBSOCKET;

const MINUTE: Duration = Duration::from_secs(60);

/// Exits with the first byte of its input. As `sleep`, it neither reads nor exits.
struct ReadOne;

impl Backend for ReadOne {
    fn exec<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let mut stdin = streams.stdin.unwrap();
            if command.args == ["sleep"] {
                std::future::pending::<()>().await;
            }
            Ok(stdin.read_u8().await?.into())
        })
    }

    fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
        unreachable!("nothing is attached")
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

/// The URL of an exec, and a connection to a server that ties a clone of `guard` to it.
fn dial(program: &str, guard: &Arc<()>, shutdown: &CancellationToken) -> (String, DuplexStream) {
    let server = StreamingServer::new(Arc::new(ReadOne), "ws://runtime");
    let command = Command { args: vec![program.to_owned()], stdin: true, ..Command::default() };
    let url = server.url(Session::Exec(command)).unwrap();
    let (guard, shutdown) = (guard.clone(), shutdown.clone());
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        let client = PendingUpgrade::take(&mut request).holding(guard.clone()).until(shutdown.clone());
        let mut onward = request.map(drop);
        onward.extensions_mut().insert(client);
        let client = PendingUpgrade::take(&mut onward);
        std::future::ready(Ok::<_, std::convert::Infallible>(server.respond(&onward, client).map(Full::new)))
    });
    let (near, far) = tokio::io::duplex(1000);
    let builder = hyper::server::conn::http1::Builder::new();
    tokio::spawn(builder.serve_connection(TokioIo::new(far), service).with_upgrades());
    (url, near)
}

async fn connect(
    program: &str,
    guard: &Arc<()>,
    shutdown: &CancellationToken,
) -> WebSocketStream<DuplexStream> {
    let (url, near) = dial(program, guard, shutdown);
    let mut ws = tokio_tungstenite::client_async(url, near).await.unwrap().0;
    assert_eq!(ws.next().await.unwrap().unwrap(), Message::binary(vec![3]));
    ws
}

/// Closing a socket whose client still sends would reset it, and lose the output that the client has not read.
#[tokio::test(start_paused = true)]
async fn the_connection_and_its_guards_outlast_the_session_until_the_client_closes() {
    let guard = Arc::new(());
    let mut ws = connect("read", &guard, &CancellationToken::new()).await;
    ws.send(Message::binary(vec![0, 0])).await.unwrap();
    sleep(MINUTE).await;
    ws.get_mut().write_all(&[0; 10_000]).await.unwrap();
    assert!(ws.next().await.unwrap().unwrap().is_close());
    assert_eq!(Arc::strong_count(&guard), 2);
    drop(ws);
    sleep(MINUTE).await;
    assert_eq!(Arc::strong_count(&guard), 1);
}

#[tokio::test(start_paused = true)]
async fn the_shutdown_of_the_first_server_closes_the_connection_without_a_close_frame() {
    let (guard, shutdown) = (Arc::new(()), CancellationToken::new());
    let mut ws = connect("read", &guard, &shutdown).await;
    shutdown.cancel();
    assert!(ws.next().await.unwrap().is_err());
    assert_eq!(Arc::strong_count(&guard), 1);
}

#[tokio::test(start_paused = true)]
async fn the_guards_end_with_the_client_although_its_command_still_runs() {
    let guard = Arc::new(());
    drop(connect("sleep", &guard, &CancellationToken::new()).await);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(Arc::strong_count(&guard), 1);
}

/// `yes | kubectl exec -i pod -- sleep infinity`, interrupted. The end of the connection is behind the unread input.
#[tokio::test(start_paused = true)]
async fn a_session_that_is_blocked_by_unread_input_ends_when_it_is_idle() {
    let guard = Arc::new(());
    let mut ws = connect("sleep", &guard, &CancellationToken::new()).await;
    for _ in 0..20 {
        ws.send(Message::binary(vec![0, b'y'])).await.unwrap();
    }
    drop(ws);
    sleep(5 * 60 * MINUTE).await;
    assert_eq!(Arc::strong_count(&guard), 1);
}

#[tokio::test(start_paused = true)]
async fn input_that_precedes_the_response_reaches_the_command() {
    let (url, mut io) = dial("read", &Arc::new(()), &CancellationToken::new());
    let path = url.strip_prefix("ws://runtime").unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: runtime\r\nConnection: Upgrade\r\n{WEBSOCKET}\r\n");
    // A binary message with a mask of zeros, and the byte 7 for stdin.
    let message = [0x82_u8, 0x82, 0, 0, 0, 0, 0, 7];
    io.write_all(&[request.as_bytes(), &message[..]].concat()).await.unwrap();
    let mut response = Vec::new();
    io.read_to_end(&mut response).await.unwrap();
    let response = String::from_utf8_lossy(&response);
    assert!(response.starts_with("HTTP/1.1 101") && response.contains("exit code: 7"), "{response}");
}
