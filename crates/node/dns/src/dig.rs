//! Tests that query the server on loopback with `dig`.
#![allow(clippy::disallowed_types, reason = "only tests run the program")]

use crate::cache::Dnssec;
use crate::config::Config;
use crate::forward::Forwarder;
use crate::resolv_conf::ResolvConf;
use crate::resolve::Resolver;
use crate::rules::{RuleSettings, Rules};
use crate::server;
use crate::zone::{Endpoint, Kind, Service, Zone};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::process::Command;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// An upstream server: knows `example.org`, has a long answer for `long.example`, is silent on `silent.example`.
async fn upstream(query_count: Arc<AtomicUsize>) -> SocketAddr {
    // A port that is free for TCP may be in use for UDP.
    let (tcp, udp, at) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = tcp.local_addr().unwrap();
        match UdpSocket::bind(at).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {}
            udp => break (tcp, udp.unwrap(), at),
        }
    };
    tokio::spawn({
        let query_count = query_count.clone();
        async move {
            let mut buffer = [0; 4096];
            while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
                query_count.fetch_add(1, Ordering::SeqCst);
                if let Some(answer) = upstream_answer(&buffer[..length], 512) {
                    udp.send_to(&answer, client).await.unwrap();
                }
            }
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let length = stream.read_u16().await.unwrap();
            let mut request = vec![0; length.into()];
            stream.read_exact(&mut request).await.unwrap();
            let answer = upstream_answer(&request, 65_535).unwrap();
            stream.write_u16(u16::try_from(answer.len()).unwrap()).await.unwrap();
            stream.write_all(&answer).await.unwrap();
        }
    });
    at
}

fn upstream_answer(request: &[u8], limit: usize) -> Option<Vec<u8>> {
    let request = Message::from_vec(request).unwrap();
    let name = request.queries[0].name.clone();
    let mut answer = Message::response(request.metadata.id, request.metadata.op_code);
    answer.add_queries(request.queries.clone());
    let a = |last: u8| Record::from_rdata(name.clone(), 60, RData::A(Ipv4Addr::new(192, 0, 2, last).into()));
    match name.to_ascii().to_ascii_lowercase().as_str() {
        "example.org." => answer.add_answer(a(1)),
        "long.example." => answer.add_answers((1..=200).map(a)),
        "bogus.example." if request.metadata.checking_disabled => answer.add_answer(a(66)),
        "bogus.example." => {
            answer.metadata.response_code = ResponseCode::ServFail;
            &mut answer
        }
        "silent.example." => return None,
        _ => {
            answer.metadata.response_code = ResponseCode::NXDomain;
            &mut answer
        }
    };
    crate::encode::encode(&answer, limit)
}

struct Server {
    at: SocketAddr,
    query_count: Arc<AtomicUsize>,
    resolver: Arc<Resolver>,
    stop: CancellationToken,
}

impl Server {
    async fn start() -> Self {
        let mut config = Config::new("node-1", vec![[127, 0, 0, 1].into()]);
        config.port = 0;
        config.cluster_cidrs = vec!["10.42.0.0/15".parse().unwrap(), "fd42::/48".parse().unwrap()];
        let zone = Arc::new(Zone::new(config.zone_settings()));
        let put = |name: &str, kind: Kind| {
            zone.set_service("ns", name, Some(Service { namespace: "ns".into(), name: name.into(), kind }));
        };
        put("web", Kind::Cluster(vec![[10, 43, 0, 80].into()], vec![], vec![]));
        put("away", Kind::External("example.org".into()));
        put("inside", Kind::External("web.ns.svc.cluster.local".into()));
        put("loop", Kind::External("loop.ns.svc.cluster.local".into()));
        let endpoint = |n: u8| Endpoint {
            hostname: format!("pod-{n}"),
            ip: [10, 42, 0, n].into(),
            ports: Arc::default(),
        };
        put("many", Kind::Headless((1..=200).map(endpoint).collect()));
        let query_count = Arc::new(AtomicUsize::new(0));
        let forwarder = Forwarder::with(ResolvConf::fixed(&[upstream(query_count.clone()).await]));
        let sockets = server::bind(&config).await.unwrap();
        let at = sockets.addresses()[0];
        let stop = CancellationToken::new();
        let resolver = Arc::new(Resolver::new(zone, forwarder));
        tokio::spawn(sockets.serve(resolver.clone(), None, stop.clone()));
        Self { at, query_count, resolver, stop }
    }

