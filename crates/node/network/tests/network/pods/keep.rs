//! What other programs remove from the host returns.

use super::*;

/// What the pod network has set on the host, without the links' carrier, which the kernel reports late.
fn host_state() -> Vec<String> {
    let commands = [
        "ip -brief address show isopod0 up scope global",
        "ip -brief link show isopod0",
        "ip -brief link show master isopod0 up",
        "ip -brief neighbour show nud permanent",
        "cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding",
        "cat /proc/sys/net/ipv4/conf/isopod0/forwarding /proc/sys/net/ipv4/conf/up0/forwarding",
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
        let outside = Netns::new();
        Netns::current().join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip route add default via 192.0.2.9");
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
            "ip route replace 10.42.0.0/24 via 192.0.2.9",
            "ip route replace blackhole 10.43.0.0/16",
            &format!("ip link set {link} nomaster"),
            &format!("ip link set {link} down"),
            "ip neighbour flush nud all",
            "sysctl -qw net.ipv6.conf.isopod0.disable_ipv6=1",
            "sysctl -qw net.ipv4.ip_forward=0",
            "sysctl -qw net.ipv4.conf.isopod0.forwarding=0",
            "sysctl -qw net.ipv4.conf.up0.forwarding=0",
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

#[test]
fn the_route_to_the_pods_returns_at_a_start() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        drop(started(dir.path()).await);
        run("ip route delete 10.42.0.0/24");
        let network = started(dir.path()).await;
        let restored = async {
            while !run("ip route").contains("10.42.0.0/24 dev isopod0") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            ended = network.keep_host() => unreachable!("{ended:?}"),
            restored = tokio::time::timeout(Duration::from_secs(60), restored) => restored.unwrap(),
        }
    });
}

#[test]
fn rules_are_restored_without_reading_a_file() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        std::fs::remove_file(dir.path().join("pod-cidrs")).unwrap();
        run("nft flush ruleset");
        let restored = async {
            while !run("nft list tables").contains("bridge isopod-net") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = network.keep_rules() => unreachable!("it never returns"),
            restored = tokio::time::timeout(Duration::from_secs(60), restored) => restored.unwrap(),
        }
        assert!(run("nft list set bridge isopod-net gateways").contains("0a:58:0a:2a:00:01"));
    });
}

/// The clock is paused. It advances in small steps, since it would otherwise jump while a netlink reply is awaited.
#[test]
fn a_restore_that_failed_for_minutes_succeeds_within_five_seconds_of_the_remedy() {
    on_a_node(|| async {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        run("mount --make-rprivate /");
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        tokio::time::pause();
        let pass = async |seconds: u32| {
            for _ in 0..seconds * 100 {
                tokio::time::sleep(Duration::from_millis(9)).await;
            }
        };
        let forwarding = || run("cat /proc/sys/net/ipv4/ip_forward");
        for outage in [100, 110, 120] {
            run("sysctl -qw net.ipv4.ip_forward=0");
            run("mount --bind -o ro /proc/sys /proc/sys");
            let keeper = network.clone();
            let keeper = tokio::spawn(async move { keeper.keep_host().await });
            pass(outage).await;
            assert_eq!(forwarding(), "0\n");
            run("umount /proc/sys");
            pass(5).await;
            assert_eq!(forwarding(), "1\n", "after {outage} s");
            keeper.abort();
        }
    });
}
