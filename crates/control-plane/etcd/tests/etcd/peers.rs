//! Peer communication over mutual TLS.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Certificates, http_get};
use futures::StreamExt;
use isopod_etcd::member::Change;
use isopod_etcd::{
    Config, Engine, InitialCluster, Listeners, PeerTls, discover, open_member, serve, serve_peers,
};
use isopod_kv::{PutRequest, RangeRequest, WatchCreateRequest, grpc};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Far beyond what an election takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn client(certificates: &Certificates, identity: bool) -> Arc<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificates.ca_pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let mut config = if identity {
        let (certificate, key) = certificates.client("peer");
        let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
        builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap()
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

async fn settled(engines: &[Arc<Engine>]) {
    let agree = async {
        while engines.iter().any(|engine| engine.leader() == 0 || engine.leader() != engines[0].leader()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, agree).await.expect("a leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_use_mutual_tls_and_refuse_untrusted_clients() {
    let certificates = Certificates::new();
    let tls = PeerTls { server: certificates.server_config(), client: client(&certificates, true) };
    let dir = tempfile::tempdir().unwrap();
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let urls: Vec<String> = listeners
        .iter()
        .map(|listener| format!("https://127.0.0.1:{}", listener.local_addr().unwrap().port()))
        .collect();
    let initial_cluster: Vec<String> = (0..3).map(|n| format!("m{n}={}", urls[n])).collect();
    let shutdown = CancellationToken::new();
    let mut engines = Vec::new();
    for (n, listener) in listeners.into_iter().enumerate() {
        let initial = InitialCluster {
            name: format!("m{n}"),
            initial_cluster: initial_cluster.clone(),
            existing: false,
            token: "tls".to_owned(),
            peer_urls: vec![urls[n].clone()],
        };
        let config = Config {
            name: initial.name.clone(),
            peer_urls: initial.peer_urls.clone(),
            ..Config::new(dir.path().join(&initial.name))
        };
        let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
        tokio::spawn(serve_peers(engine.clone(), vec![listener], Some(tls.clone()), shutdown.clone()));
        engines.push(engine);
    }
    settled(&engines).await;
    for (n, engine) in engines.iter().enumerate() {
        engine.put(PutRequest::new(format!("k{n}"), "v")).await.unwrap();
    }
    for engine in &engines {
        // Linearizable: each asks the leader.
        assert_eq!(engine.range(&RangeRequest::prefix("k")).await.unwrap().count, 3);
    }

    let group = discover(&urls, Some(client(&certificates, true))).await.unwrap();
    assert_eq!((group.cluster_id, group.members.len()), (engines[0].cluster_id(), 3));
    assert!(discover(&urls, Some(client(&certificates, false))).await.is_err(), "no certificate");
    assert!(discover(&urls, Some(client(&Certificates::new(), true))).await.is_err(), "another authority");
    assert!(discover(&[urls[0].replace("https", "http")], None).await.is_err(), "no TLS");

    shutdown.cancel();
    for engine in engines {
        engine.stop().await;
    }
}

/// Members of another cluster at the same addresses are not heard.
#[tokio::test(flavor = "multi_thread")]
async fn peers_with_another_cluster_id_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let shutdown = CancellationToken::new();
    let (first, second) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let urls = [&first, &second].map(|listener| format!("http://{}", listener.local_addr().unwrap()));
    let mut engines = Vec::new();
    for (n, listener) in [first, second].into_iter().enumerate() {
        let initial = InitialCluster {
            name: format!("m{n}"),
            initial_cluster: vec![format!("m0={}", urls[0]), format!("m1={}", urls[1])],
            existing: false,
            token: format!("token {n}"),
            peer_urls: vec![urls[n].clone()],
        };
        let config = Config { name: initial.name.clone(), ..Config::new(dir.path().join(&initial.name)) };
        let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
        tokio::spawn(serve_peers(engine.clone(), vec![listener], None, shutdown.clone()));
        engines.push(engine);
    }
    assert_ne!(engines[0].cluster_id(), engines[1].cluster_id());
    // An election would need both members, so a failing linearizable read shows that they ignored each other.
    let request = RangeRequest::key("a");
    let reads = engines.iter().map(|engine| engine.range(&request));
    for read in futures::future::join_all(reads).await {
        assert!(read.unwrap_err().is_unavailable());
    }
    assert!(engines.iter().all(|engine| engine.leader() == 0));
    shutdown.cancel();
    for engine in engines {
        engine.stop().await;
    }
}

/// Everything that etcd's own alerts and dashboards (contrib/mixin) ask for, with the labels that they choose by, and
/// what else there is between members.
const MIXIN_METRICS: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds_bucket{le=",
    "etcd_disk_wal_fsync_duration_seconds_bucket{le=",
    "etcd_mvcc_db_total_size_in_bytes ",
    "etcd_mvcc_db_total_size_in_use_in_bytes ",
    "etcd_network_client_grpc_received_bytes_total ",
    "etcd_network_client_grpc_sent_bytes_total ",
    "etcd_network_peer_received_bytes_total{From=\"PEER\"}",
    "etcd_network_peer_round_trip_time_seconds_bucket{To=\"PEER\",le=",
    "etcd_network_peer_sent_bytes_total{To=\"PEER\"}",
    "etcd_network_peer_sent_failures_total{To=\"PEER\"}",
    "etcd_server_has_leader 1",
    "etcd_server_leader_changes_seen_total ",
    "etcd_server_proposals_applied_total ",
    "etcd_server_proposals_committed_total ",
    "etcd_server_proposals_failed_total ",
    "etcd_server_proposals_pending ",
    "etcd_server_quota_backend_bytes 2147483648",
    "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}",
    "grpc_server_handling_seconds_bucket{grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\",le=",
    "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}",
    "process_resident_memory_bytes ",
    "etcd_network_active_peers{Local=\"OWN\",Remote=\"PEER\"} 1",
    "etcd_network_disconnected_peers_total{Local=\"OWN\",Remote=\"PEER\"}",
    "etcd_network_peer_received_failures_total{From=\"PEER\"}",
    "etcd_network_snapshot_send_success{To=\"PEER\"}",
    "etcd_server_is_learner 0",
    "etcd_server_id{server_id=\"OWN\"} 1",
    "etcd_cluster_version{cluster_version=\"3.6\"} 1",
];

/// The value of a metric in the `/metrics` output.
fn metric_value(metrics: &str, name: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_export_the_metrics_that_dashboards_use() {
    isopod_testkit::own_process!();
    let dir = tempfile::tempdir().unwrap();
    let shutdown = CancellationToken::new();
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let urls: Vec<String> =
        listeners.iter().map(|listener| format!("http://{}", listener.local_addr().unwrap())).collect();
    let initial_cluster: Vec<String> = (0..3).map(|n| format!("m{n}={}", urls[n])).collect();
    let (mut engines, mut clients) = (Vec::new(), Vec::new());
    for (n, listener) in listeners.into_iter().enumerate() {
        let initial = InitialCluster {
            name: format!("m{n}"),
            initial_cluster: initial_cluster.clone(),
            existing: false,
            token: "metrics".to_owned(),
            peer_urls: vec![urls[n].clone()],
        };
        let config = Config {
            name: initial.name.clone(),
            peer_urls: initial.peer_urls.clone(),
            ..Config::new(dir.path().join(&initial.name))
        };
        let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
        tokio::spawn(serve_peers(engine.clone(), vec![listener], None, shutdown.clone()));
        let client = TcpListener::bind("127.0.0.1:0").await.unwrap();
        clients.push(client.local_addr().unwrap());
        let served = Listeners { client: vec![client], metrics: Vec::new() };
        tokio::spawn(serve(engine.clone(), served, None, shutdown.clone()));
        engines.push(engine);
    }
    settled(&engines).await;
    for client in &clients {
        let store = grpc::connect(&[format!("http://{client}")], None).unwrap();
        store.put(PutRequest::new("k", "v")).await.unwrap();
        let _watch =
            store.watch(WatchCreateRequest::key("k", 1)).await.unwrap().next().await.unwrap().unwrap();
    }
    // All members run in one process and share a metrics registry; labels distinguish them.
    for (own, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let (own_id, peer_id) =
            (format!("{:x}", engines[own].member_id()), format!("{:x}", engines[peer].member_id()));
        let shown = |metrics: &str| {
            let missing =
                MIXIN_METRICS.iter().map(|name| name.replace("OWN", &own_id).replace("PEER", &peer_id));
            let mut missing: Vec<String> =
                missing.filter(|name| !metrics.lines().any(|line| line.starts_with(name))).collect();
            for counted in [
                format!("etcd_network_peer_sent_bytes_total{{To=\"{peer_id}\"}}"),
                format!("etcd_network_peer_received_bytes_total{{From=\"{peer_id}\"}}"),
                format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{peer_id}\"}}"),
            ] {
                if metric_value(metrics, &counted).is_none_or(|figure| figure == 0.0) {
                    missing.push(counted);
                }
            }
            missing
        };
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let metrics = http_get(clients[own], "/metrics").await;
            let missing = shown(&metrics);
            if missing.is_empty() {
                break;
            }
            assert!(tokio::time::Instant::now() < deadline, "missing: {missing:#?}\n{metrics}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    shutdown.cancel();
    for engine in engines {
        engine.stop().await;
    }
}

/// A member that was down while another joined must follow it as the leader without knowing it.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_member_follows_a_leader_that_joined_while_it_was_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut listeners = Vec::new();
    for _ in 0..4 {
        listeners.push(TcpListener::bind(isopod_testkit::reserved_address()).await.unwrap());
    }
    let urls: Vec<String> =
        listeners.iter().map(|listener| format!("http://{}", listener.local_addr().unwrap())).collect();
    let start = async |n: usize, listener: TcpListener, members: usize| {
        let config = Config {
            name: format!("m{n}"),
            peer_urls: vec![urls[n].clone()],
            strict_reconfig_check: false,
            ..Config::new(dir.path().join(n.to_string()))
        };
        let initial = InitialCluster {
            name: config.name.clone(),
            initial_cluster: (0..members).map(|n| format!("m{n}={}", urls[n])).collect(),
            existing: members == 4,
            token: "meanwhile".to_owned(),
            peer_urls: config.peer_urls.clone(),
        };
        let engine = open_member(config, initial.bootstrap(None).await.unwrap()).unwrap();
        let end = CancellationToken::new();
        let task = tokio::spawn(serve_peers(engine.clone(), vec![listener], None, end.clone()));
        (engine, end, task)
    };
    let mut listeners = listeners.into_iter();
    let mut members = Vec::new();
    for n in 0..3 {
        members.push(start(n, listeners.next().unwrap(), 3).await);
    }
    let engines = |members: &[(Arc<Engine>, CancellationToken, tokio::task::JoinHandle<()>)]| -> Vec<_> {
        members.iter().map(|(engine, ..)| engine.clone()).collect()
    };
    settled(&engines(&members)).await;
    members[0].0.put(PutRequest::new("a", "1")).await.unwrap();

    let (engine, end, task) = members.remove(0);
    end.cancel();
    task.await.unwrap();
    engine.stop().await;
    drop(engine);
    settled(&engines(&members)).await;
    let new = isopod_kv::Member { id: 4, peer_urls: vec![urls[3].clone()], ..Default::default() };
    members[0].0.change_membership(Change::Add(new)).await.unwrap();
    members.push(start(3, listeners.next().unwrap(), 4).await);
    settled(&engines(&members)).await;
    let leads = |(engine, ..): &&(Arc<Engine>, _, _)| engine.leader() == engine.member_id();
    // A transfer times out while the new member is catching up.
    let moved = async {
        while members.iter().any(|(engine, ..)| engine.leader() != 4) {
            if let Some((leader, ..)) = members.iter().find(leads) {
                let _ = leader.move_leader(4).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, moved).await.expect("the new member leads");

    let address = urls[0].trim_start_matches("http://").to_owned();
    members.push(start(0, TcpListener::bind(address).await.unwrap(), 3).await);
    let back = members.last().unwrap().0.clone();
    let written = tokio::time::timeout(TIMEOUT, back.put(PutRequest::new("a", "2"))).await.unwrap();
    written.unwrap();
    assert_eq!((back.leader(), back.members().len()), (4, 4));
    for (engine, end, _) in members {
        end.cancel();
        engine.stop().await;
    }
}
