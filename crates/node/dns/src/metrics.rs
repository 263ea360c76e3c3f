//! Metrics with the names, labels and buckets of CoreDNS, and the HTTP endpoint that serves them.
//!
//! `server` and `zone` have the values of kubeadm's Corefile. The labels `view` and `plugin` have no meaning here.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use isopod_component_server::plain::{self, PlainResponse, answer};
use isopod_metrics::{CONTENT_TYPE, Histogram, IntCounter, IntCounterVec, Target, exponential};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, OnceLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const SERVER: &str = "dns://:53";
const ZONE: &str = ".";
const SIZES: [f64; 14] =
    [0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3];

isopod_metrics::metrics! {
    target = Dns;
    REQUESTS: IntCounterVec =
        Unrated("coredns_dns_requests_total", "Queries.", ["family", "proto", "server", "type", "zone"]);
    RESPONSES: IntCounterVec = Unrated("coredns_dns_responses_total", "Responses.", ["rcode", "server", "zone"]);
    DURATION: HistogramVec = Unrated(
        "coredns_dns_request_duration_seconds", "Time to answer a query.", ["server", "zone"],
        exponential(0.00025, 2.0, 16),
    );
    REQUEST_SIZE: HistogramVec =
        Unrated("coredns_dns_request_size_bytes", "Size of queries.", ["proto", "server", "zone"], SIZES);
    RESPONSE_SIZE: HistogramVec =
        Unrated("coredns_dns_response_size_bytes", "Size of responses.", ["proto", "server", "zone"], SIZES);
    CACHE_REQUESTS: IntCounterVec =
        Unrated("coredns_cache_requests_total", "Lookups in the cache of forwarded queries.", ["server", "zones"]);
    CACHE_HITS: IntCounterVec =
        Unrated("coredns_cache_hits_total", "Queries answered from the cache.", ["server", "type", "zones"]);
    CACHE_MISSES: IntCounterVec =
        Unrated("coredns_cache_misses_total", "Queries that the cache could not answer.", ["server", "zones"]);
    FORWARDED: IntCounter = Unrated("coredns_forward_requests_total", "Queries sent to upstream servers.");
    FORWARD_FAILURES: IntCounter =
        Unrated("coredns_forward_failures_total", "Queries that no upstream server answered.");
}

/// A series that most queries count in, and that is therefore looked up only once: at its first use.
type Series = OnceLock<IntCounter>;

fn count(series: Option<&Series>, metric: &IntCounterVec, labels: &[&str]) {
    match series {
        Some(series) => series.get_or_init(|| metric.with_label_values(labels)).inc(),
        None => metric.with_label_values(labels).inc(),
    }
}

/// The series of one transport protocol.
pub(crate) struct Transport {
    name: &'static str,
    duration: Histogram,
    request_size: Histogram,
    response_size: Histogram,
    /// Queries for A and AAAA records, each over IPv4 and IPv6.
    requests: [[Series; 2]; 2],
    /// NOERROR and NXDOMAIN.
    responses: [Series; 2],
}

pub(crate) static UDP: LazyLock<Transport> = LazyLock::new(|| Transport::new("udp"));
pub(crate) static TCP: LazyLock<Transport> = LazyLock::new(|| Transport::new("tcp"));

impl Transport {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            duration: DURATION.with_label_values(&[SERVER, ZONE]),
            request_size: REQUEST_SIZE.with_label_values(&[name, SERVER, ZONE]),
            response_size: RESPONSE_SIZE.with_label_values(&[name, SERVER, ZONE]),
            requests: Default::default(),
            responses: Default::default(),
        }
    }

    /// Starts to measure a query.
    pub(crate) fn received(&'static self, client: SocketAddr, bytes: usize) -> Exchange {
        let is_ipv6 = client.ip().to_canonical().is_ipv6();
        Exchange { transport: self, is_ipv6, bytes, started: Instant::now() }
    }
}

/// A query that is being answered.
pub(crate) struct Exchange {
    transport: &'static Transport,
    is_ipv6: bool,
    bytes: usize,
    started: Instant,
}

impl Exchange {
    /// Encodes the response, and records it with its query.
    pub(crate) fn finish(
        self,
        response: Message,
        encode: impl FnOnce(Message) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let kind = response.queries.first().map_or(RecordType::ZERO, |query| query.query_type);
        let code = response.metadata.response_code;
        let encoded = encode(response);
        self.record(kind, code, encoded.as_deref());
        encoded
    }

