//! Nodes with a pod each, in network namespaces.

use isopod_cri::{PodNetwork, PodNetworkRequest};
use isopod_network::wireguard::{self, UnreachableNode};
use isopod_network::{Config, Network, routes};
use isopod_testkit::eventually;
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, ProbeResult};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A node with one pod.
pub(crate) struct Node {
    pub(crate) machine: Arc<Netns>,
    pub(crate) pod: Arc<Netns>,
    number: u8,
    /// Whether it uses WireGuard.
    pub(crate) sealed: bool,
    pub(crate) forces_overlay: bool,
    /// The NAT router that it is behind.
    pub(crate) router: Option<IpAddr>,
    pub(crate) is_server: bool,
    pub(crate) directory: tempfile::TempDir,
    running: Option<(CancellationToken, JoinHandle<()>)>,
}

impl Node {
    pub(crate) fn new(api: &FakeApi, number: u8, address: &str) -> Self {
        let node = Self {
            machine: Arc::new(Netns::new()),
            pod: Arc::new(Netns::new()),
            number,
            sealed: false,
            forces_overlay: false,
            router: None,
            is_server: false,
            directory: tempfile::tempdir().unwrap(),
            running: None,
        };
        node.publish(api, address);
        node
    }

    pub(crate) fn ranges(&self) -> [String; 2] {
        [format!("10.42.{}.0/24", self.number), format!("fd42:0:0:{}::/64", self.number)]
    }

    /// The addresses of its pod.
    pub(crate) fn ips(&self) -> [IpAddr; 2] {
        [format!("10.42.{}.2", self.number), format!("fd42:0:0:{}::2", self.number)]
            .map(|ip| ip.parse().unwrap())
    }

    pub(crate) fn publish(&self, api: &FakeApi, address: &str) {
        let ranges = self.ranges();
        let mut metadata = json!({"name": format!("node-{}", self.number)});
        if self.is_server {
            metadata["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
        }
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}],
            "conditions": [{"type": "Ready", "status": "True"}]});
        api.put(
            "api/v1/nodes",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata,
                "spec": {"podCIDR": ranges[0], "podCIDRs": ranges}, "status": status}),
        );
    }

    /// Runs its pod network in its own namespace, on a thread that ends with it.
    pub(crate) fn start(&mut self, api: &FakeApi) {
        let shutdown = CancellationToken::new();
        let (machine, pod, api, stop) =
            (self.machine.clone(), self.pod.clone(), api.clone(), shutdown.clone());
        let (name, ranges) = (format!("node-{}", self.number), self.ranges().join(","));
        let config = Config {
            state_dir: self.directory.path().to_owned(),
            cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap(), "fd42::/48".parse().unwrap()],
            service_cidrs: vec!["10.43.0.0/16".parse().unwrap()],
            mtu: None,
            recorder: None,
        };
        let cluster_cidrs = config.cluster_cidrs.clone();
        let (state_dir, on, is_forced) = (config.state_dir.clone(), self.sealed, self.forces_overlay);
        let is_new = !self.directory.path().join("addresses").exists();
        let hidden = self.router.map(|router| UnreachableNode { router: Some(router) });
        let run = async move {
            let network = Network::start(config).await.unwrap();
            network.set_pod_cidr(&ranges).await.unwrap();
            let request = PodNetworkRequest {
                netns_path: pod.path(),
                namespace: "default".into(),
                name: "pod".into(),
                uid: "pod".into(),
                sandbox_id: "pod".into(),
                host_ports: vec![],
                annotations: Default::default(),
            };
            if is_new {
                network.attach(request).await.unwrap();
            }
            let (_, hidden) = watch::channel(hidden);
            let wireguard =
                wireguard::Config { client: api.client().into(), on, state_dir, endpoint: None, hidden };
            let overlay =
                Some(routes::OverlayConfig { is_forced, wireguard, routed: network.routed.clone() });
            let config = routes::Config { node_name: name, cluster_cidrs, overlay };
            routes::run(api.client().into(), config, stop).await.unwrap();
        };
        let thread = std::thread::spawn(move || {
            machine.within(|| {
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run);
            });
        });
        self.running = Some((shutdown, thread));
    }

    pub(crate) fn stop(&mut self) {
        if let Some((shutdown, thread)) = self.running.take() {
            shutdown.cancel();
            // The panic hook has already reported any panic.
            let _ = thread.join();
        }
    }

    pub(crate) fn serve(&self) {
        for ip in self.ips() {
            eventually("the pod has its addresses", LIMIT, || {
                self.pod.within(|| TcpListener::bind((ip, 9)).is_ok())
            })
            .unwrap();
            self.pod.serve_tcp((ip, 80).into(), &format!("pod-{}", self.number));
        }
    }

    /// Whether its pod reaches another's in both families, which sees its address.
    pub(crate) fn reaches(&self, other: &Node) -> bool {
        self.ips().into_iter().zip(other.ips()).all(|(own, to)| {
            let to = std::net::SocketAddr::new(to, 80).to_string();
            self.pod.ask_tcp(to) == ProbeResult::From(format!("pod-{}", other.number), own)
        })
    }

    pub(crate) fn route(&self, to: &Node) -> String {
        self.machine.run(&format!("ip route show {}", to.ranges()[0])).trim().to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Joins a machine to the router's switch, or to a link of its own.
pub(crate) fn connect(
    router: &Netns,
    port: &str,
    machine: &Netns,
    address: &str,
    gateway: &str,
    switched: bool,
) {
    router.join(port, &format!("{gateway}/24"), machine, "eth0", address);
    if switched {
        router.run(&format!("ip address flush dev {port}"));
        router.run(&format!("ip link set {port} master lan"));
    }
    machine.run(&format!("ip route add default via {gateway}"));
}

/// A large response arrives, whatever the path's MTU.
pub(crate) fn check_large_response(from: &Node, to: &Node) {
    let [at, _] = to.ips();
    let listener = to.pod.within(|| TcpListener::bind((at, 82))).unwrap();
    let mut client = from.pod.within(|| TcpStream::connect((at, 82))).unwrap();
    let sender = std::thread::spawn(move || client.write_all(&vec![7; 4 << 20]));
    let (mut stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let mut heard = Vec::new();
    stream.read_to_end(&mut heard).unwrap();
    sender.join().unwrap().unwrap();
    assert_eq!(heard.len(), 4 << 20);
}
