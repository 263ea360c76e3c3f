//! Spans of HTTP requests and gRPC calls, with the attributes of OpenTelemetry's semantic conventions.

use std::fmt::Display;
use std::net::SocketAddr;

use http::request::Parts;
use http::{Method, StatusCode, Version, header};

use crate::traces::context::SpanContext;
use crate::traces::otlp::Kind;
use crate::traces::span::{Span, Tracer};

/// What a client's `traceparent` header may decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The request joins the client's trace, and is sampled if that is.
    Parent,
    /// The request starts a trace with a link to the client's, so a client cannot force sampling.
    Link,
}

impl Tracer {
    /// Starts the span of a request that was received over TLS.
    pub fn serve(&self, name: &dyn Display, request: &Parts, peer: Option<SocketAddr>, trust: Trust) -> Span {
        let mut span = match (SpanContext::extract(&request.headers), trust) {
            (Some(caller), Trust::Parent) => self.below(caller, Kind::Server, name),
            (caller, _) => {
                let mut span = self.root(Kind::Server, name);
                caller.iter().for_each(|caller| span.link(caller));
                span
            }
        };
        let version = match request.version {
            Version::HTTP_2 => "2",
            Version::HTTP_10 => "1.0",
            _ => "1.1",
        };
        span.text("http.request.method", &request.method)
            .text("url.scheme", "https")
            .text("url.path", request.uri.path())
            .text("network.protocol.version", version);
        let text = |name| request.headers.get::<header::HeaderName>(name).and_then(|v| v.to_str().ok());
        if let Some(agent) = text(header::USER_AGENT) {
            span.text("user_agent.original", agent);
        }
        if let Some(peer) = peer {
            let ip = peer.ip().to_canonical();
            span.text("client.address", ip).text("network.peer.address", ip);
            span.integer("network.peer.port", peer.port().into());
        }
        span
    }
}

impl Span {
    /// Starts the span of an HTTPS request below the current span.
    pub fn request(method: &Method, authority: impl Display, path: &str) -> Span {
        let mut span = Span::nested(Kind::Client, format_args!("HTTP {method}"));
        span.text("http.request.method", method).text("url.full", format_args!("https://{authority}{path}"));
        span
    }

    /// Starts the span of a gRPC call below the current span, also if the service is in this process.
    pub fn call(service: &str, method: &str) -> Span {
        let mut span = Span::nested(Kind::Client, format_args!("{service}/{method}"));
        span.text("rpc.system", "grpc").text("rpc.service", service).text("rpc.method", method);
        span
    }

    /// Records the response that this server gave. A 4xx is the client's failure, not the server's.
    pub fn responded(&mut self, status: StatusCode) {
        self.integer("http.response.status_code", status.as_u16().into());
        if status.is_server_error() {
            self.fail("");
        }
    }

    /// Records the response to a request.
    pub fn received(&mut self, status: StatusCode) {
        self.responded(status);
        if status.is_client_error() {
            self.fail("");
        }
    }

    /// Ends the span with the outcome of its operation.
    pub fn end<T, E: Display>(mut self, result: Result<T, E>) -> Result<T, E> {
        result.inspect_err(|error| self.fail(error))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use isopod_client::SystemClock;

    use super::*;
    use crate::traces::config::MILLION;

    #[test]
    fn only_a_trusted_client_decides_about_sampling() {
        // The result is whether the recorded span has a parent, and its number of links.
        for (rate, flags, trust, expected) in [
            (0, "01", Trust::Parent, Some((true, 0))),
            (0, "01", Trust::Link, None),
            (MILLION, "00", Trust::Parent, None),
            (MILLION, "00", Trust::Link, Some((false, 1))),
            (MILLION, "invalid", Trust::Parent, Some((false, 0))),
        ] {
            let (sender, mut finished) = tokio::sync::mpsc::channel(1);
            let parent = format!("00-{:032}-{:016}-{flags}", 1, 2);
            let request = http::Request::get("/").header("traceparent", parent).body(()).unwrap();
            let tracer = Tracer::new(rate, Arc::new(SystemClock), sender);
            drop(tracer.serve(&"GET", &request.into_parts().0, None, trust));
            let span = finished.try_recv().ok();
            let seen = span.map(|span| (!span.parent_span_id.is_empty(), span.links.len()));
            assert_eq!(seen, expected, "{rate} {flags} {trust:?}");
        }
    }
}
