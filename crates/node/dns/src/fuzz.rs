//! Fuzz targets for DNS queries, their TCP framing, and the responses of upstream servers. See fuzz/README.md.
//!
//! Each accepts arbitrary bytes and panics only if an invariant is violated. They are compiled only for tests or with
//! the `fuzzing` feature. The resolver has no upstream server, so they open no sockets.

use crate::cache::Dnssec;
use crate::config::Config;
use crate::encode::encode;
use crate::forward::{self, Forwarder};
use crate::resolv_conf::ResolvConf;
use crate::resolve::fast::FastPath;
use crate::resolve::{Resolver, Step};
use crate::rules::{RuleSettings, Rules};
use crate::server;
use crate::zone::{Endpoint, Kind, Port, Service, Zone};
use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, MX, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use isopod_connections::handover::Stage;
use isopod_fuzzing::Target;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    ("dns-queries", queries, query_seeds),
    ("dns-stream", stream, stream_seeds),
    ("dns-upstream", upstream, upstream_seeds),
];

/// The name that upstream responses are for.
const FORWARDED: &str = "example.org.";

static ZONE: LazyLock<Arc<Zone>> = LazyLock::new(|| {
    let mut config = Config::new("node-1", Vec::new());
    config.service_ip = Some([10, 43, 0, 10].into());
    config.cluster_cidrs = vec!["10.42.0.0/15".parse().expect("a CIDR")];
    let zone = Zone::new(config.zone_settings());
    let ports = [Port { name: "http".into(), protocol: "tcp", port: 80 }];
    let endpoint = |n: u8| Endpoint {
        hostname: format!("pod-{n}"),
        ip: [10, 42, 0, n].into(),
        ports: Arc::from(&ports[..]),
    };
    zone.set_namespace("ns", true);
    for (name, kind) in [
        ("web", Kind::Cluster(vec![[10, 43, 0, 80].into()], ports.to_vec(), vec![endpoint(99)])),
        ("many", Kind::Headless((1..=40).map(endpoint).collect())),
        ("away", Kind::External(FORWARDED.into())),
        ("loop", Kind::External("loop.ns.svc.cluster.local".into())),
    ] {
        zone.set_service("ns", name, Some(Service { namespace: "ns".into(), name: name.into(), kind }));
    }
    Arc::new(zone)
});

static RESOLVER: LazyLock<Arc<Resolver>> = LazyLock::new(|| {
    let resolver = Resolver::new(ZONE.clone(), forwarder());
    let data = [("hosts", "192.0.2.7 git.test"), ("rewrites", "*.test *.ns.svc.cluster.local")];
    let data = data.map(|(key, text)| (key.to_owned(), text.to_owned()));
    let settings = RuleSettings { domain: ZONE.domain().clone(), own: Vec::new(), ttl: 5 };
    resolver.set_rules(Rules::parse(&data.into(), &settings).0);
    Arc::new(resolver)
});

fn forwarder() -> Forwarder {
    Forwarder::with(ResolvConf::fixed(&[]))
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(future)
}

fn name(text: &str) -> Name {
    Name::from_ascii(text).expect("a name")
}

fn query(text: &str, wanted: RecordType, edns: bool) -> Message {
    let mut query = forward::query(&name(text), wanted, Dnssec::default());
    query.metadata.id = 0x1234;
    query.edns = query.edns.filter(|_| edns);
    query
}

fn bytes(message: &Message) -> Vec<u8> {
    message.to_vec().expect("a valid message")
}

/// Whether a message has to be answered. Answering a response could start a loop between two servers.
fn is_query(message: &[u8]) -> bool {
    matches!(message, [_, _, 0..0x80, _, ..])
}

/// Decodes a response, and checks that a client would take it for the one to `request`.
fn check_response(request: &[u8], response: &[u8]) -> Message {
    assert_eq!(response[..2], request[..2], "the ID");
    let response = Message::from_vec(response).expect("a valid response");
    assert_eq!(response.metadata.message_type, MessageType::Response);
    match Message::from_vec(request) {
        Ok(request) if request.queries.len() == 1 => assert_eq!(response.queries, request.queries),
        _ => assert!(response.answers.is_empty() && response.metadata.response_code != ResponseCode::NoError),
    }
    response
}

/// Encodes an answer for UDP, and returns it as the client decodes it.
fn over_udp(request: &[u8], answer: Message, limit: usize) -> Message {
    let (code, records) = (answer.metadata.response_code, answer.answers.len());
    let encoded = encode(&answer, limit).expect("the answer can be encoded");
    let response = check_response(request, &encoded);
    assert!(encoded.len() <= if response.edns.is_some() { 1232 } else { 512 }, "{} bytes", encoded.len());
    assert!(response.answers.len() == records || response.metadata.truncation, "records are missing");
    assert_eq!(u16::from(response.metadata.response_code), u16::from(code));
    response
}

