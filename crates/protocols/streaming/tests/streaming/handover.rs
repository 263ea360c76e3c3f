//! A session on a connection that another server of the process has handed over.

use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use isopod_streaming::{
    Backend, BackendFuture, Command, Handover, PortStream, Session, StreamingServer, Streams,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::sync::CancellationToken;

const MINUTE: Duration = Duration::from_secs(60);

/// Exits at the first byte of its input.
struct ReadOne;

impl Backend for ReadOne {
    fn exec<'a>(&'a self, _: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move { Ok(streams.stdin.unwrap().read_u8().await?.into()) })
    }

    fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
        unreachable!("nothing is attached")
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

/// Connects through a server that ties a clone of `guard` to the connection.
async fn connect(guard: &Arc<()>, shutdown: &CancellationToken) -> WebSocketStream<DuplexStream> {
    let server = StreamingServer::new(Arc::new(ReadOne), "ws://runtime");
    let url = server.url(Session::Exec(Command { stdin: true, ..Command::default() })).unwrap();
    let (guard, shutdown) = (guard.clone(), shutdown.clone());
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        let client = Handover::take(&mut request).holding(guard.clone()).until(shutdown.clone());
        let mut onward = request.map(drop);
        onward.extensions_mut().insert(client);
        let client = Handover::take(&mut onward);
        std::future::ready(Ok::<_, std::convert::Infallible>(server.respond(&onward, client).map(Full::new)))
    });
    let (near, far) = tokio::io::duplex(1000);
    let builder = hyper::server::conn::http1::Builder::new();
    tokio::spawn(builder.serve_connection(TokioIo::new(far), service).with_upgrades());
    let mut ws = tokio_tungstenite::client_async(url, near).await.unwrap().0;
    assert_eq!(ws.next().await.unwrap().unwrap(), Message::binary(vec![3]));
    ws
}

/// Closing a socket whose client still sends would reset it, and lose the output that the client has not read.
#[tokio::test(start_paused = true)]
async fn the_connection_and_its_guards_outlast_the_session_until_the_client_closes() {
    let guard = Arc::new(());
    let mut ws = connect(&guard, &CancellationToken::new()).await;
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
    let mut ws = connect(&guard, &shutdown).await;
    shutdown.cancel();
    assert!(ws.next().await.unwrap().is_err());
    assert_eq!(Arc::strong_count(&guard), 1);
}
