//! Integration tests of the DNS server against a fake API server.

use isopod_client::Informers;
use isopod_dns::{Clients, Config};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, isolated};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use std::future::Future;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const SERVICES: &str = "api/v1/services";
const SLICES: &str = "apis/discovery.k8s.io/v1/endpointslices";

fn service(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "ns"}, "spec": spec})
}

async fn becomes<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds().await {
        assert!(Instant::now() < deadline, "{what} did not come true");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The Service of a cluster whose primary Service CIDR changed from IPv4 to IPv6; also once the old CIDR is gone.
#[tokio::test]
async fn kube_dns_keeps_its_old_ip_when_the_primary_service_cidr_changes() {
    let api = FakeApi::default();
    let mut config = Config::new("node-1", vec![[127, 0, 0, 1].into(), "::1".parse().unwrap()]);
    config.port = 0;
    config.metrics_bind_address = None;
    config.cluster_cidrs = vec!["10.43.0.0/16".parse().unwrap(), "fd43::/108".parse().unwrap()];
    let mut run = |service_ip: &str, ranges: usize| {
        config.service_ip = Some(service_ip.parse().unwrap());
        config.cluster_cidrs.drain(..config.cluster_cidrs.len() - ranges);
        let shutdown = CancellationToken::new();
        (tokio::spawn(isopod_dns::run(config.clone(), api.client().into(), shutdown.clone())), shutdown)
    };
    let slice = |name: &str| api.get(SLICES, "kube-system", name).is_some();
    let (old, new) = ("kube-dns-node-1", "kube-dns-node-1-v6");
    for (service_ip, ranges, ips, slices) in [
        ("10.43.0.10", 2, json!(["10.43.0.10"]), [true, false]),
        ("fd43::a", 2, json!(["10.43.0.10", "fd43::a"]), [true, true]),
        ("fd43::a", 1, json!(["10.43.0.10", "fd43::a"]), [true, true]),
    ] {
        let (server, shutdown) = run(service_ip, ranges);
        becomes("the Service and its slices", || {
            let service = api.get(SERVICES, "kube-system", "kube-dns");
            let has_them = service.is_some_and(|service| service["spec"]["clusterIPs"] == ips);
            std::future::ready(has_them && [slice(old), slice(new)] == slices)
        })
        .await;
        shutdown.cancel();
        server.await.unwrap().unwrap();
    }
    // Its address is of no range that is left.
    let mut stale = api.get(SERVICES, "kube-system", "kube-dns").unwrap();
    stale["spec"]["clusterIPs"] = json!(["10.43.0.10"]);
    api.put(SERVICES, stale);
    let (server, shutdown) = run("fd43::a", 1);
    becomes("another Service", || {
        let service = api.get(SERVICES, "kube-system", "kube-dns");
        let has_it = service.is_some_and(|service| service["spec"]["clusterIPs"] == json!(["fd43::a"]));
        std::future::ready(has_it && [slice(old), slice(new)] == [false, true])
    })
    .await;
    shutdown.cancel();
    server.await.unwrap().unwrap();
}

async fn dig(port: u64, name: &str) -> Vec<String> {
    let output = tokio::process::Command::new("dig")
        .args(["@127.0.0.1", "-p", &port.to_string(), "+short", "+time=2", "+tries=1", name])
        .output()
        .await
        .expect("dig (Debian package bind9-dnsutils)");
    let mut lines: Vec<String> =
        String::from_utf8_lossy(&output.stdout).lines().map(ToOwned::to_owned).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn server_follows_services_and_publishes_its_endpoint_slice() {
    let api = FakeApi::default();
    api.put(
        "api/v1/nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-1", "uid": "u1"}}),
    );
    let mut config = Config::new("node-1", vec![[127, 0, 0, 1].into()]);
    config.port = 0;
    config.metrics_bind_address = None;
    config.service_ip = Some([10, 43, 0, 10].into());
    let shutdown = CancellationToken::new();
    let server = tokio::spawn(isopod_dns::run(config, api.client().into(), shutdown.clone()));

    let slice = || api.get(SLICES, "kube-system", "kube-dns-node-1");
    becomes("the slice", || std::future::ready(slice().is_some())).await;
    let published = slice().unwrap();
    assert_eq!(published["endpoints"][0]["addresses"][0], "127.0.0.1");
    assert_eq!(published["endpoints"][0]["hints"]["forNodes"][0]["name"], "node-1");
    assert_eq!(published["metadata"]["ownerReferences"][0]["uid"], "u1");
    let own = api.get(SERVICES, "kube-system", "kube-dns").unwrap();
    assert_eq!(own["spec"]["clusterIP"], "10.43.0.10");
    assert_eq!(own["metadata"]["labels"]["k8s-app"], "kube-dns");
    let port = published["ports"][0]["port"].as_u64().unwrap();
    becomes("its own name", || async {
        dig(port, "kube-dns.kube-system.svc.cluster.local").await == ["10.43.0.10"]
    })
    .await;

    let headless = service("db", json!({"clusterIP": "None", "clusterIPs": ["None"]}));
    api.put(SERVICES, headless);
    let put_slice = |ready: bool| {
        api.put(
            SLICES,
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": "db-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "db"}},
            "addressType": "IPv4", "ports": [], "endpoints": [
                {"addresses": ["10.42.0.5"], "hostname": "db-0", "conditions": {"ready": true}},
                {"addresses": ["10.42.0.6"], "hostname": "db-1", "conditions": {"ready": ready}}]}),
        );
    };
    put_slice(false);
    becomes("one endpoint", || async { dig(port, "db.ns.svc.cluster.local").await == ["10.42.0.5"] }).await;
    put_slice(true);
    becomes("two endpoints", || async {
        dig(port, "db.ns.svc.cluster.local").await == ["10.42.0.5", "10.42.0.6"]
    })
    .await;
    assert_eq!(dig(port, "db-1.db.ns.svc.cluster.local").await, ["10.42.0.6"]);
    api.delete(SERVICES, "ns", "db");
    becomes("its end", || async { dig(port, "db.ns.svc.cluster.local").await.is_empty() }).await;

    // A slice that somebody deletes comes back; a Service with a selector is somebody else's server.
    api.delete(SLICES, "kube-system", "kube-dns-node-1");
    becomes("the slice again", || std::future::ready(slice().is_some())).await;
    // A Node that registers again owns the new slice.
    api.delete("api/v1/nodes", "", "node-1");
    api.put("api/v1/nodes", json!({"metadata": {"name": "node-1", "uid": "u2"}}));
    api.delete(SLICES, "kube-system", "kube-dns-node-1");
    becomes("the new owner", || {
        std::future::ready(
            slice().is_some_and(|slice| slice["metadata"]["ownerReferences"][0]["uid"] == "u2"),
        )
    })
    .await;
    let mut taken = own.clone();
    taken["spec"]["selector"] = json!({"k8s-app": "kube-dns"});
    api.put(SERVICES, taken);
    becomes("the withdrawal", || std::future::ready(slice().is_none())).await;

    shutdown.cancel();
    server.await.unwrap().unwrap();
}

