//! Calls an API server in the same process through a tower service, without sockets, TLS or tokens. Requests carry an
//! identity, so authorization applies as usual.
//!
//! The identity is a request extension. Extensions are not sent over the wire and only this module can construct an
//! [`InProcessIdentity`], so a network client cannot forge one.

use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use isopod_api::identity::UserInfo;
use kube::client::Body;
use tower::{BoxError, Service};

/// The identity of an in-process request.
#[derive(Debug, Clone)]
pub struct InProcessIdentity(Arc<UserInfo>);

impl InProcessIdentity {
    /// The caller.
    pub fn user(&self) -> &UserInfo {
        &self.0
    }
}

/// A client that sends requests to `service` as `user`. Must be called within a tokio runtime.
pub fn in_process<S, B>(service: S, user: UserInfo) -> kube::Client
where
    S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    kube::Client::new(IdentityService { service, identity: InProcessIdentity(Arc::new(user)) }, "default")
}

/// Attaches the identity to each request.
struct IdentityService<S> {
    service: S,
    identity: InProcessIdentity,
}

impl<S, B> Service<Request<Body>> for IdentityService<S>
where
    S: Service<Request<Body>, Response = Response<B>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.identity.clone());
        self.service.call(request)
    }
}
