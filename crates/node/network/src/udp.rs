//! Deletes stale UDP conntrack entries of host ports, and of pods' flows that were not masqueraded.
//!
//! The kernel applies the NAT decision of a connection's first packet to all later ones, and a UDP client that keeps
//! its source port keeps the entry alive. It would otherwise keep sending to the host port's previous pod, or to the
//! node itself if no pod had the port at the time. Likewise, a pod's flow that began while the rules were missing would
//! keep leaving the cluster with the pod's address.

use crate::addresses::Lease;
use crate::{Network, links};
use ipnet::IpNet;
use isopod_netfilter::conntrack;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

/// The node's UDP host ports and their pods.
struct Ports {
    leases: BTreeMap<IpAddr, Lease>,
    ranges: Vec<IpNet>,
    /// The cluster's pod and Service CIDRs.
    cluster: Vec<IpNet>,
    /// All addresses of the node.
    node: BTreeSet<IpAddr>,
}

impl Ports {
    /// Whether replies from outside the cluster and the node are expected at the address of a pod.
    fn lacks_masquerading(&self, answered_by: IpAddr, answered_to: IpAddr) -> bool {
        self.leases.contains_key(&answered_to)
            && !self.cluster.iter().any(|range| range.contains(&answered_by))
            && !self.node.contains(&answered_by)
            && !answered_by.is_multicast()
    }

    /// The pod that a host port leads to.
    fn endpoint(&self, to: SocketAddr) -> Option<SocketAddr> {
        self.leases.iter().filter(|(pod, _)| pod.is_ipv4() == to.is_ipv4()).find_map(|(pod, lease)| {
            let port = lease.host_ports.iter().find(|port| {
                port.protocol == "udp"
                    && port.host_port == to.port()
                    && port.host_ip.is_none_or(|at| at.is_unspecified() || at == to.ip())
            })?;
            Some(SocketAddr::new(*pod, port.container_port))
        })
    }

    /// Whether a conntrack entry with destination `to` and reply source `answered_by` differs from what a new flow
    /// would get.
    fn is_stale(&self, to: SocketAddr, answered_by: SocketAddr) -> bool {
        if !self.node.contains(&to.ip()) {
            return false;
        }
        match self.endpoint(to) {
            Some(pod) => answered_by != pod,
            // Leave kube-proxy's NAT entries alone, unless they lead to a pod that is gone.
            None => {
                let ip = answered_by.ip();
                self.ranges.iter().any(|range| range.contains(&ip))
                    && !self.leases.contains_key(&ip)
                    && !self.node.contains(&ip)
            }
        }
    }
}

/// Whether a lease has a UDP host port.
pub(crate) fn has_ports(lease: &Lease) -> bool {
    lease.host_ports.iter().any(|port| port.protocol == "udp")
}

/// Lets the pods that start or stop together share a sweep. The kernel walks the buckets of all namespaces to list conntrack
/// entries, which takes milliseconds even if there are none, and no rule changes meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    requested: AtomicU64,
    /// The requests that preceded the last completed sweep. Locked during a sweep.
    served: tokio::sync::Mutex<u64>,
}

impl Sweeps {
    /// Returns after a sweep that began after this call: this one, or another caller's.
    async fn share(&self, sweep: impl Future<Output = ()>) {
        let own = self.requested.fetch_add(1, Ordering::SeqCst) + 1;
        let mut served = self.served.lock().await;
        if *served < own {
            let requested = self.requested.load(Ordering::SeqCst);
            sweep.await;
            *served = requested;
        }
    }
}

impl Network {
    /// Deletes conntrack entries that disagree with the host ports. Call after the rules change. A failure is logged
    /// once and does not fail the pod.
    pub(crate) async fn end_stale_udp(&self) {
        self.udp_sweeps.share(self.sweep_udp()).await;
    }

    async fn sweep_udp(&self) {
        let node = match links::own_addresses(&self.handle).await {
            Ok(node) => node,
            Err(error) => return self.warn_conntrack_failure(&error.report()),
        };
        let cluster = [&self.config.cluster_cidrs[..], &self.service_cidrs()[..]].concat();
        let ports =
            Ports { leases: self.addresses().leases().clone(), ranges: self.pod_cidrs(), cluster, node };
        let ipv6 = self.config.cluster_cidrs.iter().any(|net| net.addr().is_ipv6());
        let mut netlink = self.netfilter.lock().await;
        let ended = netlink.with(move |channel| {
            conntrack::delete_udp(channel, ipv6, |flow| {
                ports.is_stale(flow.to, flow.answered_by)
                    || ports.lacks_masquerading(flow.answered_by.ip(), flow.answered_to.ip())
            })
        });
        match ended.await {
            Ok(0) => {}
            Ok(count) => tracing::debug!(count, "deleted stale UDP conntrack entries"),
            Err(error) => self.warn_conntrack_failure(&error.to_string()),
        }
    }

