//! Host ports: by rules, on loopback, in userspace, and for UDP clients.

use super::*;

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

#[test]
fn a_udp_flow_that_began_while_the_rules_were_missing_reaches_its_pod_after_a_start() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (outside, a) = (Netns::new(), Netns::new());
        Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        let mut wanted = request(&a, "a");
        wanted.host_ports = vec![HostPort { protocol: Protocol::Udp, ..host_port(8125, None) }];
        started(dir.path()).await.attach(wanted).await.unwrap();
        a.serve_udp("10.42.0.2:80".parse().unwrap(), "a");

        // A firewall's reload, whose own rules keep connection tracking and NAT on.
        run("nft flush ruleset");
        run("nft add table ip firewall");
        run("nft add chain ip firewall nat { type nat hook postrouting priority 100 ; }");
        run("nft add rule ip firewall nat ip saddr 198.51.100.0/24 masquerade");
        let node = UdpSocket::bind("192.0.2.1:8125").unwrap();
        let client = outside.within(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        for socket in [&node, &client] {
            socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        }
        client.send_to(b"?", "192.0.2.1:8125").unwrap();
        node.recv(&mut [0; 8]).unwrap();

        let network = started(dir.path()).await;
        network.reconcile(&BTreeSet::from(["a".to_owned()])).await.unwrap();
        assert_eq!(query_with_socket(&client, "192.0.2.1:8125"), "a");
    });
}

#[test]
fn a_pods_udp_flow_that_began_while_the_rules_were_missing_is_masqueraded_after_a_start() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let (outside, a) = (Netns::new(), Netns::new());
        Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        outside.run("ip route add 10.42.0.0/24 via 192.0.2.1");
        started(dir.path()).await.attach(request(&a, "a")).await.unwrap();
        run("nft flush ruleset");
        run("nft add table ip firewall");
        run("nft add chain ip firewall nat { type nat hook postrouting priority 100 ; }");
        run("nft add rule ip firewall nat ip saddr 198.51.100.0/24 masquerade");
        let server = outside.within(|| UdpSocket::bind("192.0.2.9:123").unwrap());
        server.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let client = a.within(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        let source = || {
            client.send_to(b"?", "192.0.2.9:123").unwrap();
            server.recv_from(&mut [0; 8]).unwrap().1.ip().to_string()
        };
        assert_eq!(source(), "10.42.0.2");

        let network = started(dir.path()).await;
        network.reconcile(&BTreeSet::from(["a".to_owned()])).await.unwrap();
        assert_eq!(source(), "192.0.2.1");
    });
}
