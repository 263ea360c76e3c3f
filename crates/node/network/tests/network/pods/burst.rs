//! Many pods that are attached or detached at once, and so share batches.

use super::*;
use futures::FutureExt as _;
use futures::future::try_join_all;

#[test]
fn more_pods_than_a_batch_are_reached_and_leave_nothing_behind() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let pods = Vec::from_iter((0..70).map(|n| (Netns::new(), n.to_string())));
        let requests = || pods.iter().map(|(netns, id)| request(netns, id));
        let addresses = try_join_all(requests().map(|pod| network.attach(pod))).await.unwrap();
        Netns::current().serve_tcp("10.42.0.1:7000".parse().unwrap(), "node");
        for ((pod, _), ips) in pods.iter().zip(&addresses) {
            assert_eq!(pod.ask_tcp("10.42.0.1:7000"), ProbeResult::From("node".into(), ips[0]));
        }
        try_join_all(requests().skip(1).map(|pod| network.detach(pod))).await.unwrap();
        assert_eq!(run("ip -oneline link show master isopod0").lines().count(), 1);
        assert_eq!(run("ip neighbour show nud permanent").lines().count(), 2);
        assert_eq!(run("nft list set bridge isopod-net pods").matches("10.42.0.").count(), 1);
        assert_eq!(pods[0].0.ask_tcp("10.42.0.1:7000").server(), Some("node"));
    });
}

#[test]
fn a_cancelled_call_does_not_keep_others_from_their_rules_and_links() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let (a, b) = (Netns::new(), Netns::new());
        let (mut cancelled, mut other) = (network.attach(request(&a, "a")), network.attach(request(&b, "b")));
        let _ = (&mut cancelled).now_or_never();
        let early = (&mut other).now_or_never();
        drop(cancelled);
        let ips = if let Some(result) = early { result } else { other.await }.unwrap();
        network.detach(request(&a, "a")).await.unwrap();
        Netns::current().serve_tcp("10.42.0.1:7000".parse().unwrap(), "node");
        assert_eq!(b.ask_tcp("10.42.0.1:7000"), ProbeResult::From("node".into(), ips[0]));
        assert_eq!(run("ip -oneline link show master isopod0").lines().count(), 1);
    });
}

#[test]
fn host_ports_of_a_burst_are_gone_although_all_rules_are_rewritten_meanwhile() {
    on_a_node(|| async {
        let dir = tempfile::tempdir().unwrap();
        let network = started(dir.path()).await;
        let pods = Vec::from_iter((8000..8010).map(|port: u16| (Netns::new(), port)));
        let requests = || {
            pods.iter().map(|(netns, port)| PodNetworkRequest {
                host_ports: vec![HostPort { protocol: Protocol::Udp, ..host_port(*port, None) }],
                ..request(netns, &port.to_string())
            })
        };
        let host_ports = || run("nft list map ip isopod-net hostports").matches("10.42.0.").count();
        try_join_all(requests().map(|pod| network.attach(pod))).await.unwrap();
        assert_eq!(host_ports(), 10);
        let detach = async {
            try_join_all(requests().skip(1).map(|pod| network.detach(pod))).await.unwrap();
        };
        // Each change of the Service CIDRs rewrites all rules. None starts once the pods are gone, which would hide a leftover.
        let rewrite = async {
            let mut turn = 0;
            while pods[1..].iter().any(|(_, port)| network.has_lease(&port.to_string())) {
                turn = 1 - turn;
                let cidr: ipnet::IpNet = format!("10.96.{turn}.0/24").parse().unwrap();
                network.set_service_cidrs(&[cidr]).await.unwrap();
            }
        };
        tokio::join!(detach, rewrite);
        assert_eq!(host_ports(), 1);
    });
}