    async fn dig(&self, question: &str) -> String {
        let output = Command::new("dig")
            .args([format!("@{}", self.at.ip()), "-p".into(), self.at.port().to_string()])
            .args(["+time=6", "+tries=1"])
            .args(question.split_whitespace())
            .output()
            .await
            .expect("dig (Debian package bind9-dnsutils)");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The records of an answer with this status, with single spaces.
    async fn answers(&self, question: &str, status: &str) -> Vec<String> {
        let text = self.dig(question).await;
        assert!(text.contains(&format!("status: {status},")), "{question}: {text}");
        let section = text.split(";; ANSWER SECTION:\n").nth(1).unwrap_or_default();
        let records = section.lines().take_while(|line| !line.is_empty());
        records.map(|record| record.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    async fn check(&self, question: &str, status: &str, answers: &[&str]) {
        assert_eq!(self.answers(question, status).await, answers, "{question}");
    }

    /// Expects `aliases`, and then the address of `example.org`, which entered the cache after `since`. Its TTL has
    /// lost no more seconds than have passed.
    async fn check_cached(&self, question: &str, aliases: &[&str], since: Instant) {
        let mut found = self.answers(question, "NOERROR").await;
        let (address, age_max) = (found.pop().unwrap_or_default(), since.elapsed().as_secs());
        let mut ttls = 30_u64.saturating_sub(age_max)..=30;
        let owner = if aliases.is_empty() { question } else { "example.org" };
        assert!(ttls.any(|ttl| address == format!("{owner}. {ttl} IN A 192.0.2.1")), "{question}: {address}");
        assert_eq!(found, aliases, "{question}");
    }
}

#[tokio::test]
async fn cluster_names_are_answered_and_others_forwarded_and_cached() {
    let server = Server::start().await;
    let web = "web.ns.svc.cluster.local. 5 IN A 10.43.0.80";
    server.check("web.ns.svc.cluster.local", "NOERROR", &[web]).await;
    server.check("+tcp web.ns.svc.cluster.local", "NOERROR", &[web]).await;
    server.check("+noedns web.ns.svc.cluster.local", "NOERROR", &[web]).await;
    server.check("web.ns.svc.cluster.local AAAA", "NOERROR", &[]).await;
    server.check("none.ns.svc.cluster.local", "NXDOMAIN", &[]).await;
    let text = server.dig("web.ns.svc.cluster.local").await;
    assert!(text.contains("flags: qr aa rd ra;"), "{text}");
    let text = server.dig("none.ns.svc.cluster.local").await;
    assert!(text.contains("SOA\tns.dns.cluster.local. hostmaster.cluster.local."), "{text}");

    // What is not ours, aliases inside and outside, and one that names itself.
    let since = Instant::now();
    server.check("example.org", "NOERROR", &["example.org. 30 IN A 192.0.2.1"]).await;
    server.check("none.example", "NXDOMAIN", &[]).await;
    let alias = "away.ns.svc.cluster.local. 5 IN CNAME example.org.";
    server.check("away.ns.svc.cluster.local CNAME", "NOERROR", &[alias]).await;
    server.check_cached("away.ns.svc.cluster.local", &[alias], since).await;
    let inside = "inside.ns.svc.cluster.local. 5 IN CNAME web.ns.svc.cluster.local.";
    server.check("inside.ns.svc.cluster.local", "NOERROR", &[inside, web]).await;
    assert!(server.dig("loop.ns.svc.cluster.local").await.contains("status: SERVFAIL"));

    // Only the first question for a name went upstream, in whatever case it was asked.
    let before = server.query_count.load(Ordering::SeqCst);
    server.check_cached("EXAMPLE.org", &[], since).await;
    assert_eq!(server.query_count.load(Ordering::SeqCst), before);
    server.stop.cancel();
}

#[tokio::test]
async fn a_negative_reverse_answer_has_the_soa_of_the_reverse_zone() {
    let server = Server::start().await;
    for (question, zone) in
        [("10.43.9.9", "in-addr.arpa."), ("10.43.0.80 -t TXT", "in-addr.arpa."), ("fd42::9", "ip6.arpa.")]
    {
        let text = server.dig(&format!("+noall +authority -x {question}")).await;
        let words: Vec<&str> = text.split_whitespace().take(4).collect();
        assert_eq!(words, [zone, "5", "IN", "SOA"], "{question}");
    }
    server.stop.cancel();
}

#[tokio::test]
async fn unvalidated_answers_reach_only_clients_that_set_the_cd_bit() {
    let server = Server::start().await;
    server.check("+cdflag bogus.example", "NOERROR", &["bogus.example. 30 IN A 192.0.2.66"]).await;
    server.check("bogus.example", "SERVFAIL", &[]).await;
    let text = server.dig("+cdflag bogus.example").await;
    assert!(text.contains("flags: qr rd ra cd;") && text.contains("192.0.2.66"), "{text}");
    server.stop.cancel();
}

#[tokio::test]
async fn large_answers_are_truncated_and_bad_queries_get_error_codes() {
    let server = Server::start().await;
    let cut = server.dig("+ignore +noedns many.ns.svc.cluster.local").await;
    assert!(cut.contains("flags: qr aa tc rd ra;"), "{cut}");
    let count = |text: &str| text.lines().filter(|l| l.contains("\tIN\tA\t")).count();
    assert!((1..=32).contains(&count(&cut)), "{cut}");
    // Without +ignore dig comes again by TCP.
    assert_eq!(count(&server.dig("many.ns.svc.cluster.local").await), 200);
    assert_eq!(count(&server.dig("long.example").await), 200);
    assert!(server.dig("silent.example").await.contains("status: SERVFAIL"));
    assert!(server.dig("version.bind CH TXT").await.contains("status: REFUSED"));
    assert!(
        server.dig("+noednsnegotiation +edns=1 web.ns.svc.cluster.local").await.contains("status: BADVERS")
    );
    assert!(server.dig("+opcode=status web.ns.svc.cluster.local").await.contains("status: NOTIMP"));

    // Garbage gets an error or nothing, and does not disturb the next client.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server.at).await.unwrap();
    let mut buffer = [0; 512];
    socket.send(&[0x12, 0x34, 0x01, 0x00, 0x00, 0x01, 0, 0, 0, 0, 0, 0, 0xff]).await.unwrap();
    let length = socket.recv(&mut buffer).await.unwrap();
    assert_eq!(Message::from_vec(&buffer[..length]).unwrap().metadata.response_code, ResponseCode::FormErr);
    for bytes in [&[][..], &[1], &[0; 12], &[0xff; 600]] {
        socket.send(bytes).await.unwrap();
    }
    server
        .check("web.ns.svc.cluster.local", "NOERROR", &["web.ns.svc.cluster.local. 5 IN A 10.43.0.80"])
        .await;
    server.stop.cancel();
}

#[tokio::test]
async fn stub_domains_hosts_and_rewrites_apply_to_queries() {
    let server = Server::start().await;
    let example = "example.org. 30 IN A 192.0.2.1";
    server.check("example.org", "NOERROR", &[example]).await;
    let stub_queries = Arc::new(AtomicUsize::new(0));
    let rewrites = "*.test web.ns.svc.cluster.local\n*.org example.org\n*.example *.x.example";
    let data = [
        ("stubDomains".to_owned(), format!("org {}", upstream(stub_queries.clone()).await)),
        ("hosts".to_owned(), "192.0.2.7 git.test".to_owned()),
        ("rewrites".to_owned(), rewrites.to_owned()),
    ];
    let domain = Name::from_ascii("cluster.local.").unwrap();
    server.resolver.set_rules(Rules::parse(&data.into(), &RuleSettings { domain, own: vec![], ttl: 5 }).0);

    server.check("www.org", "NOERROR", &["www.org. 5 IN CNAME example.org.", example]).await;
    assert_eq!(stub_queries.load(Ordering::SeqCst), 1, "the cached answer was another server's");
    server.check("git.test", "NOERROR", &["git.test. 5 IN A 192.0.2.7"]).await;
    server.check("git.test AAAA", "NOERROR", &[]).await;
    server.check("-x 192.0.2.7", "NOERROR", &["7.2.0.192.in-addr.arpa. 5 IN PTR git.test."]).await;
    let web = ["a.test. 5 IN CNAME web.ns.svc.cluster.local.", "web.ns.svc.cluster.local. 5 IN A 10.43.0.80"];
    server.check("a.test", "NOERROR", &web).await;
    server.check("a.example", "NXDOMAIN", &["a.example. 5 IN CNAME a.x.example."]).await;
    server.stop.cancel();
}

#[tokio::test]
async fn a_silent_server_is_probed_and_used_again_once_it_answers() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let second_queries = Arc::new(AtomicUsize::new(0));
    let servers = [socket.local_addr().unwrap(), upstream(second_queries.clone()).await];
    let forwarder = Forwarder::with(ResolvConf::fixed(&servers));
    let name = Name::from_ascii("example.org.").unwrap();
    let ask = async || {
        let before = second_queries.load(Ordering::SeqCst);
        let client = servers[0].ip();
        forwarder.query_upstream(client, None, &name, RecordType::A, Dnssec::default(), false).await.unwrap();
        second_queries.load(Ordering::SeqCst) > before
    };
    assert!(ask().await);
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let _ = socket.send_to(&upstream_answer(&buffer[..length], 512).unwrap(), client).await;
        }
    });
    assert!(ask().await, "a client waited for the silent server");
    let recovered = async { while ask().await {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), recovered).await.unwrap();
}

#[tokio::test]
async fn a_port_in_use_fails_unless_a_fallback_port_is_set() {
    let taken = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut config = Config::new("node-1", vec![[127, 0, 0, 1].into()]);
    config.port = taken.local_addr().unwrap().port();
    config.fallback_port = None;
    assert!(server::bind(&config).await.is_err());
    config.fallback_port = Some(0);
    assert_ne!(server::bind(&config).await.unwrap().addresses()[0].port(), config.port);
}
