//! Benchmarks the controller with 10,000 Ingresses, each with its own host and Service: the time from startup until all
//! are served, the time until a change to one takes effect, and memory use. Runs with an in-process fake API server in
//! a separate network namespace. Needs root. Asserts nothing.
//!
//! `cargo test -p isopod-ingress --bench ingresses` runs a minimal smoke test.

use isopod_figures::{Table, Unit};
use isopod_ingress::Config;
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::isolated;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const MUCH: (usize, usize) = (10_000, 11);
const LITTLE: (usize, usize) = (10, 1);
const SLICES: &str = "apis/discovery.k8s.io/v1/endpointslices";
/// The timeout of every wait.
const PATIENCE: Duration = Duration::from_secs(120);
/// The controller pauses after a sync, and each change must be synced alone.
const REST: Duration = Duration::from_secs(2);

fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "d", "uid": name}, "spec": spec})
}

fn ingress(number: usize, host: &str) -> Value {
    let backend = json!({"service": {"name": format!("s{number}"), "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": host, "http": {"paths": paths}}]);
    object(&format!("i{number}"), json!({"ingressClassName": "isopod", "rules": rules}))
}

fn fill(api: &FakeApi, count: usize, server: SocketAddr) {
    for number in 0..count {
        let name = format!("s{number}");
        let ports = json!([{"port": 80, "protocol": "TCP"}]);
        api.put("api/v1/services", object(&name, json!({"type": "ClusterIP", "ports": ports})));
        let slice = json!({
            "metadata": {"name": name, "namespace": "d", "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4", "ports": [{"port": server.port(), "protocol": "TCP"}],
            "endpoints": [{"addresses": [server.ip().to_string()], "conditions": {"ready": true}}],
        });
        api.put(SLICES, slice);
        api.put("apis/networking.k8s.io/v1/ingresses", ingress(number, &format!("h{number}.example")));
    }
}

/// Answers one request a connection.
fn serve() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let at = listener.local_addr().expect("its address");
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut client = client;
            let _ = client.read(&mut [0; 4096]);
            let _ = client.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        }
    });
    at
}

/// Whether the proxy routes a host.
fn is_served(at: SocketAddr, host: &str) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(at)?;
        write!(stream, "GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

/// The time from `begun` until a condition holds.
fn until(begun: Instant, what: &str, holds: impl Fn() -> bool) -> Duration {
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "{what} did not come true");
        std::thread::yield_now();
    }
    begun.elapsed()
}

/// Resident memory of this process, in MiB.
fn resident_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("the process's status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its memory");
    line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") / 1024.0
}

fn measure((count, rounds): (usize, usize)) {
    let api = FakeApi::default();
    fill(&api, count, serve());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stop = CancellationToken::new();
    let config = Config {
        node_name: "node-1".into(),
        tls_options: Default::default(),
        start: jiff::Timestamp::now(),
        listen: vec![[127, 0, 0, 1].into()],
        neighbours: None,
        pod_cidrs: Vec::new(),
        cluster_domain: "cluster.local".into(),
        trusted_proxies: Default::default(),
        acme: None,
        dedicates_gateways: false,
    };
    let before_mib = resident_mib();
    let begun = Instant::now();
    let running = {
        let _runtime = runtime.enter();
        tokio::spawn(isopod_ingress::run(config, api.client().into(), stop.clone()))
    };
    let at: SocketAddr = "127.0.0.1:20080".parse().expect("an address");
    let all = until(begun, "the last host is served", || is_served(at, &format!("h{}.example", count - 1)));
    let memory_mib = resident_mib() - before_mib;
    let mut changes: Vec<Duration> = (0..rounds)
        .map(|round| {
            runtime.block_on(async { tokio::time::sleep(REST).await });
            let host = format!("changed{round}.example");
            let begun = Instant::now();
            api.put("apis/networking.k8s.io/v1/ingresses", ingress(count / 2, &host));
            until(begun, "the change is served", || is_served(at, &host))
        })
        .collect();
    changes.sort();
    println!("{count} Ingresses, each with a host and a Service");
    let report = |what: &str, value, unit| Table::Ingresses.row(what).result(value, unit).report();
    report("from controller start until all are served", all.as_secs_f64(), Unit::Seconds);
    let change_ms = changes[rounds / 2].as_secs_f64() * 1e3;
    report(&format!("latency of a change to one (median of {rounds})"), change_ms, Unit::Milliseconds);
    report("memory, with what the fake API server took to list them", memory_mib, Unit::Mebibytes);
    stop.cancel();
    let _ = runtime.block_on(running);
}

fn main() {
    let much = std::env::args().any(|argument| argument == "--bench");
    isolated(|| measure(if much { MUCH } else { LITTLE }));
}
