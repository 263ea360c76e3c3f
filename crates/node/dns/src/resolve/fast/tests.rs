//! Compares the fast path with the general one, byte by byte, on generated queries and on mutations of them.

use super::*;
use crate::config::Config;
use crate::encode::encode;
use crate::forward::Forwarder;
use crate::resolv_conf::ResolvConf;
use crate::resolve::Step;
use crate::rules::{RuleSettings, Rules};
use crate::zone::{Endpoint, Kind, Port, Service, Zone};
use hickory_proto::op::{Message, OpCode};
use hickory_proto::rr::rdata::{CNAME, NS};
use hickory_proto::rr::{Name, RData, Record};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;

/// Names relative to the cluster's domain that the fast path must answer.
const USUAL: &str = "web.ns.svc dual.ns.svc few.ns.svc empty.ns.svc pod-1.few.ns.svc pod-9.few.ns.svc ns.svc \
    none.svc web.ns.ns.svc example.org.ns.svc example.org.svc example.org";
const UNUSUAL: &str =
    "many.ns.svc away.ns.svc _http._tcp.web.ns.svc _tcp.web.ns.svc 10-42-0-1.ns.pod ns.dns dns-version";
const LABELS: &str = "web dual few many empty away pod-1 pod-2 ns none svc pod dns dns-version hostmaster _tcp _http \
    http tcp 10-42-0-1 cluster local example org in-addr arpa -a * Web";
const CACHED: [&str; 5] =
    ["example.org", "alias.example.org", "none.example.org", "failed.org", "long.example.org"];

fn name(text: &str) -> Name {
    Name::from_ascii(format!("{text}.")).unwrap()
}

fn ips(count: u8) -> impl Iterator<Item = (u8, IpAddr)> {
    let both = |n: u8| {
        [[10, 42, 0, n].into(), Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, n.into()).into()].map(|ip| (n, ip))
    };
    (1..=count).rev().flat_map(both)
}

fn zone(domain: &str) -> Arc<Zone> {
    let config = Config { domain: domain.into(), ..Config::new("node-1", Vec::new()) };
    let zone = Zone::new(Config { service_ip: Some([10, 43, 0, 10].into()), ..config }.zone_settings());
    let ports = [Port { name: "http".into(), protocol: "tcp", port: 80 }];
    let endpoints = |count| {
        let endpoint = |(n, ip)| Endpoint { hostname: format!("pod-{n}"), ip, ports: Arc::from(&ports[..]) };
        // An endpoint may be in two EndpointSlices.
        ips(count).chain(ips(1)).map(endpoint).collect()
    };
    for (name, kind) in [
        ("web", Kind::Cluster(vec![[10, 43, 0, 80].into()], ports.to_vec(), endpoints(2))),
        ("dual", Kind::Cluster(ips(1).map(|(_, ip)| ip).collect(), Vec::new(), Vec::new())),
        ("few", Kind::Headless(endpoints(4))),
        ("many", Kind::Headless(endpoints(40))),
        ("empty", Kind::Headless(Vec::new())),
        ("away", Kind::External("example.org".into())),
    ] {
        zone.set_service("ns", name, Some(Service { namespace: "ns".into(), name: name.into(), kind }));
    }
    Arc::new(zone)
}

fn upstream_response(question: &str, wanted: RecordType, soa: Record) -> Message {
    let addresses = |owner: &str, count| -> Vec<Record> {
        let data = ips(count).map(|(_, ip)| match ip {
            IpAddr::V4(ip) => RData::A(ip.into()),
            IpAddr::V6(ip) => RData::AAAA(ip.into()),
        });
        let data = data.filter(|data| data.record_type() == wanted);
        data.map(|data| Record::from_rdata(name(owner), 300, data)).collect()
    };
    let record = |data| Record::from_rdata(name(question), 3, data);
    let mut response = Message::response(1, OpCode::Query);
    response.metadata.authoritative = true;
    match question {
        "alias.example.org" => {
            let alias = Record::from_rdata(name(question), 20, RData::CNAME(CNAME(name("Www.example.org"))));
            response.add_answer(alias).add_answers(addresses("Www.example.org", 2));
            response.add_authority(record(RData::NS(NS(name("ns.example.org")))));
            response.add_additionals(addresses("ns.example.org", 1)).metadata.authentic_data = true;
        }
        "none.example.org" => response.add_authority(soa).metadata.response_code = ResponseCode::NXDomain,
        "failed.org" => response.metadata.response_code = ResponseCode::ServFail,
        "long.example.org" => drop(response.add_answers(addresses(question, 45))),
        _ => drop(response.add_answers(addresses("EXAMPLE.org", 1))),
    }
    response
}

