//! A gRPC client for Unix sockets.
//!
//! Each call opens a new connection: the plugin may have been replaced since the last call, and calls are rare.
//! Messages are encoded outside the transport, so the transport is compiled once rather than per message type.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf, BufMut};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use isopod_connections::liveness::dispatch::ChannelExecutor;
use tonic::Code;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint, Uri};

/// A failed call. It is formatted like grpc-go's errors, because people search for that text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", name(*.code))]
pub struct Error {
    /// The gRPC status code.
    pub code: Code,
    /// The plugin's message.
    pub message: String,
}

fn name(code: Code) -> String {
    match code {
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}

impl Error {
    /// Whether the operation has definitely ended on the server. Otherwise it may still succeed, per the CSI
    /// specification.
    #[must_use]
    pub fn is_final(&self) -> bool {
        !matches!(
            self.code,
            Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Unavailable
                | Code::ResourceExhausted
                | Code::Aborted
        )
    }

    /// The name of the code in grpc-go, which metrics have as a label.
    #[must_use]
    pub fn code_name(&self) -> String {
        name(self.code)
    }

    fn deadline_exceeded() -> Self {
        Self { code: Code::DeadlineExceeded, message: "context deadline exceeded".to_owned() }
    }

    fn unavailable(message: String) -> Self {
        Self { code: Code::Unavailable, message }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        // tonic reports the expiry of its own timer as a cancellation.
        if status.code() == Code::Cancelled && status.message() == tonic::TimeoutExpired(()).to_string() {
            return Self::deadline_exceeded();
        }
        Self { code: status.code(), message: status.message().to_owned() }
    }
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(limit, call).await.unwrap_or_else(|_| Err(Error::deadline_exceeded()))
}

/// The socket of a plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Socket(PathBuf);

impl Socket {
    /// The socket at that path, which need not exist yet.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// Makes a unary call with a timeout of `limit`.
    ///
    /// # Errors
    /// The plugin returns an error, is unreachable, or times out.
    pub async fn call<Q, A>(&self, method: &'static str, request: &Q, limit: Duration) -> Result<A, Error>
    where
        Q: prost::Message,
        A: prost::Message + Default,
    {
        let answer = within(limit, self.exchange(method, request.encode_to_vec(), limit)).await?;
        let failed = |e: prost::DecodeError| Error { code: Code::Internal, message: e.to_string() };
        A::decode(answer.as_slice()).map_err(failed)
    }

    /// Starts a server-streaming call. Dropping the stream cancels it.
    ///
    /// # Errors
    /// The plugin returns an error or does not respond within `limit`.
    pub async fn watch<Q: prost::Message>(
        &self,
        method: &'static str,
        request: &Q,
        limit: Duration,
    ) -> Result<ResponseStream, Error> {
        let begin = async {
            let mut grpc = self.connect().await?;
            let request = tonic::Request::new(request.encode_to_vec());
            let stream = grpc.server_streaming(request, PathAndQuery::from_static(method), Bytes).await?;
            Ok(ResponseStream { stream: stream.into_inner(), _connection: grpc })
        };
        within(limit, begin).await
    }

    /// Starts a bidirectional streaming call. Dropping the response stream cancels it.
    ///
    /// # Errors
    /// The server returns an error or does not respond within `limit`.
    pub async fn converse(
        &self,
        method: &'static str,
        messages: impl futures::Stream<Item = Vec<u8>> + Send + 'static,
        limit: Duration,
    ) -> Result<ResponseStream, Error> {
        let begin = async {
            let mut grpc = self.connect().await?;
            let request = tonic::Request::new(messages);
            let stream = grpc.streaming(request, PathAndQuery::from_static(method), Bytes).await?;
            Ok(ResponseStream { stream: stream.into_inner(), _connection: grpc })
        };
        within(limit, begin).await
    }

    /// Boxed, since the future takes kilobytes, which every caller's future would include.
    fn connect(&self) -> BoxFuture<'_, Result<tonic::client::Grpc<Channel>, Error>> {
        Box::pin(self.dial())
    }

    async fn dial(&self) -> Result<tonic::client::Grpc<Channel>, Error> {
        let path = self.0.clone();
        // The URI is never resolved: the connector ignores it. Servers see it as the authority.
        let endpoint = Endpoint::from_static("http://localhost").executor(ChannelExecutor::default());
        let connecting = endpoint.connect_with_connector(tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { Ok::<_, std::io::Error>(TokioIo::new(tokio::net::UnixStream::connect(path).await?)) }
        }));
        let channel = connecting.await.map_err(|e| {
            let cause = std::error::Error::source(&e).map_or_else(|| e.to_string(), ToString::to_string);
            Error::unavailable(format!("connection error: dial unix {}: {cause}", self.0.display()))
        })?;
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready().await.map_err(|e| Error::unavailable(e.to_string()))?;
        Ok(grpc)
    }

    async fn exchange(
        &self,
        method: &'static str,
        request: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, Error> {
        let mut grpc = self.connect().await?;
        let mut request = tonic::Request::new(request);
        request.set_timeout(limit);
        let answer = grpc.unary(request, PathAndQuery::from_static(method), Bytes).await?;
        Ok(answer.into_inner())
    }
}

/// The response stream of one call.
pub struct ResponseStream {
    stream: tonic::Streaming<Vec<u8>>,
    _connection: tonic::client::Grpc<Channel>,
}

impl ResponseStream {
    /// The next response, or `None` when the plugin has closed the stream.
    ///
    /// # Errors
    /// The stream failed.
    pub async fn next<A: prost::Message + Default>(&mut self) -> Result<Option<A>, Error> {
        let Some(answer) = self.stream.message().await? else { return Ok(None) };
        let failed = |e: prost::DecodeError| Error { code: Code::Internal, message: e.to_string() };
        A::decode(answer.as_slice()).map(Some).map_err(failed)
    }
}

/// A codec that passes encoded messages through unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bytes;

impl Codec for Bytes {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Bytes {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn encode(&mut self, item: Vec<u8>, into: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        into.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Bytes {
    type Item = Vec<u8>;
    type Error = tonic::Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, tonic::Status> {
        let mut item = vec![0; from.remaining()];
        from.copy_to_slice(&mut item);
        Ok(Some(item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_errors_format_as_in_go() {
        let error = |code| Error { code, message: "no such volume".into() };
        let text = "rpc error: code = NotFound desc = no such volume";
        assert_eq!(error(Code::NotFound).to_string(), text);
        assert!(error(Code::Cancelled).to_string().contains("code = Canceled "));
        assert!(error(Code::Internal).is_final() && !error(Code::Aborted).is_final());
    }

    #[tokio::test]
    async fn call_to_a_missing_socket_is_unavailable() {
        let dir = std::env::temp_dir().join("isopod-no-such-directory/p.sock");
        let socket = Socket::new(&dir);
        let limit = Duration::from_secs(5);
        let info = socket.call::<_, crate::registration::PluginInfo>(
            crate::registration::GET_INFO,
            &crate::registration::InfoRequest {},
            limit,
        );
        let error = info.await.expect_err("nobody listens");
        assert_eq!(error.code, Code::Unavailable);
        assert!(error.message.contains("No such file"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn call_to_a_plugin_that_does_not_answer_exceeds_its_deadline() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("stuck.sock");
        let _silent = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let answer: Result<(), _> = Socket::new(&path).call("/a.B/C", &(), Duration::from_secs(2)).await;
        assert_eq!(answer.unwrap_err().code, Code::DeadlineExceeded);
    }
}
