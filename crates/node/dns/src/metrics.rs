//! Metrics with CoreDNS's names in the process's default registry, and the HTTP endpoint that serves them.

use isopod_component_server::plain::{self, PlainResponse, answer};
use prometheus::{IntCounter, register_int_counter};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use tokio_util::sync::CancellationToken;

/// The prefix of all metric names.
const PREFIX: &str = "coredns_";

/// All metrics of the server.
pub(crate) struct Metrics {
    pub(crate) requests: IntCounter,
    pub(crate) forwarded: IntCounter,
    pub(crate) forward_failures: IntCounter,
    pub(crate) cache_hits: IntCounter,
}

/// The process's metrics of the DNS server.
pub(crate) static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    let counter =
        |name: &str, help: &str| register_int_counter!(name, help).expect("a metric registered once");
    Metrics {
        requests: counter("coredns_dns_requests_total", "Requests"),
        forwarded: counter("coredns_forward_requests_total", "Queries sent to upstream servers"),
        forward_failures: counter(
            "coredns_forward_failures_total",
            "Queries that no upstream server answered",
        ),
        cache_hits: counter("coredns_cache_hits_total", "Queries answered from the cache"),
    }
});

/// Serves `/metrics` until `shutdown`.
pub(crate) async fn serve(at: Option<SocketAddr>, shutdown: &CancellationToken) {
    let Some(at) = at else { return };
    plain::serve(at, Arc::new(respond), Box::new(drop), shutdown.clone()).await;
}

/// Only the DNS metrics. In `isopod server` the registry has those of the whole process, which must not be exposed
/// without authentication.
fn own() -> Result<String, prometheus::Error> {
    let mut families = prometheus::gather();
    families.retain(|family| family.name().starts_with(PREFIX));
    prometheus::TextEncoder::new().encode_to_string(&families)
}

fn respond(path: &str) -> PlainResponse {
    match (path, own()) {
        ("/metrics", Ok(text)) => answer(200, prometheus::TEXT_FORMAT, text),
        ("/metrics", Err(_)) => answer(500, "text/plain; charset=utf-8", "failed to encode metrics"),
        _ => answer(404, "text/plain; charset=utf-8", "404 page not found"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_whole_process_only_its_own() {
        METRICS.requests.inc();
        let other = register_int_counter!("apiserver_something_total", "Another part's").expect("registered");
        other.inc();
        let text = own().expect("metrics");
        assert!(text.contains("coredns_dns_requests_total") && !text.contains("apiserver"), "{text}");
    }
}
