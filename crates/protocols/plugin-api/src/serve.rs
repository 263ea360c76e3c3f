//! A gRPC server on a Unix socket, for the services that the kubelet offers to plugins and monitoring.
//!
//! A unary call is served as a stream of one response, which is the same on the wire.

use std::convert::Infallible;
use std::future::Future;
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tonic::Status;

use crate::Bytes;

/// Handles a call: takes the method path and the encoded request, and returns the encoded response.
pub type UnaryHandler = Arc<
    dyn Fn(String, Vec<u8>) -> Pin<Box<dyn Future<Output = Result<Vec<u8>, Status>> + Send>> + Send + Sync,
>;

/// As [`UnaryHandler`], for a service with calls that stream their responses.
pub type StreamHandler =
    Arc<dyn Fn(String, Vec<u8>) -> BoxFuture<'static, Result<Responses, Status>> + Send + Sync>;

/// The encoded responses of a call.
pub struct Responses(BoxStream<'static, Result<Vec<u8>, Status>>);

impl Responses {
    /// The response of a unary call.
    pub fn one(message: Vec<u8>) -> Self {
        Self::new(futures::stream::iter([Ok(message)]))
    }

    /// The responses of a streaming call. The stream is dropped when the client cancels the call.
    pub fn new(messages: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static) -> Self {
        Self(Box::pin(messages))
    }
}

impl Stream for Responses {
    type Item = Result<Vec<u8>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// One call of a method.
struct Call {
    handler: StreamHandler,
    method: String,
}

impl tonic::server::ServerStreamingService<Vec<u8>> for Call {
    type Response = Vec<u8>;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<tonic::Response<Responses>, Status>>;

    fn call(&mut self, request: tonic::Request<Vec<u8>>) -> Self::Future {
        let responses = (self.handler)(self.method.clone(), request.into_inner());
        Box::pin(async move { responses.await.map(tonic::Response::new) })
    }
}

fn streaming(handler: UnaryHandler) -> StreamHandler {
    Arc::new(move |method, request| {
        let response = handler(method, request);
        Box::pin(async move { response.await.map(Responses::one) })
    })
}

/// Limit on concurrent clients; further ones wait.
const CLIENTS_MAX: usize = 100;

/// Listens at `path`, replacing a stale socket.
///
/// # Errors
/// The socket cannot be created.
pub fn listen(path: &Path) -> Result<UnixListener, Error> {
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

/// Serves on a socket until the future is dropped.
pub async fn serve(listener: UnixListener, handler: UnaryHandler) -> Infallible {
    serve_streams(listener, streaming(handler)).await
}

/// As [`serve`], for a service with calls that stream their responses.
pub async fn serve_streams(listener: UnixListener, handler: StreamHandler) -> Infallible {
    let mut clients = JoinSet::new();
    loop {
        let stream = accept(&listener).await;
        while clients.try_join_next().is_some() {}
        if clients.len() >= CLIENTS_MAX {
            clients.join_next().await;
        }
        clients.spawn(serve_client(stream, handler.clone()));
    }
}

/// The next connection. Errors pass: the process or the machine is out of descriptors or memory.
pub async fn accept(listener: &UnixListener) -> UnixStream {
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn serve_client(stream: UnixStream, handler: StreamHandler) {
    let service = hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let call = Call { handler: handler.clone(), method: request.uri().path().to_owned() };
        async move { Ok::<_, Infallible>(tonic::server::Grpc::new(Bytes).server_streaming(call, request).await) }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    // A client that disconnects mid-call is not a server error.
    let _ = server
        .serve_connection(TokioIo::new(isopod_http_connection::Tolerant::grpc_server(stream)), service)
        .await;
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_STREAM: u8 = 0x1;
    const END_HEADERS: u8 = 0x4;
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    }

    /// The spellings are those of old and new versions of grpc-go, and of the C library.
    #[tokio::test]
    async fn a_client_may_give_the_socket_path_as_authority() {
        for authority in
            ["/run/kubelet.sock", "http://127.0.0.1:2379", "%2Frun%2Fkubelet.sock", "run%2Fkubelet.sock"]
        {
            let (called, mut calls) = tokio::sync::mpsc::channel(1);
            let handler: UnaryHandler = Arc::new(move |method, request| {
                called.try_send((method, request)).unwrap();
                Box::pin(async { Ok(Vec::new()) })
            });
            let (mut client, server) = UnixStream::pair().unwrap();
            tokio::spawn(serve_client(server, streaming(handler)));
            client.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).await.unwrap();
            let headers = [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", "/v1beta1.Registration/Register"),
                (":authority", authority),
                ("content-type", "application/grpc"),
            ];
            let mut encoder = loona_hpack::Encoder::new();
            for stream in [1, 3] {
                let block = encoder.encode(headers.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
                client.write_all(&frame(HEADERS, END_HEADERS, stream, &block)).await.unwrap();
                client.write_all(&frame(DATA, END_STREAM, stream, &[0, 0, 0, 0, 1, 7])).await.unwrap();
                let call = tokio::time::timeout(std::time::Duration::from_secs(60), calls.recv()).await;
                assert_eq!(call, Ok(Some((headers[2].1.to_owned(), vec![7]))), "{authority}");
            }
        }
    }
}
