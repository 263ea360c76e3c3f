//! OpenTelemetry spans of requests, with upstream's names and attributes.
//!
//! As in upstream, a request's span is created after authentication, because only `system:masters` and
//! `system:monitoring` may decide by `traceparent` that it is sampled.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use http::Response;
use http::request::Parts;
use isopod_api::identity::{GROUP_MASTERS, UserInfo};
use isopod_apiserver_core::verb::Verb;
use isopod_client::Clock;
use isopod_component_server::traces::{Span, Tracer, Trust};

use crate::audit::PeerAddress;
use crate::body::Body;
use crate::bootstrap::identity_lease::lease_name;
use crate::config::Config;
use crate::request_info::RequestInfo;

const GROUP_MONITORING: &str = "system:monitoring";

/// Starts the server's tracer. The instance is named as its identity Lease is.
pub(crate) fn tracer(config: &Config, clock: &Arc<dyn Clock>) -> Tracer {
    let instance = config.hostname.as_deref().map_or_else(|| config.external_address(), lease_name);
    let resource = [("service.name", "apiserver"), ("service.instance.id", &instance)];
    Tracer::start(config.tracing.as_ref(), &resource, clock)
}

/// A request that has just been authenticated.
pub(crate) struct Arrival<'a> {
    pub(crate) parts: &'a Parts,
    pub(crate) info: &'a RequestInfo,
    pub(crate) user: &'a UserInfo,
    pub(crate) audit_id: &'a str,
    pub(crate) started: Instant,
}

impl Arrival<'_> {
    /// Starts the request's span, and records the authentication that preceded it.
    pub(crate) fn span(self, tracer: &Tracer) -> Span {
        if !tracer.is_on() {
            return Span::default();
        }
        let is_trusted = self.user.in_group(GROUP_MASTERS) || self.user.in_group(GROUP_MONITORING);
        let trust = if is_trusted { Trust::Parent } else { Trust::Link };
        let peer = self.parts.extensions.get::<PeerAddress>().map(|peer| peer.0);
        let mut span = tracer.serve(&Route(&self.parts.method, self.info), self.parts, peer, trust);
        let target = self.parts.uri.path_and_query().map_or("", |target| target.as_str());
        span.text("http.target", target).text("audit-id", self.audit_id);
        let elapsed = self.started.elapsed();
        span.backdate(elapsed);
        span.child("authentication").backdate(elapsed);
        span
    }
}

/// The name of a request's span: its method and its path, without the names of objects.
struct Route<'a>(&'a http::Method, &'a RequestInfo);

impl fmt::Display for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Route(method, info) = self;
        write!(f, "{method}")?;
        if !info.is_resource {
            return Ok(());
        }
        f.write_str(if info.group.is_empty() { " /api" } else { " /apis" })?;
        let namespace = if info.namespace.is_empty() { "" } else { "namespaces/{:namespace}" };
        let name = if info.name.is_empty() { "" } else { "{:name}" };
        let segments: [&str; 6] =
            [&info.group, &info.version, namespace, &info.resource, name, &info.subresource];
        segments.iter().filter(|segment| !segment.is_empty()).try_for_each(|segment| write!(f, "/{segment}"))
    }
}

/// Starts the span of a request's handler.
pub(crate) fn handler(request: &Span, info: &RequestInfo) -> Span {
    let mut span = request.child(match info.verb {
        _ if !info.is_resource => "Serve",
        Verb::List => "List",
        Verb::Watch => "Watch",
        Verb::Create => "Create",
        Verb::Update => "Update",
        Verb::Patch => "Patch",
        Verb::Delete | Verb::DeleteCollection => "Delete",
        _ => "Get",
    });
    if span.is_recorded() {
        span.text("api-group", &info.group)
            .text("api-version", &info.version)
            .text("resource", &info.resource)
            .text("subresource", &info.subresource)
            .text("namespace", &info.namespace)
            .text("name", &info.name)
            .text("url", &info.path);
    }
    span
}

/// Ends a request's span: at once, or with the stream of a streaming response.
pub(crate) fn finish(mut span: Span, response: Response<Body>) -> Response<Body> {
    if !span.is_recorded() {
        return response;
    }
    span.responded(response.status());
    response.map(|body| match body {
        Body::Stream(stream) => Body::stream(stream.inspect(move |_| {
            let _held = &span;
        })),
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_names_have_no_object_names() {
        for (path, name) in [
            ("/api/v1/nodes", "GET /api/v1/nodes"),
            ("/api/v1/namespaces/a/pods/b/log", "GET /api/v1/namespaces/{:namespace}/pods/{:name}/log"),
            (
                "/apis/apps/v1/namespaces/a/deployments",
                "GET /apis/apps/v1/namespaces/{:namespace}/deployments",
            ),
            ("/readyz/etcd", "GET"),
        ] {
            let info = RequestInfo::parse(&http::Method::GET, path, None);
            assert_eq!(Route(&http::Method::GET, &info).to_string(), name);
        }
    }
}
