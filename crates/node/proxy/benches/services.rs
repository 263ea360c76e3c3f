//! Benchmarks kube-proxy's sync duration metric in every mode, with 10,000 Services of three and of ten endpoints each:
//! the initial sync and a single change. Needs root. Prints results next to their budgets; asserts nothing.
//!
//! `cargo test -p isopod-proxy --bench services` runs a minimal smoke test.

use isopod_figures::{Table, Unit};
use isopod_proxy::{Config, Mode};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::isolated;
use serde_json::json;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Numbers of Services and of changes.
const MUCH: (u16, u16) = (10_000, 200);
const LITTLE: (u16, u16) = (50, 4);
/// Endpoints of each Service.
const ENDPOINTS: [u8; 2] = [3, 10];

const ROUND: &str = "kubeproxy_sync_proxy_rules_duration_seconds";

fn put_service(api: &FakeApi, n: u16) {
    let [hi, lo] = n.to_be_bytes();
    let ip = format!("10.43.{hi}.{lo}");
    api.put(
        "api/v1/services",
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("svc-{n}"), "namespace": "ns"},
            "spec": {"clusterIP": ip, "clusterIPs": [ip], "ports": [{"port": 80}]}}),
    );
}

fn put_endpoints(api: &FakeApi, n: u16, count: u8) {
    let [hi, lo] = n.to_be_bytes();
    let endpoints: Vec<_> =
        (0..count).map(|i| json!({"addresses": [format!("10.{}.{hi}.{lo}", 100 + i)]})).collect();
    api.put(
        "apis/discovery.k8s.io/v1/endpointslices",
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": format!("svc-{n}-1"), "namespace": "ns",
                "labels": {"kubernetes.io/service-name": format!("svc-{n}")}},
            "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints}),
    );
}

/// The number of syncs so far, and their total seconds.
fn rounds() -> (u64, f64) {
    let mut out = isopod_metrics::Exposition::default();
    isopod_metrics::Target::Proxy.write_own(&mut out);
    let text = out.finish();
    let value = |suffix| {
        text.lines().find_map(|line| line.strip_prefix(ROUND)?.strip_prefix(suffix)?.rsplit(' ').next())
    };
    let count = value("_count").and_then(|count| count.parse().ok());
    count.zip(value("_sum").and_then(|sum| sum.parse().ok())).unwrap_or_default()
}

/// Waits for the next sync and returns its duration.
async fn round(change: impl FnOnce()) -> Duration {
    let (count, seconds) = rounds();
    change();
    loop {
        let now = rounds();
        if now.0 > count {
            return Duration::from_secs_f64(now.1 - seconds);
        }
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
}

async fn changes(mode: Mode, what: &str, count: u16, change: impl Fn(u16)) {
    let mut times = Vec::new();
    for i in 0..count {
        times.push(round(|| change(i)).await);
    }
    times.sort();
    for (percentile, budget_ms) in [(50, Some(1.0)), (99, None)] {
        let millis = times[times.len() * percentile / 100].as_secs_f64() * 1e3;
        let row = Table::Services.row(format!("{what}, p{percentile}"));
        row.column(&mode.to_string(), millis, Unit::Milliseconds).at_most(budget_ms).report();
    }
}

fn main() {
    // `cargo bench` passes `--bench`.
    let much = std::env::args().any(|argument| argument == "--bench");
    let (services, count) = if much { MUCH } else { LITTLE };
    for (mode, endpoints) in [Mode::Nftables, Mode::Userspace]
        .into_iter()
        .flat_map(|mode| ENDPOINTS.map(|endpoints| (mode, endpoints)))
    {
        isolated(|| {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let api = FakeApi::default();
                for n in 0..services {
                    put_service(&api, n);
                    put_endpoints(&api, n, endpoints);
                }
                let config = Config {
                    mode: Some(mode),
                    service_cidrs: vec!["10.43.0.0/16".parse().expect("a range")],
                    min_sync_period: Duration::ZERO,
                    ..Config::new("node-1")
                };
                let shutdown = CancellationToken::new();
                let proxy = isopod_proxy::run(config, api.client().into(), shutdown.clone());
                let (send, receive) = tokio::sync::oneshot::channel();
                let first = round(|| drop(send.send(tokio::spawn(proxy)))).await;
                let row = Table::Services.row(format!("{endpoints} endpoints each: full sync"));
                row.column(&mode.to_string(), first.as_secs_f64(), Unit::Seconds).at_most(0.5).report();
                changes(mode, &format!("{endpoints} endpoints each: add or remove one"), count, |i| {
                    put_endpoints(&api, i / 2 * 97 % services, endpoints + 1 - (i % 2) as u8)
                })
                .await;
                changes(
                    mode,
                    &format!("{endpoints} endpoints each: add the first or remove the last"),
                    count,
                    |i| {
                        put_endpoints(&api, i / 2 * 97 % services, (i % 2) as u8);
                    },
                )
                .await;
                shutdown.cancel();
                let proxy = receive.await.expect("the proxy's task");
                proxy.await.expect("no panic").expect("a proxy that worked");
            });
        });
    }
}
