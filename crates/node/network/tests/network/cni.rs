//! Tests with the CNI plugins of Debian's containernetworking-plugins. Needs root and `scripts/install-deps`.

use isopod_cri::v1::Protocol;
use isopod_cri::{HostPort, PodNetwork, PodNetworkRequest};
use isopod_network::cni::{Cni, Config};
use isopod_testkit::eventually;
use isopod_testkit::netns::{Netns, ProbeResult, isolated, run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

const PLUGINS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/tools/cni/usr/lib/cni");

fn config(dir: &Path) -> Config {
    Config { configuration: dir.join("net.d"), plugins: vec![PLUGINS.into()], state_dir: dir.join("state") }
}

fn request(netns: &Netns, id: &str) -> PodNetworkRequest {
    PodNetworkRequest {
        netns_path: netns.path().replace("self", &std::process::id().to_string()),
        namespace: "default".into(),
        name: id.into(),
        uid: format!("uid-{id}"),
        sandbox_id: id.into(),
        host_ports: vec![],
        annotations: Default::default(),
    }
}

/// A bridge with addresses of both families, and host ports.
fn chain(dir: &Path) -> Value {
    let ranges = json!([[{"subnet": "10.88.0.0/24"}], [{"subnet": "fd88::/64"}]]);
    let ipam = json!({"type": "host-local", "dataDir": dir.join("addresses"), "ranges": ranges,
        "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]});
    json!({"cniVersion": "1.1.0", "name": "pods", "plugins": [
        {"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true, "ipam": ipam},
        {"type": "portmap", "backend": "nftables", "capabilities": {"portMappings": true}},
        {"type": "bandwidth", "capabilities": {"bandwidth": true}}]})
}

/// Addresses that the plugins hold.
fn allocated_addresses(dir: &Path) -> BTreeSet<String> {
    let names = std::fs::read_dir(dir.join("addresses/pods")).into_iter().flatten().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("10.") || name.starts_with("fd")).collect()
}

/// Waits for what the network's tasks do.
async fn until(what: &str, check: impl Fn() -> bool) {
    let wait = async {
        while !check() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), wait).await.expect(what);
}

async fn on_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let outside = Netns::new();
    Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
    let (a, b, c) = (Netns::new(), Netns::new(), Netns::new());
    let network = Cni::open(config(dir)).unwrap();
    let error = network.ready().await.unwrap_err();
    assert!(error.message.starts_with("cni plugin not initialized"), "{error:?}");

    std::fs::create_dir(dir.join("net.d")).unwrap();
    std::fs::write(dir.join("net.d/10-pods.conflist"), chain(dir).to_string()).unwrap();
    network.ready().await.unwrap();
    let mut wanted = request(&a, "a");
    wanted.host_ports =
        vec![HostPort { protocol: Protocol::Tcp, container_port: 80, host_port: 8080, host_ip: None }];
    wanted.annotations = [("kubernetes.io/ingress-bandwidth".into(), "10M".into())].into();
    let a_ips = network.attach(wanted.clone()).await.unwrap();
    let b_ips = network.attach(request(&b, "b")).await.unwrap();
    assert_eq!(a_ips.len(), 2);
    for (from, to) in a_ips.iter().zip(&b_ips) {
        let listens = || b.within(|| TcpListener::bind((*to, 9)).is_ok());
        eventually("the pod has its address", Duration::from_secs(30), listens).unwrap();
        b.serve_tcp((*to, 80).into(), "b");
        assert_eq!(
            a.ask_tcp(std::net::SocketAddr::new(*to, 80).to_string()),
            ProbeResult::From("b".into(), *from)
        );
    }
    a.serve_tcp((a_ips[0], 80).into(), "a");
    assert_eq!(outside.ask_tcp("192.0.2.1:8080").server(), Some("a"));
    assert!(a.run("ip link show lo").contains("LOOPBACK,UP"));

    assert!(run("tc qdisc show").contains("rate 10Mbit"));

    network.detach(request(&b, "b")).await.unwrap();
    network.detach(request(&b, "b")).await.unwrap();
    assert!(!b.run("ip link").contains("eth0"));
    assert_eq!(allocated_addresses(dir), a_ips.iter().map(ToString::to_string).collect());

    // What one plugin did is undone when the next one cannot do its part.
    let mut broken = chain(dir);
    broken["plugins"][1]["type"] = "absent".into();
    std::fs::write(dir.join("net.d/05-broken.conflist"), broken.to_string()).unwrap();
    let error = network.attach(request(&c, "c")).await.unwrap_err();
    assert!(error.message.starts_with("network plugin absent: binary not found in"), "{error:?}");
    assert!(network.ready().await.is_err());
    std::fs::remove_file(dir.join("net.d/05-broken.conflist")).unwrap();

    // A new process adopts the state and frees orphaned attachments.
    let network = Cni::open(config(dir)).unwrap();
    network.reconcile(&["a".to_owned()].into()).await;
    assert_eq!(allocated_addresses(dir), a_ips.iter().map(ToString::to_string).collect());
    assert_eq!(network.attached().iter().map(|pod| pod.ips()).collect::<Vec<_>>(), [a_ips]);
    network.reconcile(&BTreeSet::new()).await;
    until("the record is removed", || !dir.join("state/a.json").exists()).await;
    assert_eq!(allocated_addresses(dir), BTreeSet::new());
    assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::Refused);
    assert!(network.attached().is_empty() && !run("ip link").contains("veth"));
}