fn fast_path(domain: &str, rules: &[(&str, String)]) -> FastPath {
    let resolver = Resolver::new(zone(domain), Forwarder::with(ResolvConf::fixed(&[])));
    let rules = rules.iter().map(|(key, text)| ((*key).to_owned(), text.clone())).collect();
    resolver
        .set_rules(Rules::parse(&rules, &RuleSettings { domain: name(domain), own: Vec::new(), ttl: 7 }).0);
    let all_bits = Dnssec { wants_records: true, checking_disabled: true };
    for question in CACHED {
        for wanted in [RecordType::A, RecordType::AAAA] {
            for dnssec in [Dnssec::default(), all_bits] {
                let response = upstream_response(question, wanted, resolver.zone.soa());
                resolver.forwarder.remember(&name(question), wanted, dnssec, response);
            }
        }
    }
    FastPath::new(Arc::new(resolver))
}

/// A query with recursion desired. `edns` is the payload size, the first byte of the flags, and the options.
fn query(name: &str, kind: u8, edns: Option<(u16, u8, &[u8])>) -> Vec<u8> {
    let mut bytes = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, edns.is_some().into()];
    name.split('.').for_each(|label| bytes.extend([label.len() as u8].into_iter().chain(label.bytes())));
    bytes.extend([0, 0, kind, 0, 1]);
    if let Some((payload, flags, options)) = edns {
        let [high, low] = payload.to_be_bytes();
        bytes.extend([0, 0, 41, high, low, 0, 0, flags, 0, 0, options.len() as u8].iter().chain(options));
    }
    bytes
}

const COOKIE: &[u8] = &[0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8];

/// Whether the fast path answers. If so, it must agree with the general one.
fn compare(fast: &mut FastPath, request: &[u8]) -> bool {
    let (resolver, mut bytes) = (fast.resolver.clone(), vec![0xff; 3]);
    let before = resolver.lookups.load(Ordering::Relaxed);
    let answered = fast.answer(request, &mut bytes);
    let after = resolver.lookups.swap(before, Ordering::Relaxed);
    let Some((wanted, code)) = answered else {
        assert_eq!((after, bytes), (before, Vec::new()), "{request:?}");
        return false;
    };
    let (Step::Done(answer), limit) = resolver.begin(request) else { panic!("no local answer: {request:?}") };
    assert_eq!((wanted, code), (answer.queries[0].query_type, answer.metadata.response_code), "{request:?}");
    assert_eq!(Some(bytes), encode(&answer, limit), "{:?}", request.escape_ascii().to_string());
    assert_eq!(after, resolver.lookups.load(Ordering::Relaxed));
    true
}

fn generate(random: &mut StdRng, domain: &str) -> Vec<u8> {
    let pick = |random: &mut StdRng, words: &'static str| {
        *words.split_whitespace().collect::<Vec<_>>().choose(random).unwrap()
    };
    let mut name = match random.random_range(0..8) {
        0..3 => format!("{}.{domain}", pick(random, USUAL)),
        3 => format!("{}.{domain}", pick(random, UNUSUAL)),
        4 | 5 => (*CACHED.choose(random).unwrap()).to_owned(),
        6 => domain.to_owned(),
        _ => pick(random, LABELS).to_owned(),
    };
    while random.random_ratio(1, 3) {
        name = format!("{}.{name}", pick(random, LABELS));
    }
    // Up to and beyond the limits of a name and of a label.
    if random.random_ratio(1, 20) {
        let (label, length) =
            ("a".repeat(*[1, 7, 63, 64].choose(random).unwrap()), random.random_range(250..258));
        while name.len() + 1 < length {
            name = format!("{}.{name}", &label[..label.len().min(length - name.len() - 1)]);
        }
    }
    let options = *[&[][..], &[], COOKIE, &[0, 10, 0, 1, 1], &[0, 8, 0, 1, 9]].choose(random).unwrap();
    let (payload, has_dnssec) = (random.random_range(0..1500), random.random_ratio(1, 4));
    let edns = random.random_bool(0.6).then_some((payload, u8::from(has_dnssec) << 7, options));
    let mut bytes = query(&name, *[1, 1, 1, 28, 28, 28, 33, 255].choose(random).unwrap(), edns);
    bytes[3] = u8::from(has_dnssec) << 4;
    bytes
}