/// A query for the A record of `cluster.local`.
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x07cluster\x05local\0\0\x01\0\x01";

#[tokio::test]
async fn client_over_its_tcp_connection_limit_loses_its_oldest_connection() {
    const SHARE: usize = 512;
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let (sender, mut listening) = tokio::sync::watch::channel(Vec::new());
    let config = Config {
        port: 0,
        listening: Some(sender),
        service_ip: Some([10, 43, 0, 10].into()),
        publish: false,
        metrics_bind_address: None,
        ..Config::new("node-1", vec![[127, 0, 0, 1].into()])
    };
    let api = FakeApi::default();
    tokio::spawn(isopod_dns::run(config, api.client().into(), CancellationToken::new()));
    let at = listening.wait_for(|at| !at.is_empty()).await.unwrap()[0];
    // The clock stands still while a blocking task runs, so no timeout closes a connection.
    tokio::time::pause();
    let clients = move || {
        let query = |_| {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            let length = [0, u8::try_from(QUERY.len()).unwrap()];
            stream.write_all(&[&length[..], QUERY].concat()).unwrap();
            stream.read_exact(&mut [0; 2]).unwrap();
            stream
        };
        let mut held: Vec<_> = (0..=SHARE).map(query).collect();
        held[0].read_to_end(&mut Vec::new()).expect("the oldest connection is closed");
    };
    tokio::task::spawn_blocking(clients).await.unwrap();
}