#[test]
fn pods_are_networked_by_debians_cni_plugins() {
    isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(on_a_node());
    });
}

/// A plugin that fails while the file `NAME.broken` exists, and whose DEL logs the namespace that it got.
const SCRIPT: &str = r#"#!/bin/sh
cat >/dev/null
[ $CNI_COMMAND = DEL ] && echo "[${CNI_NETNS-unset}]" >>$0.log
[ -e $0.broken ] && exit 1
case $CNI_COMMAND in
ADD) touch $0.$CNI_CONTAINERID; echo '{"cniVersion":"0.3.1"}' ;;
DEL) rm -f $0.$CNI_CONTAINERID ;;
esac
"#;

async fn with_a_plugin_that_fails() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    std::fs::write(at("script"), SCRIPT).unwrap();
    // Copied by another process: a file that a fork of this one has open for writing cannot be executed.
    for name in ["old", "new"] {
        run(&format!("install {} {}", at("script").display(), at(name).display()));
    }
    let select = |plugin: &str| {
        let list = json!({"cniVersion": "0.3.1", "name": "n", "plugins": [{"type": plugin}]});
        std::fs::write(at("n.conflist"), list.to_string()).unwrap();
    };
    let config = Config { configuration: at(""), plugins: vec![at("")], state_dir: at("state") };
    let (netns, network) = (Netns::new(), Cni::open(config.clone()).unwrap());
    select("old");
    std::os::unix::fs::symlink(request(&netns, "").netns_path, at("netns")).unwrap();
    let pinned = PodNetworkRequest { netns_path: at("netns").display().to_string(), ..request(&netns, "a") };
    network.attach(pinned).await.unwrap();

    // The node stops, and starts again without the namespace and the plugin's agent.
    std::fs::write(at("old.broken"), "").unwrap();
    assert_eq!(network.detach_all().await.into_iter().map(|(pod, _)| pod).collect::<Vec<_>>(), ["default/a"]);
    std::fs::remove_file(at("netns")).unwrap();
    let network = Cni::open(config).unwrap();
    network.reconcile(&BTreeSet::new()).await;
    assert!(network.attached().is_empty());
    let log = || std::fs::read_to_string(at("old.log")).unwrap();
    until("DEL is repeated", || log().starts_with(&format!("[{}]\n[]\n[]\n", at("netns").display()))).await;
    std::fs::remove_file(at("old.broken")).unwrap();
    until("DEL succeeds", || !at("old.a").exists()).await;

    // Another configuration frees the pods of the old one. What its plugin holds is released when it works again.
    network.attach(request(&netns, "b")).await.unwrap();
    std::fs::write(at("old.broken"), "").unwrap();
    network.attach(request(&netns, "c")).await.unwrap_err();
    network.detach(request(&netns, "b")).await.unwrap_err();
    select("new");
    for id in ["b", "c"] {
        network.detach(request(&netns, id)).await.unwrap();
    }
    assert!(at("old.b").exists() && !at("state/c.json").exists());
    std::fs::remove_file(at("old.broken")).unwrap();
    until("DEL succeeds", || !at("old.b").exists() && !at("state/b.json").exists()).await;
}

#[test]
fn a_failed_del_is_repeated_until_it_succeeds() {
    isolated(|| {
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        executor.block_on(with_a_plugin_that_fails());
    });
}