fn mutate(random: &mut StdRng, bytes: &mut Vec<u8>) {
    let at = random.random_range(0..bytes.len());
    match random.random_range(0..8) {
        0..3 => bytes[at] ^= 1 << random.random_range(0..8),
        3 => bytes[at] = random.random(),
        4 => bytes[at] = *[0, 1, b'.', 0x40, 0xc0].choose(random).unwrap(),
        5 => bytes.insert(at + 1, random.random()),
        6 => drop(bytes.remove(at)),
        _ => bytes.truncate(at),
    }
}

#[tokio::test(start_paused = true)]
async fn the_usual_queries_take_the_fast_path() {
    let mut fast = fast_path("cluster.local", &[("hosts", "192.0.2.7 git.test".into())]);
    let names = USUAL.split_whitespace().map(|name| format!("{name}.cluster.local"));
    for name in names.chain(CACHED[..4].iter().map(|name| (*name).to_owned())) {
        for edns in [None, Some((1200, 0, &[][..])), Some((4096, 0, COOKIE))] {
            assert!([1, 28].iter().all(|kind| compare(&mut fast, &query(&name, *kind, edns))), "{name}");
        }
    }
    let long = |edns| query("many.ns.svc.cluster.local", 1, edns);
    assert!(compare(&mut fast, &long(Some((1232, 0, &[])))) && !compare(&mut fast, &long(None)));
    tokio::time::advance(Duration::from_secs(30)).await;
    assert!(!compare(&mut fast, &query("example.org", 1, None)), "it has expired");
}

#[tokio::test(start_paused = true)]
async fn each_endpoint_comes_first_whatever_the_number_of_queries_in_between() {
    let [a, aaaa] = [1, 28].map(|kind| query("few.ns.svc.cluster.local", kind, None));
    for between in 0..8 {
        let (mut fast, mut bytes, mut first) = (fast_path("cluster.local", &[]), Vec::new(), BTreeSet::new());
        for _ in 0..50 {
            fast.answer(&a, &mut bytes).unwrap();
            first.insert(Message::from_vec(&bytes).unwrap().answers[0].data.to_string());
            assert!((0..between).all(|_| compare(&mut fast, &aaaa)));
        }
        assert_eq!(first.len(), 4, "{between} queries in between: {first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cached_addresses_and_hosts_are_rotated_behind_their_aliases() {
    let mut fast = fast_path("cluster.local", &[("hosts", "192.0.2.7 git.test\n192.0.2.8 git.test".into())]);
    for (question, aliases, is_fast) in [("alias.example.org", 1, true), ("git.test", 0, false)] {
        let (request, mut first) = (query(question, 1, None), BTreeSet::new());
        for _ in 0..50 {
            let (Step::Done(answer), _) = fast.resolver.begin(&request) else { panic!("no local answer") };
            assert_eq!(answer.answers[aliases].record_type(), RecordType::A);
            first.insert(answer.answers[aliases].data.to_string());
            assert_eq!(compare(&mut fast, &request), is_fast);
        }
        assert_eq!(first.len(), 2, "{question}: {first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_fast_path_writes_the_bytes_of_the_general_one() {
    const QUERIES: usize = 5000;
    let mut random = StdRng::seed_from_u64(1);
    for domain in ["cluster.local", "dns", "svc.org", "home.arpa"] {
        let hosts = format!("192.0.2.7 alias.example.org dual.ns.svc.{domain}");
        let rewrites = format!("*.few.ns.svc.{domain} example.org\nfailed.org example.org");
        for rules in [&[][..], &[("hosts", hosts), ("rewrites", rewrites)]] {
            let (mut fast, mut answered) = (fast_path(domain, rules), [0; 2]);
            for _ in 0..QUERIES {
                let mut request = generate(&mut random, domain);
                answered[0] += usize::from(compare(&mut fast, &request));
                mutate(&mut random, &mut request);
                answered[1] += usize::from(compare(&mut fast, &request));
                // Cached TTLs fall, some to zero, and entries expire.
                tokio::time::advance(Duration::from_millis(2)).await;
            }
            assert!(answered[0] > QUERIES / 10 && answered[1] > QUERIES / 50, "{domain}: {answered:?}");
        }
    }
}
