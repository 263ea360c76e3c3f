//! gRPC servers on Unix sockets, for mock kubelet plugins.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use futures::StreamExt;
use futures::stream::BoxStream;
use hyper_util::rt::{TokioExecutor, TokioIo};
pub use isopod_plugin_api::UnaryHandler;
use isopod_plugin_api::{Bytes, registration};
use prost::Message;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

/// A server that stops, with all its connections, when dropped. Its socket file remains, as after a killed process.
#[derive(Debug)]
pub struct PluginServer(AbortHandle);

impl Drop for PluginServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Serves on a new socket at `path`, in place of one that is there.
pub fn serve_plugin(path: &Path, answer: UnaryHandler) -> std::io::Result<PluginServer> {
    let listener = isopod_plugin_api::listen(path)?;
    Ok(PluginServer(tokio::spawn(isopod_plugin_api::serve(listener, answer)).abort_handle()))
}

/// A server-streaming method: sends a value's current state, and then every change.
#[derive(Clone)]
pub struct StreamingMethod {
    call: &'static str,
    values: Arc<dyn Fn() -> BoxStream<'static, Vec<u8>> + Send + Sync>,
}

impl StreamingMethod {
    /// Answers with what `encode` makes of the value.
    pub fn new<T: Clone + Send + Sync + 'static>(
        call: &'static str,
        value: &watch::Sender<T>,
        encode: fn(&T) -> Vec<u8>,
    ) -> Self {
        let value = value.clone();
        let values = move || WatchStream::new(value.subscribe()).map(move |value| encode(&value)).boxed();
        Self { call, values: Arc::new(values) }
    }
}

/// Like [`serve_plugin`], for a plugin with a server-streaming method.
pub fn serve_streaming_plugin(
    path: &Path,
    answer: UnaryHandler,
    streaming_method: StreamingMethod,
) -> std::io::Result<PluginServer> {
    let listener = isopod_plugin_api::listen(path)?;
    let serving = async move {
        let mut clients = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            clients.spawn(serve_connection(stream, answer.clone(), streaming_method.clone()));
        }
    };
    Ok(PluginServer(tokio::spawn(serving).abort_handle()))
}

async fn serve_connection(stream: UnixStream, answer: UnaryHandler, streaming_method: StreamingMethod) {
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let (answer, streaming_method) = (answer.clone(), streaming_method.clone());
        async move {
            let call = request.uri().path().to_owned();
            let mut grpc = tonic::server::Grpc::new(Bytes);
            if call == streaming_method.call {
                let values = Mutex::new(Some((streaming_method.values)().map(Ok)));
                let method = tower::service_fn(move |_: tonic::Request<Vec<u8>>| {
                    let values = values.lock().unwrap_or_else(PoisonError::into_inner).take();
                    let values = values.ok_or_else(|| Status::internal("asked twice"));
                    std::future::ready(values.map(tonic::Response::new))
                });
                return Ok::<_, Infallible>(grpc.server_streaming(method, request).await);
            }
            let method = tower::service_fn(move |request: tonic::Request<Vec<u8>>| {
                let answering = answer(call.clone(), request.into_inner());
                async move { answering.await.map(tonic::Response::new) }
            });
            Ok(grpc.unary(method, request).await)
        }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

/// Implements plugin registration with this type, name and endpoint; `told` receives the registration status.
pub fn registrar(
    r#type: &str,
    name: &str,
    endpoint: &str,
    versions: &[&str],
    on_status: impl Fn(registration::RegistrationStatus) + Send + Sync + 'static,
) -> UnaryHandler {
    let info = registration::PluginInfo {
        r#type: r#type.to_owned(),
        name: name.to_owned(),
        endpoint: endpoint.to_owned(),
        supported_versions: versions.iter().map(ToString::to_string).collect(),
    };
    Arc::new(move |call, message| {
        let answer = match call.as_str() {
            registration::GET_INFO => Ok(info.encode_to_vec()),
            registration::NOTIFY => registration::RegistrationStatus::decode(message.as_slice())
                .map(|status| {
                    on_status(status);
                    Vec::new()
                })
                .map_err(|error| Status::invalid_argument(error.to_string())),
            other => Err(Status::unimplemented(other)),
        };
        Box::pin(std::future::ready(answer))
    })
}