/// Sends a query by UDP from the address `source` of `host`.
fn send_query(host: &Netns, source: &str, to: SocketAddr) -> UdpSocket {
    let socket = host.within(|| UdpSocket::bind((source, 0)).unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    socket.send_to(QUERY, to).unwrap();
    socket
}

/// All addresses here are public, as those of rented servers are.
async fn on_a_public_address() {
    let (node, other) = (Netns::current(), Netns::new());
    node.join("eth0", "192.0.2.1/24", &other, "eth0", "192.0.2.9/24");
    node.run("ip address add 198.51.100.1/32 dev eth0");
    other.run("ip address add 192.0.2.2/24 dev eth0");
    let api = FakeApi::default();
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]});
    api.put("api/v1/nodes", json!({"metadata": {"name": "node-2"}, "status": status}));
    let shutdown = CancellationToken::new();
    let nodes = Informers::new(api.client().into(), shutdown.clone()).get();
    let clients = Clients::new(vec!["10.42.0.0/16".parse().unwrap()], Some(nodes.clone()));
    nodes.wait_synced().await;
    let (sender, mut listening) = tokio::sync::watch::channel(Vec::new());
    let config = Config {
        clients: Some(Arc::new(clients)),
        listening: Some(sender),
        service_ip: Some([10, 43, 0, 10].into()),
        publish: false,
        metrics_bind_address: None,
        ..Config::new("node-1", vec![[192, 0, 2, 1].into()])
    };
    let server = tokio::spawn(isopod_dns::run(config, api.client().into(), shutdown.clone()));
    let at = listening.wait_for(|at| !at.is_empty()).await.unwrap()[0];

    let stranger = send_query(&other, "192.0.2.9", at);
    for (host, source) in [(&other, "192.0.2.2"), (&node, "192.0.2.1"), (&node, "198.51.100.1")] {
        send_query(host, source, at).recv(&mut [0; 512]).expect(source);
    }
    // Queries are answered in order, so an answer to the first would have arrived.
    stranger.set_nonblocking(true).unwrap();
    assert!(stranger.recv(&mut [0; 512]).is_err(), "an address outside the cluster was answered");
    let mut stranger = other.within(|| TcpStream::connect(at).unwrap());
    assert_eq!(stranger.local_addr().unwrap().ip().to_string(), "192.0.2.9");
    let length = [0, u8::try_from(QUERY.len()).unwrap()];
    let _ = stranger.write_all(&[&length, QUERY].concat());
    assert_eq!(stranger.read(&mut [0; 512]).unwrap_or(0), 0, "an address outside the cluster was answered");

    shutdown.cancel();
    server.await.unwrap().unwrap();
    assert!(api.get(SERVICES, "kube-system", "kube-dns").is_none(), "an unpublished server writes nothing");
}

#[test]
fn queries_from_nodes_are_answered_and_external_ones_are_not() {
    isolated(|| {
        // The queries block this thread while the workers answer.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.unwrap().block_on(on_a_public_address());
    });
}

#[tokio::test]
async fn stopping_server_deletes_its_slice_while_another_remains() {
    isopod_testkit::own_process!();
    let api = FakeApi::default();
    let shutdown = CancellationToken::new();
    let informers = Informers::new(api.client().into(), shutdown.clone());
    let labels = json!({"endpointslice.kubernetes.io/managed-by": "isopod-dns"});
    let metadata = json!({"name": "kube-dns-node-2", "namespace": "kube-system", "labels": labels});
    api.put(
        SLICES,
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata}),
    );
    let mut config = Config::new("node-1", vec![[127, 0, 0, 1].into()]);
    (config.port, config.metrics_bind_address) = (0, None);
    config.service_ip = Some([10, 43, 0, 10].into());
    let checks = async {
        let slices = informers.get::<isopod_api::view::discovery::EndpointSlice>().store();
        becomes("the server's slice", || std::future::ready(slices.list().len() == 2)).await;
        isopod_connections::handover::depart().await;
        let has_slice = |node| api.get(SLICES, "kube-system", &format!("kube-dns-{node}")).is_some();
        assert_eq!(["node-1", "node-2"].map(has_slice), [false, true]);
    };
    tokio::select! {
        () = checks => shutdown.cancel(),
        ended = isopod_dns::run_shared(config, &informers, shutdown.clone()) => panic!("{ended:?}"),
    }
}
