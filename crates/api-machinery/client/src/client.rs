//! The client of all components.

use std::ops::Deref;

use http::{Request, Response};
use kube::client::Body;
use tower::{BoxError, Service};

/// A client of an API server. It dereferences to kube-rs's client, which sends requests and reads responses.
#[derive(Clone)]
pub struct Client {
    transport: kube::Client,
    /// Whether the API server is in this process, and takes a [`RequestObject`](isopod_api::shared::RequestObject) as a body.
    pub(crate) is_sharing: bool,
}

impl Client {
    /// A client that sends every body to `service` as text. Must be called within a tokio runtime.
    pub fn new<S, B>(service: S, default_namespace: impl Into<String>) -> Self
    where
        S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
        S::Future: Send + 'static,
        S::Error: Into<BoxError>,
        B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        kube::Client::new(service, default_namespace).into()
    }

    pub(crate) fn sharing(self) -> Self {
        Self { is_sharing: true, ..self }
    }
}

impl Deref for Client {
    type Target = kube::Client;

    fn deref(&self) -> &kube::Client {
        &self.transport
    }
}

impl From<kube::Client> for Client {
    fn from(transport: kube::Client) -> Self {
        Self { transport, is_sharing: false }
    }
}

impl From<Client> for kube::Client {
    fn from(client: Client) -> Self {
        client.transport
    }
}
