//! The pod network with real links and packets, each test in namespaces of its own. Needs root.

use isopod_cri::v1::Protocol;
use isopod_cri::{HostPort, PodNetwork, PodNetworkRequest};
use isopod_network::{Config, Network, purge};
use isopod_testkit::netns::{Netns, ProbeResult, ask_tcp, isolated, run};
use isopod_testkit::{eventually, refuse_netfilter};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket,
    sockopt,
};
use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

/// Runs an async test inside a namespace of its own.
fn on_a_node<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send) {
    isolated(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test());
    });
}

fn config(dir: &Path) -> Config {
    Config {
        state_dir: dir.to_owned(),
        cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap(), "fd42::/48".parse().unwrap()],
        service_cidrs: vec!["10.43.0.0/16".parse().unwrap()],
        mtu: None,
        recorder: None,
    }
}

fn request(netns: &Netns, id: &str) -> PodNetworkRequest {
    PodNetworkRequest {
        netns_path: netns.path(),
        namespace: "default".into(),
        name: id.into(),
        uid: format!("uid-{id}"),
        sandbox_id: id.into(),
        host_ports: vec![],
        annotations: Default::default(),
    }
}

fn host_port(port: u16, host_ip: Option<&str>) -> HostPort {
    HostPort {
        protocol: Protocol::Tcp,
        container_port: 80,
        host_port: port,
        host_ip: host_ip.map(|ip| ip.parse().unwrap()),
    }
}

async fn started(dir: &Path) -> std::sync::Arc<Network> {
    let network = Network::start(config(dir)).await.unwrap();
    network.set_pod_cidr("10.42.0.0/24,fd42:0:0:0::/64").await.unwrap();
    network
}

#[test]
fn added_service_cidrs_are_routed_and_not_masqueraded() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let routes = || run("ip -4 route") + &run("ip -6 route");
        let cidrs: Vec<ipnet::IpNet> =
            ["10.43.0.0/16", "10.96.0.0/24", "fd96::/112"].iter().map(|cidr| cidr.parse().unwrap()).collect();
        network.set_service_cidrs(&cidrs).await.unwrap();
        for cidr in ["10.96.0.0/24", "fd96::/112"] {
            assert!(routes().contains(cidr) && run("nft list ruleset").contains(cidr), "{cidr}");
        }
        network.set_service_cidrs(&cidrs[..1]).await.unwrap();
        assert!(
            routes().contains("10.43.0.0/16") && !routes().contains("10.96.") && !routes().contains("fd96:")
        );
        assert!(!run("nft list ruleset").contains("10.96."));
    });
}

#[test]
fn pods_reach_pods_node_and_outside() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let outside = Netns::new();
        let node = Netns::current();
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip route add default via 192.0.2.9");
        run("ip link set up0 mtu 1400");
        outside.serve_tcp("192.0.2.9:80".parse().unwrap(), "outside");
        node.serve_tcp("0.0.0.0:7000".parse().unwrap(), "node");

        let network = started(dir.path()).await;
        let (a, b) = (Netns::new(), Netns::new());
        let a_ips = network.attach(request(&a, "a")).await.unwrap();
        let b_ips = network.attach(request(&b, "b")).await.unwrap();
        assert_eq!(a_ips, ["10.42.0.2".parse::<IpAddr>().unwrap(), "fd42::2".parse().unwrap()]);
        b.serve_tcp("10.42.0.3:80".parse().unwrap(), "b");
        b.serve_tcp("[fd42::3]:80".parse().unwrap(), "b6");

        let from = |name: &str, ip: IpAddr| ProbeResult::From(name.into(), ip);
        assert_eq!(a.ask_tcp("10.42.0.3:80"), from("b", a_ips[0]));
        assert_eq!(a.ask_tcp("[fd42::3]:80"), from("b6", a_ips[1]));
        assert_eq!(ask_tcp("10.42.0.3:80"), from("b", "10.42.0.1".parse().unwrap()));
        assert_eq!(a.ask_tcp("10.42.0.1:7000"), from("node", a_ips[0]));
        assert_eq!(a.ask_tcp("192.0.2.1:7000"), from("node", a_ips[0]));
        // What leaves the cluster shows the node's address.
        assert_eq!(a.ask_tcp("192.0.2.9:80"), from("outside", "192.0.2.1".parse().unwrap()));
        assert!(a.run("ip link show eth0").contains("mtu 1400"));
        assert!(a.run("ip -4 route").contains("default via 10.42.0.1"));
        // With a link-local address, a pod could reach its neighbours bypassing the node and its policies.
        assert_eq!(a.run("ip -6 -oneline address show dev eth0 scope link"), "");

        network.detach(request(&b, "b")).await.unwrap();
        network.detach(request(&b, "b")).await.unwrap();
        assert_eq!(ask_tcp("10.42.0.3:80").server(), None);
        assert_eq!(b_ips.len(), 2);
    });
}

