//! Calls an API server in the same process through a tower service, without sockets, TLS or tokens. Requests carry an
//! identity, so authorization applies as usual.
//!
//! The identity is a request extension. Extensions are not sent over the wire and only this module can construct an
//! [`InProcessIdentity`], so a network client cannot forge one.

use std::sync::Arc;
use std::task::{Context, Poll};

use http::{Request, Response};
use isopod_api::identity::UserInfo;
use isopod_metrics::Target;
use kube::client::Body;
use tower::{BoxError, Service};

use crate::request_metrics::Measured;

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
pub fn in_process<S, B>(service: S, user: UserInfo) -> crate::Client
where
    S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let target = target(&user.name);
    let service = IdentityService { service, identity: InProcessIdentity(Arc::new(user)) };
    crate::Client::new(Measured { service, target, host: "in-process".into() }, "default")
}

/// As [`in_process`], for a service that accepts a [`RequestObject`](isopod_api::shared::RequestObject) as a body.
pub fn sharing<S, B>(service: S, user: UserInfo) -> crate::Client
where
    S: Service<Request<Body>, Response = Response<B>> + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Into<BoxError>,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    in_process(service, user).sharing()
}

/// The component whose metrics count the requests of a user. The server's own tasks count for the API server, as
/// upstream's loopback client does.
fn target(user: &str) -> Target {
    match user {
        "system:kube-scheduler" => Target::Scheduler,
        "system:kube-controller-manager" => Target::ControllerManager,
        "system:kube-proxy" => Target::Proxy,
        "system:kube-dns" => Target::Dns,
        _ if user.starts_with("system:serviceaccount:kube-system:") => Target::ControllerManager,
        _ if user.starts_with("system:node:") => Target::Kubelet,
        _ => Target::ApiServer,
    }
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
