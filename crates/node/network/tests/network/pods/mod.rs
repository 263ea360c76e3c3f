//! The pod network with real links and packets, each test in namespaces of its own. Needs root.

mod burst;
mod host_ports;
mod keep;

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

/// Runs an async test with threads that forward while it asks; what it starts has ended when this returns.
fn block_on_new_runtime(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(test);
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
fn restart_removes_the_neighbour_entries_that_have_no_pod() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (a, b, outside) = (Netns::new(), Netns::new(), Netns::new());
        Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        {
            let network = started(dir.path()).await;
            network.attach(request(&a, "a")).await.unwrap();
            network.attach(request(&b, "b")).await.unwrap();
        }
        // One whose lease is gone, and one of the administrator's.
        run("ip neighbour add 10.42.0.9 lladdr 0a:58:0a:2a:00:09 dev isopod0 nud permanent");
        run("ip neighbour add 192.0.2.7 lladdr 02:00:00:00:00:07 dev up0 nud permanent");
        let network = started(dir.path()).await;
        network.reconcile(&BTreeSet::from(["a".to_owned()])).await.unwrap();
        let entries = run("ip neighbour show nud permanent");
        let left: BTreeSet<&str> = entries.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(left, BTreeSet::from(["10.42.0.2", "fd42::2", "192.0.2.7"]));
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