/// What the pod network has set on the host, without the links' carrier, which the kernel reports late.
fn host_state() -> Vec<String> {
    let commands = [
        "ip -brief address show isopod0 up scope global",
        "ip -brief link show isopod0",
        "ip -brief link show master isopod0 up",
        "ip -brief neighbour show nud permanent",
        "cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding",
    ];
    let output = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        String::from_utf8(std::process::Command::new(words[0]).args(&words[1..]).output().unwrap().stdout)
            .unwrap()
    };
    let is_setting =
        |word: &&str| !word.starts_with('<') && !["UP", "DOWN", "UNKNOWN", "LOWERLAYERDOWN"].contains(word);
    let settings = |line: &str| line.split_whitespace().filter(is_setting).collect::<Vec<_>>().join(" ");
    let mut lines: Vec<String> = commands.map(output).concat().lines().map(settings).collect();
    let routes = output("ip -4 route") + &output("ip -6 route");
    let routes = routes.lines().filter(|route| !route.starts_with("fe80:"));
    lines.extend(routes.map(|route| route.split(' ').take(3).collect::<Vec<_>>().join(" ")));
    lines.sort();
    lines
}

#[test]
fn links_addresses_routes_and_sysctls_return_after_their_removal() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        network.set_service_cidrs(&["10.96.0.0/24".parse().unwrap()]).await.unwrap();
        let (a, b) = (Netns::new(), Netns::new());
        network.attach(request(&a, "a")).await.unwrap();
        network.attach(request(&b, "b")).await.unwrap();
        b.serve_tcp("[::]:80".parse().unwrap(), "b");
        let link = isopod_network::addresses::link_name("b");
        let keeper = network.clone();
        tokio::spawn(async move { keeper.keep_host().await });
        let intact = host_state();
        let is_restored = || {
            let is_reached = |address| a.ask_tcp(address).server() == Some("b");
            host_state() == intact && is_reached("10.42.0.3:80") && is_reached("[fd42::3]:80")
        };
        // It subscribes.
        tokio::task::yield_now().await;
        for damage in [
            "ip link delete isopod0",
            "ip link set isopod0 down",
            "ip link set isopod0 address 02:00:00:00:00:01",
            "ip address flush dev isopod0",
            "ip route delete 10.43.0.0/16",
            "ip route delete 10.96.0.0/24",
            "ip route delete 10.42.0.0/24",
            &format!("ip link set {link} nomaster"),
            &format!("ip link set {link} down"),
            "sysctl -qw net.ipv4.ip_forward=0",
            "sysctl -qw net.ipv6.conf.all.forwarding=0",
        ] {
            run(damage);
            assert_ne!(host_state(), intact, "{damage}");
            let restored = tokio::time::timeout(Duration::from_secs(60), async {
                while !is_restored() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            });
            assert!(restored.await.is_ok(), "{damage}: {:#?} instead of {intact:#?}", host_state());
        }
        run(&format!("ip link delete {link}"));
        assert_eq!(network.disconnected_sandboxes().await.unwrap(), BTreeSet::from(["b".to_owned()]));
    });
}

