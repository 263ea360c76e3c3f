//! Proxies a request to an extension API server as the authenticated user.
//!
//! The server trusts `X-Remote-*` headers because of the proxy client certificate, so the client's own identity headers
//! and credentials are never forwarded. As in upstream, redirects are not passed back. A path that the server could
//! interpret differently from the authorizer is rejected.
//!
//! Servers are always called at their endpoints, as with upstream's `--enable-aggregator-routing`, so that the API
//! server needs no kube-proxy.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use http::{HeaderValue, Request, header};
use hyper::upgrade::OnUpgrade;
use isopod_api::status::Status;
use isopod_apiserver_core::apiservices::is_available;
use isopod_component_server::query::percent_decode;
use isopod_component_server::traces::Span;
use rand::seq::IndexedRandom as _;

use super::error::RemoteError;
use super::identity::identify;
use super::remote::Remote;
use super::{Aggregator, GROUP, PLURAL};
use crate::audit::PeerAddress;
use crate::body::{Body, RequestBody};
use crate::context::Ctx;
use crate::respond::{self, HandlerResult};
use crate::server::ApiServer;
use crate::tunnel::{self, proxy::add_client};

/// The timeout of discovery requests, which clients send for every group version.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A plain-text error response, as upstream sends it.
fn failed(code: u16, message: impl std::fmt::Display) -> HandlerResult {
    Ok(respond::text(code, format!("{message}\n")))
}

impl Aggregator {
    /// Whether the server's APIService is currently Available.
    fn is_available(&self, remote: &Remote) -> bool {
        let stored = self.registry.stored(GROUP, PLURAL).ok();
        let entry = stored.and_then(|stored| stored.cache.get(&remote.name));
        entry.is_some_and(|entry| is_available(entry.object().view()))
    }
}

/// Proxies an authorized request.
pub(crate) async fn serve(
    server: &Arc<ApiServer>,
    ctx: &Arc<Ctx>,
    remote: &Remote,
    body: RequestBody,
) -> HandlerResult {
    if !is_unambiguous(ctx.parts.uri.path()) {
        return Err(Status::bad_request("the path has an encoded slash, or an empty or relative segment"));
    }
    if !server.aggregator.is_available(remote) {
        return failed(503, "service unavailable");
    }
    let addresses = match server.aggregator.service_endpoints(&remote.to).await {
        Ok(place) => server.aggregator.addresses(remote, &place).await,
        Err(error) => Err(error),
    };
    let address = match addresses.as_deref().map(|all| all.choose(&mut rand::rng()).copied()) {
        Ok(Some(address)) => address,
        unknown => {
            tracing::debug!(name = remote.name, ?unknown, "failed to reach extension API server");
            return failed(503, "service unavailable");
        }
    };
    let upgrades = tunnel::wants_upgrade(&ctx.parts.headers);
    let path = ctx.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut request = Request::new(body);
    *request.method_mut() = ctx.parts.method.clone();
    *request.uri_mut() = path.parse().map_err(|_| Status::bad_request("invalid path"))?;
    *request.headers_mut() = tunnel::forwarded_headers(&ctx.parts.headers, &remote.identity, upgrades);
    let headers = request.headers_mut();
    headers.remove(header::HOST);
    identify(headers, &ctx.user, &remote.identity)?;
    if let Some(PeerAddress(client)) = ctx.parts.extensions.get() {
        add_client(headers, client.ip().to_canonical());
    }
    if upgrades {
        let client = ctx.parts.extensions.get::<OnUpgrade>().cloned();
        let client = client.ok_or_else(|| Status::bad_request("this connection cannot be upgraded"))?;
        let backend = match remote.backend(address) {
            Ok(backend) => backend,
            Err(error) => return failed(500, error),
        };
        headers.insert(header::HOST, address.to_string().parse().map_err(Status::internal)?);
        return tunnel::upgrade(&backend, request, client, server.shutdown().clone(), ctx.stream_guard())
            .await;
    }
    let mut span = Span::request(&ctx.parts.method, address, ctx.parts.uri.path());
    span.inject(request.headers_mut());
    let sent = remote.send(address, request);
    let answer = if ctx.info.is_resource {
        sent.await
    } else {
        let late = |_| Err(RemoteError::ProxyTimeout);
        tokio::time::timeout(DISCOVERY_TIMEOUT, sent).await.unwrap_or_else(late)
    };
    let answer = match answer.inspect_err(|error| span.fail(error)) {
        Ok(answer) => answer,
        Err(error) => return failed(503, error),
    };
    span.received(answer.status());
    if answer.status().is_redirection() && answer.headers().contains_key(header::LOCATION) {
        return failed(502, "the backend attempted to redirect this request, which is not permitted");
    }
    let mut response = tunnel::relay(answer);
    // Only a `proxy` subresource serves web apps. Any other page gets an origin of its own, and runs no script.
    if ctx.info.subresource != "proxy" {
        response
            .headers_mut()
            .append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox allow-downloads"));
    }
    if ctx.watch.is_none() {
        return Ok(response);
    }
    // Hold the client's watch permit until the stream ends.
    let held = Arc::clone(ctx);
    Ok(response.map(|body| match body {
        Body::Stream(stream) => Body::stream(stream.inspect(move |_| {
            let _held = &held;
        })),
        other => other,
    }))
}

/// Whether a path names the same subresource whether it is split or decoded first. What follows that is the extension's
/// own, such as the URL of a proxy, and only must not lead out of it.
fn is_unambiguous(path: &str) -> bool {
    let segments: Vec<_> = path.trim_matches('/').split('/').map(percent_decode).collect();
    let authorized = if segments.get(3).is_some_and(|segment| segment == "namespaces") { 8 } else { 6 };
    segments.iter().take(authorized).all(|segment| !segment.is_empty() && !segment.contains('/'))
        && !segments.iter().flat_map(|segment| segment.split('/')).any(|part| matches!(part, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_proxy_paths_are_refused() {
        for (path, fits) in [
            ("/apis/a.b/v1/namespaces/x/parcels/y%20z/", true),
            ("/apis/a.b/v1/parcels/x%2Fapprove", false),
            ("/apis/a.b/v1/clusters/x/proxy/http://a/b%2Fc", true),
            ("/apis/a.b/v1/clusters/x/proxy/..%2Fapprove", false),
            ("/apis/a.b/v1/parcels/x%2fapprove", false),
            ("/apis/a.b/v1/parcels/../secrets", false),
            ("/apis/a.b/v1/parcels/%2e%2E/secrets", false),
            ("/apis/a.b/v1/parcels/./x", false),
            ("/apis/a.b/v1/namespaces//parcels/x", false),
            ("/apis/a.b/v1/parcels/...", true),
        ] {
            assert_eq!(is_unambiguous(path), fits, "{path}");
        }
    }
}