    fn warn_conntrack_failure(&self, error: &str) {
        if !self.untracked_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                error,
                "failed to delete UDP conntrack entries: host port traffic may still go to deleted pods"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::LeasedPort;

    #[test]
    fn only_udp_flows_with_outdated_nat_are_stale() {
        let port = |protocol: &str, host_port, host_ip: Option<&str>| LeasedPort {
            protocol: protocol.into(),
            container_port: 80,
            host_port,
            host_ip: host_ip.map(|ip| ip.parse().unwrap()),
        };
        let lease = Lease {
            sandbox_id: "s".into(),
            namespace: "ns".into(),
            name: "statsd".into(),
            uid: "u".into(),
            link: "isopod0123".into(),
            host_ports: vec![
                port("udp", 8125, None),
                port("udp", 53, Some("192.0.2.2")),
                port("tcp", 90, None),
            ],
        };
        let ports = Ports {
            leases: [("10.42.0.5".parse().unwrap(), lease)].into(),
            ranges: vec!["10.42.0.0/24".parse().unwrap()],
            cluster: vec!["10.42.0.0/15".parse().unwrap()],
            node: ["192.0.2.1", "192.0.2.2", "10.42.0.1"].map(|ip| ip.parse().unwrap()).into(),
        };
        for (to, answered_by, stale) in [
            // To the pod that has the port, to one that had it, and to the node while nobody had it.
            ("192.0.2.1:8125", "10.42.0.5:80", false),
            ("192.0.2.1:8125", "10.42.0.4:80", true),
            ("192.0.2.1:8125", "192.0.2.1:8125", true),
            // The port is taken at one address only.
            ("192.0.2.2:53", "192.0.2.2:53", true),
            ("192.0.2.1:53", "192.0.2.1:53", false),
            // Another protocol's port, and another machine's.
            ("192.0.2.1:90", "192.0.2.1:90", false),
            ("192.0.2.9:8125", "192.0.2.9:8125", false),
            // Node ports: to a pod that is gone, to one of another node, to the node's DNS.
            ("192.0.2.1:30053", "10.42.0.4:53", true),
            ("192.0.2.1:30053", "10.42.1.4:53", false),
            ("192.0.2.1:30053", "10.42.0.1:53", false),
        ] {
            let got = ports.is_stale(to.parse().unwrap(), answered_by.parse().unwrap());
            assert_eq!(got, stale, "{to} answered by {answered_by}");
        }
        for (answered_by, answered_to, lacks) in [
            ("192.0.2.9", "10.42.0.5", true),
            ("192.0.2.9", "192.0.2.1", false),
            ("10.42.1.4", "10.42.0.5", false),
            ("10.43.0.10", "10.42.0.5", false),
            ("192.0.2.1", "10.42.0.5", false),
            ("224.0.0.251", "10.42.0.5", false),
        ] {
            let got = ports.lacks_masquerading(answered_by.parse().unwrap(), answered_to.parse().unwrap());
            assert_eq!(got, lacks, "from {answered_by} to {answered_to}");
        }
    }

    #[tokio::test]
    async fn callers_that_arrive_during_a_sweep_share_the_next_unless_it_is_cancelled() {
        use futures::FutureExt as _;
        let (sweeps, begun) = (Sweeps::default(), AtomicU64::new(0));
        let gate = tokio::sync::Semaphore::new(0);
        let sweep = async || {
            begun.fetch_add(1, Ordering::SeqCst);
            gate.acquire().await.unwrap().forget();
        };
        let mut calls = Vec::from_iter((0..4).map(|_| Box::pin(sweeps.share(sweep()))));
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        gate.add_permits(1);
        calls.remove(0).await;
        assert!(calls.remove(0).now_or_never().is_none());
        gate.add_permits(2);
        futures::future::join_all(calls).await;
        // The first caller's, the cancelled one, and one for the last two callers.
        assert_eq!(begun.load(Ordering::SeqCst), 3);
    }
}