/// The gateway is added to the existing rules, since a full rewrite would dominate the startup time.
#[test]
fn gateway_is_added_without_rewriting_the_table() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let handle = || {
            let table = run("nft -a list table bridge isopod-net");
            table.lines().next().expect("a table").to_owned()
        };
        let network = Network::start(config(dir.path())).await.unwrap();
        let before = handle();
        assert!(before.contains("# handle"), "{before}");
        network.set_pod_cidr("10.42.0.0/24").await.unwrap();
        assert_eq!(handle(), before);
        assert!(run("nft list set bridge isopod-net gateways").contains("0a:58:0a:2a:00:01"));
    });
}

#[test]
fn host_ports_lead_to_the_pod() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let outside = Netns::new();
        let node = Netns::current();
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip address add 192.0.2.2/24 dev up0");
        let network = started(dir.path()).await;
        let (a, b, c) = (Netns::new(), Netns::new(), Netns::new());
        let mut wanted = request(&a, "a");
        wanted.host_ports = vec![host_port(8080, None), host_port(8081, Some("192.0.2.2"))];
        network.attach(wanted.clone()).await.unwrap();
        a.serve_tcp("10.42.0.2:80".parse().unwrap(), "a");
        network.attach(request(&b, "b")).await.unwrap();

        for client in [&outside, &node, &b, &a] {
            assert_eq!(client.ask_tcp("192.0.2.1:8080").server(), Some("a"));
            assert_eq!(client.ask_tcp("192.0.2.2:8081").server(), Some("a"));
            assert_eq!(client.ask_tcp("192.0.2.1:8081"), ProbeResult::Refused);
        }
        assert_eq!(
            outside.ask_tcp("192.0.2.1:8080"),
            ProbeResult::From("a".into(), "192.0.2.9".parse().unwrap())
        );
        assert_eq!(ask_tcp("127.0.0.1:8080").server(), Some("a"));
        assert_eq!(ask_tcp("127.0.0.1:8081"), ProbeResult::Refused);
        // From another of the node's addresses loopback leads there, as the conformance tests want it.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("192.0.2.1:0".parse().unwrap()).unwrap();
        let mut stream = socket.connect("127.0.0.1:8080".parse().unwrap()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "a 192.0.2.1\n");

        let mut clashing = request(&c, "c");
        clashing.host_ports = vec![host_port(8081, None)];
        let error = network.attach(clashing.clone()).await.unwrap_err();
        assert!(error.message.contains("TCP/8081 is already used by pod default/a"), "{error:?}");

        network.detach(wanted).await.unwrap();
        assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::Refused);
        network.attach(clashing).await.unwrap();
    });
}

#[test]
fn host_ports_on_loopback_yield_to_host_processes_and_survive_a_restart() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let taken = std::net::TcpListener::bind("0.0.0.0:8082").unwrap();
        let network = started(dir.path()).await;
        let a = Netns::new();
        let mut wanted = request(&a, "a");
        wanted.host_ports =
            vec![host_port(8080, Some("127.0.0.1")), host_port(8081, None), host_port(8082, None)];
        network.attach(wanted.clone()).await.unwrap();
        a.serve_tcp("10.42.0.2:80".parse().unwrap(), "a");
        drop((network, taken));

        let network = started(dir.path()).await;
        assert_eq!(ask_tcp("127.0.0.1:8080").server(), Some("a"));
        assert_eq!(ask_tcp("127.0.0.1:8081").server(), Some("a"));
        assert_eq!(ask_tcp("127.0.0.1:8082"), ProbeResult::Refused, "it stays free for the host process");
        network.detach(wanted).await.unwrap();
        assert_eq!(ask_tcp("127.0.0.1:8080"), ProbeResult::Refused);
    });
}