    /// Records the query, and its response if that could be encoded.
    pub(crate) fn record(self, kind: RecordType, code: ResponseCode, response: Option<&[u8]>) {
        let Self { transport, is_ipv6, bytes, started } = self;
        // IANA's address family numbers.
        let family = if is_ipv6 { "2" } else { "1" };
        let usual = [RecordType::A, RecordType::AAAA].iter().position(|usual| *usual == kind);
        let series = usual.map(|index| &transport.requests[index][usize::from(is_ipv6)]);
        count(series, &REQUESTS, &[family, transport.name, SERVER, type_label(kind), ZONE]);
        let usual = [ResponseCode::NoError, ResponseCode::NXDomain].iter().position(|usual| *usual == code);
        count(usual.map(|index| &transport.responses[index]), &RESPONSES, &[code_label(code), SERVER, ZONE]);
        let Some(response) = response else { return };
        transport.request_size.observe(bytes as f64);
        transport.response_size.observe(response.len() as f64);
        transport.duration.observe(started.elapsed().as_secs_f64());
    }
}

/// Records a lookup in the cache that found a response.
pub(crate) fn cache_hit(has_answers: bool) {
    static LOOKUPS: Series = Series::new();
    static HITS: [Series; 2] = [const { Series::new() }; 2];
    count(Some(&LOOKUPS), &CACHE_REQUESTS, &[SERVER, ZONE]);
    let kind = if has_answers { "success" } else { "denial" };
    count(Some(&HITS[usize::from(has_answers)]), &CACHE_HITS, &[SERVER, kind, ZONE]);
}

/// Records one that found none.
pub(crate) fn cache_miss() {
    CACHE_REQUESTS.with_label_values(&[SERVER, ZONE]).inc();
    CACHE_MISSES.with_label_values(&[SERVER, ZONE]).inc();
}

/// Only common types have series of their own, since the client chooses the type.
fn type_label(kind: RecordType) -> &'static str {
    use RecordType::{A, AAAA, ANY, AXFR, CNAME, DNSKEY, DS, HTTPS, IXFR, MX, NS, PTR, RRSIG, SOA, SRV, TXT};
    match kind {
        A | AAAA | ANY | AXFR | CNAME | DNSKEY | DS | HTTPS | IXFR | MX | NS | PTR | RRSIG | SOA | SRV
        | TXT => kind.into(),
        _ => "other",
    }
}

fn code_label(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        _ => "other",
    }
}

/// Serves `/metrics` until `shutdown`.
pub(crate) async fn serve(at: Option<SocketAddr>, shutdown: &CancellationToken) {
    register();
    let Some(at) = at else { return };
    plain::serve(at, Arc::new(|uri| respond(uri.path())), Box::new(drop), shutdown.clone()).await;
}

fn respond(path: &str) -> PlainResponse {
    match path {
        "/metrics" => answer(200, CONTENT_TYPE, Target::Dns.render()),
        _ => answer(404, "text/plain; charset=utf-8", "404 page not found"),
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{OpCode, Query};
    use hickory_proto::rr::Name;

    use super::*;

    #[test]
    fn unknown_query_types_share_one_metric_series() {
        let client = "[2001:db8::1]:1".parse().expect("an address");
        let usual = [RecordType::A, RecordType::AAAA, RecordType::A];
        for kind in
            usual.into_iter().chain([RecordType::SRV, RecordType::Unknown(1000), RecordType::Unknown(1001)])
        {
            let mut response = Message::error_msg(1, OpCode::Query, ResponseCode::NXDomain);
            response.add_query(Query::query(Name::root(), kind));
            TCP.received(client, 17).finish(response, |_| Some(Vec::new()));
        }
        let text = Target::Dns.render();
        let series = r#"coredns_dns_requests_total{family="2",proto="tcp",server="dns://:53",type="#;
        let found: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(series)).collect();
        assert_eq!(
            found,
            [r#""A",zone="."} 2"#, r#""AAAA",zone="."} 1"#, r#""SRV",zone="."} 1"#, r#""other",zone="."} 2"#]
        );
    }
}
