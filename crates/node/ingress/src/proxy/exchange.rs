//! Sends a request to a backend, and repeats it where that is safe or the rule asks for it.
//!
//! A request that did not reach an endpoint goes to another, regardless of its method. Without a retry policy, one that
//! may have reached it is repeated once, and only if its method is idempotent and it has no body. A retry policy applies
//! to every method, but not to a body that is large or of unknown length, which is streamed and not kept. A request that can
//! be repeated does not wait for an endpoint whose node has gone silent.

use super::errors::{
    BAD_BODY, BAD_HOST, BAD_PATH, BAD_RESPONSE, ErrorResponse, NO_SERVER, TOO_LARGE, UNREACHABLE,
};
use super::timeouts::Timeouts;
use crate::body::ResponseBody;
use crate::upload::{Stage, Upload};
use crate::upstream::Balancer;
use crate::upstream::server::{Failure, Server};
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Method, Request, Response, Uri};
use hyper::body::Body;
use isopod_ingress_core::policy::Retry;
use std::net::SocketAddr;
use std::sync::Arc;

/// Largest request body that is kept for retries: as much as a connection's read buffer holds.
const RETRY_BYTES_MAX: u64 = 64 * 1024;
/// The most retries, whatever the rule says, so that one request cannot flood a backend.
const RETRIES_MAX: u32 = 10;

/// A response, and the endpoint that sent it.
pub(super) type EndpointResponse = (Response<ResponseBody>, Arc<Server>);

/// The endpoint of a client's session.
pub(super) struct Pinned {
    pub(super) server: Arc<Server>,
    /// Whether others are tried if it fails.
    pub(super) may_move: bool,
}

/// Who repeats a request that may have reached an endpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeat {
    Nobody,
    /// The attempt, once.
    Attempt,
    /// The rule's retry policy.
    Policy,
}

/// The way to one backend.
pub(super) struct Exchange<'a> {
    balancer: &'a Balancer,
    timeouts: &'a Timeouts,
    pub(super) http2: bool,
    pub(super) pinned: Option<Pinned>,
}

/// The same request with another body.
pub(super) fn with_body(request: &Request<Upload>, body: Upload) -> Request<Upload> {
    let mut copy = Request::new(body);
    copy.method_mut().clone_from(request.method());
    copy.uri_mut().clone_from(request.uri());
    copy.headers_mut().clone_from(request.headers());
    copy.extensions_mut().clone_from(request.extensions());
    copy
}

fn try_clone(request: &Request<Upload>) -> Option<Request<Upload>> {
    Some(with_body(request, request.body().try_clone()?))
}

impl<'a> Exchange<'a> {
    pub(super) async fn new(balancer: &'a Balancer, timeouts: &'a Timeouts) -> Self {
        balancer.resolve().await;
        Self { balancer, timeouts, http2: balancer.is_http2(), pinned: None }
    }

    /// Sends a request whose URI is a path and whose host is in the Host header.
    pub(super) async fn send(
        &self,
        mut request: Request<Upload>,
        retry: Option<&Retry>,
    ) -> Result<EndpointResponse, ErrorResponse> {
        if self.http2 {
            let mut parts = std::mem::take(request.uri_mut()).into_parts();
            let host = request.headers_mut().remove(HOST).ok_or(BAD_HOST)?;
            parts.authority = Some(Authority::try_from(host.as_bytes()).map_err(|_| BAD_HOST)?);
            parts.scheme = Some(if self.balancer.is_secure() { Scheme::HTTPS } else { Scheme::HTTP });
            *request.uri_mut() = Uri::from_parts(parts).map_err(|_| BAD_PATH)?;
        } else if request.body().size_hint().exact().is_none()
            && !request.headers().contains_key(CONTENT_LENGTH)
        {
            // Otherwise hyper sends a GET or HEAD without its body.
            request.headers_mut().insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if let Some(retry) = retry {
            return Box::pin(self.with_retries(request, retry)).await;
        }
        let is_idempotent = matches!(
            *request.method(),
            Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE | Method::PUT | Method::DELETE
        );
        let again =
            is_idempotent && request.body().is_end_stream() && !request.headers().contains_key(UPGRADE);
        self.attempt(request, if again { Repeat::Attempt } else { Repeat::Nobody }).await
    }

    async fn with_retries(
        &self,
        mut request: Request<Upload>,
        retry: &Retry,
    ) -> Result<EndpointResponse, ErrorResponse> {
        if request.body().size_hint().exact().is_some_and(|bytes| bytes <= RETRY_BYTES_MAX) {
            self.timeouts.upload(request.body_mut().load()).await?.map_err(|_| BAD_BODY)?;
        }
        for _ in 0..retry.attempts.min(RETRIES_MAX) {
            let Some(copy) = try_clone(&request) else { break };
            match self.attempt(copy, Repeat::Policy).await {
                Ok(answer) if !retry.codes.contains(&answer.0.status().as_u16()) => return Ok(answer),
                _ => {}
            }
            self.timeouts.pause(retry.backoff).await?;
        }
        // The Gateway API's conformance tests expect 503 when the last connection is reset too.
        self.attempt(request, Repeat::Nobody)
            .await
            .map_err(|error| if error == BAD_RESPONSE { UNREACHABLE } else { error })
    }

    fn next(&self, tried: &[SocketAddr]) -> Option<Arc<Server>> {
        match &self.pinned {
            Some(pinned) if !tried.contains(&pinned.server.address) => Some(pinned.server.clone()),
            Some(pinned) if !pinned.may_move => None,
            _ => self.balancer.next(tried),
        }
    }

    /// Tries endpoints until the request reaches one, or two if the attempt may repeat it.
    async fn attempt(
        &self,
        mut request: Request<Upload>,
        repeat: Repeat,
    ) -> Result<EndpointResponse, ErrorResponse> {
        let again = repeat == Repeat::Attempt;
        let (end, progress) = (self.timeouts.attempt_end(), request.body().progress());
        let mut spare = if again { try_clone(&request) } else { None };
        let mut tried: Vec<SocketAddr> = Vec::new();
        while let Some(server) = self.next(&tried) {
            let Some(link) =
                Timeouts::step(end, server.link(self.http2, again, self.timeouts.connect())).await?
            else {
                tried.push(server.address);
                continue;
            };
            let sent = tokio::select! {
                biased;
                sent = self.timeouts.response(end, server.send(link, request), progress.as_deref()) => sent?,
                () = server.silenced(), if spare.is_some() || repeat == Repeat::Policy => {
                    Err(Failure { request: None, is_kept: false })
                }
            };
            let Failure { request: unsent, is_kept } = match sent {
                Ok(response) => return Ok((response, server)),
                Err(failure) => failure,
            };
            match progress.as_ref().map(|progress| progress.state().0) {
                Some(Stage::Broken) => return Err(BAD_BODY),
                Some(Stage::TooLarge) => return Err(TOO_LARGE),
                _ => request = unsent.map(|unsent| *unsent).or_else(|| spare.take()).ok_or(BAD_RESPONSE)?,
            }
            // On a reused connection, a healthy backend may just have closed it as idle.
            if !is_kept {
                tried.push(server.address);
            }
        }
        Err(match (tried.is_empty(), again && spare.is_none()) {
            (true, _) => NO_SERVER,
            // At least one backend was reached.
            (false, true) => BAD_RESPONSE,
            (false, false) => UNREACHABLE,
        })
    }
}