/// Runs an async test with threads that forward while it asks; what it starts has ended when this returns.
fn block_on_new_runtime(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(test);
}

#[test]
fn without_nftables_pods_are_reached_and_host_ports_forwarded() {
    isolated(|| {
        refuse_netfilter().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (outside, node) = (Netns::new(), Netns::current());
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip address add 192.0.2.2/24 dev up0");
        let (a, b, c) = (Netns::new(), Netns::new(), Netns::new());
        block_on_new_runtime(async {
            let network = started(dir.path()).await;
            assert!(
                isopod_network::without_nftables(dir.path())
                    .unwrap()
                    .starts_with("cannot reach nftables over netlink: ")
            );
            let mut wanted = request(&a, "a");
            let udp = |at| HostPort { protocol: Protocol::Udp, ..host_port(8080, at) };
            wanted.host_ports = vec![
                host_port(8080, None),
                host_port(8081, Some("192.0.2.2")),
                udp(Some("0.0.0.0")),
                udp(Some("::")),
            ];
            let ips = network.attach(wanted.clone()).await.unwrap();
            a.serve_tcp("10.42.0.2:80".parse().unwrap(), "a");
            a.serve_udp("10.42.0.2:80".parse().unwrap(), "a");
            a.serve_udp("[fd42::2]:80".parse().unwrap(), "a6");
            network.attach(request(&b, "b")).await.unwrap();
            for client in [&outside, &node, &b, &a] {
                assert_eq!(client.ask_tcp("192.0.2.1:8080").server(), Some("a"));
                assert_eq!(client.ask_tcp("192.0.2.2:8081").server(), Some("a"));
                assert_eq!(client.ask_tcp("192.0.2.1:8081"), ProbeResult::Refused);
                // The answer comes from the address that was asked, though it is not the node's first.
                assert_eq!(client.ask_udp("192.0.2.2:8080").server(), Some("a"));
            }
            // The kernel takes in addresses of IPv6 a moment after it has said so, and datagrams are not sent again.
            let answers = || b.ask_udp("[fd42::1]:8080").server() == Some("a6");
            eventually("the port answers by IPv6", Duration::from_secs(30), answers).unwrap();

            // Who routes the pods' range here is reached, and sees the pod.
            outside.run("ip route add 10.42.0.0/24 via 192.0.2.1");
            outside.serve_tcp("192.0.2.9:80".parse().unwrap(), "outside");
            assert_eq!(a.ask_tcp("192.0.2.9:80"), ProbeResult::From("outside".into(), ips[0]));

            // A port that is in use is reported, and leaves no state behind.
            node.serve_tcp("0.0.0.0:7000".parse().unwrap(), "node");
            let mut refused = request(&c, "c");
            refused.host_ports = vec![host_port(7002, None), host_port(7000, None)];
            let error = network.attach(refused).await.unwrap_err();
            let reason = "host port TCP/7000: Address already in use";
            assert!(error.message.starts_with(reason), "{error:?}");
            assert_eq!(ask_tcp("192.0.2.1:7002"), ProbeResult::Refused);

            // The next pod has the ports at once.
            network.detach(wanted.clone()).await.unwrap();
            assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::Refused);
            let next = PodNetworkRequest { host_ports: wanted.host_ports, ..request(&c, "next") };
            let ips = network.attach(next).await.unwrap();
            c.serve_tcp((ips[0], 80).into(), "next");
            assert_eq!(outside.ask_tcp("192.0.2.1:8080").server(), Some("next"));
        });
        // A new process forwards the ports again, except those in use or whose sandbox is gone.
        node.serve_tcp("192.0.2.2:8081".parse().unwrap(), "node");
        block_on_new_runtime(async {
            let network = started(dir.path()).await;
            assert_eq!(outside.ask_tcp("192.0.2.2:8081").server(), Some("node"));
            assert_eq!(outside.ask_tcp("192.0.2.1:8080").server(), Some("next"));
            network.reconcile(&BTreeSet::new()).await.unwrap();
            assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::Refused);
            drop(network);
            purge(dir.path()).await.unwrap();
            assert!(!dir.path().exists());
        });
    });
}