fn queries(request: &[u8]) {
    let mut response = Vec::new();
    if FastPath::new(RESOLVER.clone()).answer(request, &mut response).is_some() {
        assert!(is_query(request));
        check_response(request, &response);
    }
    let (step, limit) = RESOLVER.begin(request);
    let answer = match step {
        Step::Ignore => None,
        Step::Done(answer) => Some(answer),
        Step::Forward(pending) => Some(block_on(RESOLVER.finish(pending, Ipv4Addr::LOCALHOST.into(), false))),
    };
    assert_eq!(answer.is_some(), is_query(request));
    if let Some(answer) = answer {
        over_udp(request, answer, limit);
    }
}

fn query_seeds() -> Vec<Vec<u8>> {
    let nibbles = format!("{}ip6.arpa.", "f.".repeat(32));
    let questions = [
        ("Web.ns.svc.cluster.local.", RecordType::A),
        ("many.ns.svc.cluster.local.", RecordType::A),
        ("many.ns.svc.cluster.local.", RecordType::ANY),
        ("_http._tcp.many.ns.svc.cluster.local.", RecordType::SRV),
        ("pod-99.web.test.", RecordType::SRV),
        ("away.ns.svc.cluster.local.", RecordType::AAAA),
        ("loop.ns.svc.cluster.local.", RecordType::A),
        ("10-42-0-1.ns.pod.cluster.local.", RecordType::A),
        ("cluster.local.", RecordType::NS),
        ("dns-version.cluster.local.", RecordType::TXT),
        ("80.0.43.10.in-addr.arpa.", RecordType::PTR),
        (nibbles.as_str(), RecordType::PTR),
        ("git.test.", RecordType::A),
        (FORWARDED, RecordType::AXFR),
    ];
    questions
        .into_iter()
        .flat_map(|(name, wanted)| [true, false].map(|edns| bytes(&query(name, wanted, edns))))
        .collect()
}

/// The complete messages of a TCP stream.
fn frames(mut stream: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = stream.split_first_chunk::<2>()?;
        let (frame, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        stream = rest;
        Some(frame)
    })
}

/// The first byte is the size of the pieces in which the rest arrives.
fn stream(data: &[u8]) {
    let [piece_bytes, input @ ..] = data else { return };
    let mut output = Vec::new();
    block_on(async {
        let (mut requests, from_client) = tokio::io::duplex(usize::from(*piece_bytes) + 1);
        let (to_client, mut responses) = tokio::io::duplex(4096);
        let send = async move { requests.write_all(input).await };
        let (connection, client) =
            (tokio::io::join(from_client, to_client), SocketAddr::from(([192, 0, 2, 7], 53)));
        let serve = server::serve_connection(connection, client, &RESOLVER, Stage::Dns.begin());
        // The server may close the connection at any point.
        let _ = tokio::join!(send, serve, responses.read_to_end(&mut output));
    });
    let requests: Vec<_> = frames(input).take_while(|request| is_query(request)).collect();
    let responses: Vec<_> = frames(&output).collect();
    assert_eq!(responses.len(), requests.len());
    assert_eq!(responses.iter().map(|response| 2 + response.len()).sum::<usize>(), output.len());
    for (request, response) in requests.into_iter().zip(responses) {
        assert!(!check_response(request, response).metadata.truncation);
    }
}

fn stream_seeds() -> Vec<Vec<u8>> {
    let framed =
        |query: &Vec<u8>| [&query.len().to_be_bytes()[size_of::<usize>() - 2..], &query[..]].concat();
    let queries = query_seeds();
    let streams = queries.chunks(3).zip([0, 6, 255].into_iter().cycle());
    streams
        .map(|(queries, piece_bytes)| {
            [piece_bytes].into_iter().chain(queries.iter().flat_map(framed)).collect()
        })
        .collect()
}