/// Takes the program `nft` away from the calling thread and from what it starts.
fn hide_nft() {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    run("mount --make-rprivate /");
    run("mount --bind /dev/null /usr/sbin/nft");
}

#[test]
fn rules_are_taken_over_without_the_nft_program() {
    isolated(|| {
        let dir = tempfile::tempdir().unwrap();
        let (outside, node) = (Netns::new(), Netns::current());
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        let a = Netns::new();
        block_on_new_runtime(async {
            let network = started(dir.path()).await;
            let mut wanted = request(&a, "a");
            wanted.host_ports = vec![host_port(8080, None)];
            network.attach(wanted).await.unwrap();
            a.serve_tcp("10.42.0.2:80".parse().unwrap(), "a");
            let client = "192.0.2.9".parse().unwrap();
            assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::From("a".into(), client));
        });
        hide_nft();
        block_on_new_runtime(async {
            let _network = started(dir.path()).await;
            let client = "192.0.2.9".parse().unwrap();
            assert_eq!(outside.ask_tcp("192.0.2.1:8080"), ProbeResult::From("a".into(), client));
        });
    });
}

/// Asks by a socket that is kept, as a client of statsd or syslog does; answers the server's name.
fn query_with_socket(socket: &UdpSocket, to: &str) -> String {
    socket.send_to(b"?", to).unwrap();
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).unwrap();
    String::from_utf8_lossy(&buffer[..length]).split(' ').next().unwrap().to_owned()
}

#[test]
fn a_udp_client_follows_the_host_port_to_the_next_pod() {
    isolated(|| block_on_new_runtime(udp_client_of_two_pods()));
}

#[test]
fn a_udp_client_follows_the_host_port_without_nftables_too() {
    isolated(|| {
        refuse_netfilter().unwrap();
        block_on_new_runtime(udp_client_of_two_pods());
    });
}

async fn udp_client_of_two_pods() {
    let dir = tempfile::tempdir().unwrap();
    let outside = Netns::new();
    Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
    let network = started(dir.path()).await;
    let client = outside.within(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let port = HostPort { protocol: Protocol::Udp, ..host_port(8125, None) };
    let (a, b) = (Netns::new(), Netns::new());
    let (mut first, mut second) = (request(&a, "a"), request(&b, "b"));
    first.host_ports = vec![port.clone()];
    second.host_ports = vec![port];

    // While there is no pod, the node itself is tracked as who should answer.
    client.send_to(b"?", "192.0.2.1:8125").unwrap();
    network.attach(first.clone()).await.unwrap();
    a.serve_udp("10.42.0.2:80".parse().unwrap(), "a");
    assert_eq!(query_with_socket(&client, "192.0.2.1:8125"), "a");
    network.detach(first).await.unwrap();
    client.send_to(b"?", "192.0.2.1:8125").unwrap();
    network.attach(second).await.unwrap();
    b.serve_udp("10.42.0.3:80".parse().unwrap(), "b");
    assert_eq!(query_with_socket(&client, "192.0.2.1:8125"), "b");
}

/// Tells the machine at the other end of `link` that this one is a router.
fn advertise(router: &Netns, link: &str, to: Ipv6Addr) {
    router.within(|| {
        let socket =
            socket(AddressFamily::Inet6, SockType::Raw, SockFlag::empty(), SockProtocol::IcmpV6).unwrap();
        // Router advertisements with a lower hop limit are ignored.
        setsockopt(&socket, sockopt::Ipv6Ttl, &255).unwrap();
        let to = SocketAddrV6::new(to, 0, 0, nix::net::if_::if_nametoindex(link).unwrap());
        // Type, code, checksum (filled in by the kernel), hop limit, flags, half an hour's validity, no timers.
        let message = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
        sendto(socket.as_raw_fd(), &message, &SockaddrIn6::from(to), MsgFlags::empty()).unwrap();
    });
}

#[test]
fn ipv6_default_route_from_router_advertisements_survives_forwarding() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let outside = Netns::new();
        let node = Netns::current();
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip address add fe80::1/64 dev up0 nodad");
        outside.run("ip address add fe80::9/64 dev eth0 nodad");
        advertise(&outside, "eth0", "fe80::1".parse().unwrap());
        let learnt = || run("ip -6 route show default").contains("via fe80::9 dev up0 proto ra");
        eventually("the router is known", Duration::from_secs(10), learnt).unwrap();

        let _network = started(dir.path()).await;
        assert_eq!(run("cat /proc/sys/net/ipv6/conf/all/forwarding"), "1\n");
        assert!(learnt());
        // A pod's router advertisements are ignored.
        assert_eq!(run("cat /proc/sys/net/ipv6/conf/isopod0/accept_ra"), "0\n");
    });
}