/// Passes the response to a query for [`FORWARDED`] on to clients, directly and from the cache.
fn upstream(data: &[u8]) {
    let Some(response) = forward::response_to(&query(FORWARDED, RecordType::A, true), data) else { return };
    let forwarder = forwarder();
    let plain = Dnssec::default();
    let response = forwarder.remember(&name(FORWARDED), RecordType::A, plain, response);
    for (other, wanted, dnssec) in [
        (FORWARDED, RecordType::AAAA, plain),
        (FORWARDED, RecordType::A, Dnssec { wants_records: true, ..plain }),
        (FORWARDED, RecordType::A, Dnssec { checking_disabled: true, ..plain }),
        ("www.example.org.", RecordType::A, plain),
    ] {
        assert!(forwarder.cached(&name(other), wanted, dnssec).is_none(), "{other} {wanted} {dnssec:?}");
    }
    let resolver = Resolver::new(ZONE.clone(), forwarder);
    for (query_name, edns) in [("EXAMPLE.org.", false), ("away.ns.svc.cluster.local.", true)] {
        let request = bytes(&query(query_name, RecordType::A, edns));
        let (step, limit) = resolver.begin(&request);
        let answer = match step {
            Step::Done(cached) => {
                let is_final =
                    matches!(cached.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
                let is_failure = response.metadata.response_code == ResponseCode::ServFail;
                assert!((is_final || is_failure) && !cached.metadata.truncation, "a refusal is cached");
                cached
            }
            Step::Forward(pending) => pending.complete(response.clone()),
            Step::Ignore => panic!("a query is ignored"),
        };
        let received = over_udp(&request, answer, limit);
        let mut records = received.answers.iter().chain(&received.authorities).chain(&received.additionals);
        assert!(records.all(|record| record.ttl <= 30), "{received:?}");
    }
}

fn upstream_response(code: ResponseCode, answers: Vec<RData>) -> Message {
    let mut response = query(FORWARDED, RecordType::A, true);
    (response.metadata.message_type, response.metadata.response_code) = (MessageType::Response, code);
    response.add_answers(answers.into_iter().map(|data| Record::from_rdata(name(FORWARDED), 300, data)));
    response
}

fn upstream_seeds() -> Vec<Vec<u8>> {
    let (address, other) = (|n: u8| RData::A(Ipv4Addr::new(192, 0, 2, n).into()), name("www.example.org."));
    let mut negative = upstream_response(ResponseCode::NXDomain, Vec::new());
    negative.add_authority(ZONE.soa());
    let mut alias = upstream_response(ResponseCode::NoError, vec![RData::CNAME(CNAME(other.clone()))]);
    alias.add_additional(Record::from_rdata(other.clone(), 60, address(2)));
    let mut update = upstream_response(ResponseCode::NoError, vec![address(1)]);
    update.metadata.op_code = OpCode::Update;
    let various = vec![
        RData::AAAA(Ipv6Addr::LOCALHOST.into()),
        RData::MX(MX::new(1, other.clone())),
        RData::SRV(SRV::new(0, 1, 80, other)),
        RData::TXT(TXT::new(vec!["a".into(), "bc".into()])),
    ];
    let responses = [
        negative,
        alias,
        update,
        upstream_response(ResponseCode::NoError, various),
        upstream_response(ResponseCode::NoError, (1..=40).map(address).collect()),
        upstream_response(ResponseCode::Refused, Vec::new()),
    ];
    responses.iter().map(bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::Query;

    #[test]
    fn every_fuzz_target_survives_mutations_of_its_seeds() {
        for (name, ..) in TARGETS {
            isopod_fuzzing::run_mutations(TARGETS, name, 2000);
        }
    }

    #[test]
    fn a_query_with_many_questions_gets_a_short_error() {
        let mut request = query(FORWARDED, RecordType::A, false);
        request
            .add_queries((0..100).map(|n| Query::query(name(&format!("{n}.example.org.")), RecordType::A)));
        let (Step::Done(answer), limit) = RESOLVER.begin(&bytes(&request)) else { panic!("no answer") };
        assert_eq!(answer.metadata.response_code, ResponseCode::FormErr);
        assert_eq!(encode(&answer, limit).unwrap().len(), 12);
    }

    #[test]
    fn an_extended_upstream_error_is_not_taken_for_success() {
        let request = bytes(&query(FORWARDED, RecordType::A, false));
        let (Step::Forward(pending), limit) = RESOLVER.begin(&request) else { panic!("not forwarded") };
        let answer = pending.complete(upstream_response(ResponseCode::BADVERS, Vec::new()));
        assert_eq!(over_udp(&request, answer, limit).metadata.response_code, ResponseCode::ServFail);
    }

    #[test]
    fn an_upstream_response_with_another_opcode_is_ignored() {
        let request = query(FORWARDED, RecordType::A, true);
        let mut response = upstream_response(ResponseCode::NoError, Vec::new());
        assert!(forward::response_to(&request, &bytes(&response)).is_some());
        response.metadata.op_code = OpCode::Update;
        assert!(forward::response_to(&request, &bytes(&response)).is_none());
    }
}