/// Rejections must not be lost to the ICMP rate limit, which redirects also count against.
#[test]
fn icmp_rejections_to_a_pod_are_not_rate_limited() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let a = Netns::new();
        network.attach(request(&a, "a")).await.unwrap();
        run("nft add table ip refusing");
        run("nft add chain ip refusing forward { type filter hook forward priority 0 ; }");
        run("nft add rule ip refusing forward ip daddr 10.43.0.9 reject");
        for _ in 0..4 {
            assert_eq!(a.ask_tcp("10.43.0.9:80"), ProbeResult::Refused);
        }
    });
}

#[test]
fn restart_adopts_existing_pods_and_purge_leaves_nothing() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("network");
        let (a, b, c) = (Netns::new(), Netns::new(), Netns::new());
        {
            let network = Network::start(config(&state)).await.unwrap();
            assert!(network.ready().await.is_err());
            let error = network.attach(request(&a, "a")).await.unwrap_err();
            assert!(error.message.contains("no pod CIDR yet"), "{error:?}");
            network.set_pod_cidr("10.42.7.0/24").await.unwrap();
            let mut wanted = request(&a, "a");
            wanted.host_ports = vec![host_port(8080, None)];
            network.attach(wanted).await.unwrap();
            network.attach(request(&b, "b")).await.unwrap();
        }
        a.serve_tcp("10.42.7.2:80".parse().unwrap(), "a");

        let network = Network::start(config(&state)).await.unwrap();
        network.ready().await.unwrap();
        assert_eq!(network.wait_ready().await, ["10.42.7.1".parse::<IpAddr>().unwrap()]);
        network.reconcile(&BTreeSet::from(["a".to_owned()])).await.unwrap();
        assert_eq!(ask_tcp("10.42.7.2:80").server(), Some("a"));
        assert_eq!(ask_tcp("10.42.7.1:8080").server(), Some("a"));
        // The pod's neighbour entry survives; for IPv6 the kernel could not resolve it again.
        assert!(run("ip neighbour show 10.42.7.2 nud permanent").contains("isopod0"));
        assert!(!b.run("ip link").contains("eth0"));
        // Attaching the same sandbox again is a retry, not an error.
        network.attach(request(&c, "c")).await.unwrap();
        network.detach(request(&c, "c")).await.unwrap();
        let again = network.attach(request(&c, "c")).await.unwrap();
        assert_eq!(network.attach(request(&c, "c")).await.unwrap().len(), again.len());

        purge(&state).await.unwrap();
        purge(&state).await.unwrap();
        assert!(!state.exists());
        assert!(!run("ip link").contains("isopod"));
        assert!(!run("ip route").contains("118"));
        assert!(!run("nft list tables").contains("isopod"));
    });
}

#[test]
fn loopback_is_not_reachable_from_outside() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let outside = Netns::new();
        let node = Netns::current();
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        node.serve_tcp("127.0.0.1:7000".parse().unwrap(), "secret");
        let _network = started(dir.path()).await;
        // An administrator's mistake that would open loopback to the link.
        run("sysctl -qw net.ipv4.conf.all.route_localnet=1");
        outside.run("sysctl -qw net.ipv4.conf.all.route_localnet=1");
        outside.run("ip route del table local 127.0.0.0/8 dev lo");
        outside.run("ip route del table local 127.0.0.1 dev lo");
        outside.run("ip route add 127.0.0.1/32 via 192.0.2.1 src 192.0.2.9");
        assert_eq!(outside.ask_tcp("127.0.0.1:7000").server(), None);
        assert_eq!(ask_tcp("127.0.0.1:7000").server(), Some("secret"));
    });
}

/// Sends from `pod` with the source `from`, then with its own. Returns the source that the server at `to` saw first.
fn first_source_seen(server: &UdpSocket, pod: &Netns, from: &str, own: IpAddr) -> IpAddr {
    let to = server.local_addr().unwrap();
    for from in [from.parse().unwrap(), own] {
        pod.within(|| UdpSocket::bind((from, 0)).unwrap().send_to(b"?", to).unwrap());
    }
    let (_, heard) = server.recv_from(&mut [0; 8]).unwrap();
    heard.ip()
}

/// The pod's kernel spoofs the addresses, as a program with `NET_RAW` could.
#[test]
fn pod_cannot_spoof_its_source_address() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        // Bridged packets then pass no rule of IP's, as on most machines.
        run("sysctl -qw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0");
        let (a, b) = (Netns::new(), Netns::new());
        let own = network.attach(request(&a, "a")).await.unwrap();
        network.attach(request(&b, "b")).await.unwrap();
        // A new process takes the rules over.
        drop(network);
        let network = started(dir.path()).await;
        let c = Netns::new();
        network.attach(request(&c, "c")).await.unwrap();
        for (forged, server, own) in
            [("10.42.0.3", "10.42.0.4:53", own[0]), ("fd42::3", "[fd42::4]:53", own[1])]
        {
            let server = c.within(|| UdpSocket::bind(server).unwrap());
            server.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let bits = if forged.contains(':') { 128 } else { 32 };
            a.run(&format!("ip address add {forged}/{bits} dev eth0 nodad"));
            assert_eq!(first_source_seen(&server, &a, forged, own), own);
            // Not to the neighbour's link address either, past the node.
            a.run(&format!("ip address del {forged}/{bits} dev eth0"));
            let neighbour = server.local_addr().unwrap().ip();
            a.run(&format!("ip neighbour replace {neighbour} lladdr 0a:58:0a:2a:00:04 dev eth0"));
            a.run(&format!("ip route add {neighbour} dev eth0"));
            a.within(|| {
                UdpSocket::bind((own, 0)).unwrap().send_to(b"past", server.local_addr().unwrap()).unwrap()
            });
            a.run(&format!("ip route del {neighbour} dev eth0"));
            a.within(|| {
                UdpSocket::bind((own, 0)).unwrap().send_to(b"by", server.local_addr().unwrap()).unwrap()
            });
            let mut heard = [0; 8];
            let length = server.recv(&mut heard).unwrap();
            assert_eq!(&heard[..length], b"by");
        }
    });
}

#[test]
fn pod_cannot_divert_traffic_by_spoofing_a_mac_address() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let (a, b) = (Netns::new(), Netns::new());
        network.attach(request(&a, "a")).await.unwrap();
        network.attach(request(&b, "b")).await.unwrap();
        b.serve_tcp("10.42.0.3:80".parse().unwrap(), "b");
        a.run("ip link set eth0 address 0a:58:0a:2a:00:03");
        a.within(|| UdpSocket::bind("10.42.0.2:0").unwrap().send_to(b"me", "10.42.0.1:9").unwrap());
        assert_eq!(ask_tcp("10.42.0.3:80").server(), Some("b"));
    });
}
