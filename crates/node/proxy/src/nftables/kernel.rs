//! Applies kube-proxy's transactions to the kernel, and reads back what the kernel adds or loses.

use isopod_netfilter::NftablesError;
use isopod_netfilter::netlink::{Netlink, NetlinkError};
use isopod_nftables::{Batch, Script};
use isopod_proxy_core::input::{Family, Protocol};
use isopod_proxy_core::{Change, Ruleset, Transaction, affinity, netlink, write_elements};

/// Entries deleted from a map in one batch: about 100 KB.
const BATCH_ELEMENTS: usize = 1_000;

/// Access to the kernel's packet filter, in the network namespace of the caller.
#[derive(Default)]
pub struct Kernel {
    netlink: Netlink,
}

impl Kernel {
    /// Applies a transaction. After an error, either nothing was applied or the kernel's state is unknown.
    pub async fn apply(&mut self, change: &Transaction) -> Result<(), NftablesError> {
        isopod_netfilter::apply(&mut self.netlink, change.script()).await
    }

    /// Whether the rules that all Service traffic passes exist. `nft flush table` leaves the chains but empties them.
    pub(crate) async fn has_rules(&mut self, family: Family) -> Result<bool, NetlinkError> {
        for chain in ["nat-prerouting", "nat-output", "nat-postrouting", "services"] {
            let request = netlink::get_rules(family, chain);
            match self.netlink.with(move |channel| channel.list(&request, |_| Some(()))).await {
                Ok(rules) if !rules.is_empty() => {}
                Err(error) if !error.is_not_found() => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Deletes the affinity entries of removed endpoints.
    pub(crate) async fn forget_stale(
        &mut self,
        rules: &Ruleset,
        family: Family,
        protocol: Protocol,
    ) -> Result<(), NetlinkError> {
        let request = netlink::get_affinity(family, protocol);
        let list = self.netlink.with(move |channel| {
            channel.list(&request, |message| netlink::remembered(family, message).collect::<Vec<_>>())
        });
        let stale = affinity::forget_stale(rules, protocol, &list.await?);
        for part in stale.chunks(BATCH_ELEMENTS) {
            let part = part.to_vec();
            self.netlink.with(move |channel| delete(part, |batch| channel.ask(batch, |_| {}))).await?;
        }
        Ok(())
    }

    /// The netlink socket, for other netfilter subsystems.
    pub(crate) fn netlink(&mut self) -> &mut Netlink {
        &mut self.netlink
    }
}

/// Deletes elements that may expire concurrently. Retries without those that no longer exist.
fn delete(
    mut elements: Vec<Change>,
    mut apply: impl FnMut(&[u8]) -> Result<(), NetlinkError>,
) -> Result<(), NetlinkError> {
    while !elements.is_empty() {
        let refused = match apply(&one_by_one(&elements)) {
            Err(NetlinkError::Refused(refused)) if refused.iter().all(|r| r.is_not_found()) => refused,
            other => return other,
        };
        let mut number = 0..;
        let before = elements.len();
        elements.retain(|_| number.next().is_some_and(|n| refused.iter().all(|r| r.sequence != n)));
        if elements.len() == before {
            return Err(NetlinkError::Refused(refused));
        }
    }
    Ok(())
}

/// A batch in which the message with sequence number `n` carries change `n`.
fn one_by_one(changes: &[Change]) -> Vec<u8> {
    let mut script = Script::default();
    changes.chunks(1).for_each(|change| write_elements(&mut script, change));
    Batch::new(&script).commit()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_netfilter::netlink::Refusal;
    use isopod_nftables::{Action, TableFamily};
    use isopod_proxy_core::input::{Endpoint, NodePortAddresses, NodeView, Service, ServicePort};
    use isopod_proxy_core::model::{Key, Tuple, Value};
    use isopod_proxy_core::plan;
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft;
    use std::net::IpAddr;

    fn service(last: u8, protocol: Protocol) -> Service {
        let both = |v4: [u8; 3], v6: u16| -> Vec<IpAddr> {
            vec![[v4[0], v4[1], v4[2], last].into(), [v6, 0, 0, 0, 0, 0, 0, u16::from(last)].into()]
        };
        Service {
            cluster_ips: both([10, 43, 0], 0xfd43),
            external_ips: both([198, 51, 100], 0xfd51),
            load_balancer_ips: both([203, 0, 113], 0xfd13),
            source_ranges: ["10.0.0.0/8", "192.0.2.9/32", "2001:db8::/33"].map(|r| r.parse().unwrap()).into(),
            external_local: last.is_multiple_of(2),
            affinity_seconds: Some(10),
            ports: vec![ServicePort { name: String::new(), protocol, port: 80, node_port: Some(30_000) }],
            ..Service::default()
        }
    }

    /// Elements of every kind in both families, with the sets and chains they need.
    fn everything(view: NodeView) -> Transaction {
        let view = NodeView { families: vec![Family::V4, Family::V6], ..view };
        let mut rules = Ruleset::new(view.clone());
        let mut remembered = Vec::new();
        for (n, protocol) in (1..).zip(Protocol::ALL) {
            let ips: [(IpAddr, IpAddr); 2] =
                [([10, 42, 0, 1].into(), [10, 42, 0, 2].into()), ([0xfd42; 8].into(), [0xfd43; 8].into())];
            let endpoint = |address: IpAddr, local| Endpoint {
                port_name: String::new(),
                protocol,
                address,
                port: 8080,
                ready: true,
                serving: true,
                terminating: false,
                local,
                node_hint: None,
                zone_hint: None,
            };
            let all: Vec<_> = ips
                .iter()
                .flat_map(|(a, b)| [endpoint(*a, protocol == Protocol::Tcp), endpoint(*b, false)])
                .collect();
            rules.set_service(&format!("ns/{n}"), plan::service_elements(&service(n, protocol), &all, &view));
            // A Service without endpoints, and an affinity entry as the kernel would add it.
            let lonely = Service {
                ports: vec![ServicePort { name: String::new(), protocol, port: 81, node_port: Some(30_001) }],
                ..service(n, protocol)
            };
            rules.set_service(&format!("ns/lonely-{n}"), plan::service_elements(&lonely, &[], &view));
            for (ip, client) in ips {
                let key = Key::Affinity(Tuple { protocol, ip, port: 80 }, client);
                remembered.push(Change::Add(key, Value::Endpoint((client, 8080).into())));
            }
        }
        let mut all = rules.render_full();
        all.elements.extend(remembered);
        all
    }

    /// Views that between them lead to every kind of rule.
    fn views() -> [NodeView; 3] {
        let cidrs =
            |all: &[&str]| -> Vec<ipnet::IpNet> { all.iter().map(|one| one.parse().unwrap()).collect() };
        let only = NodePortAddresses::Only(vec![[192, 0, 2, 1].into(), [0xfd00; 8].into()]);
        let within = cidrs(&["0.0.0.0/7", "192.0.2.9/32", "240.0.0.0/4", "fd00::/8", "2001:db8::/33"]);
        [
            NodeView {
                cluster_cidrs: cidrs(&["10.42.0.0/16", "fd42::/47"]),
                service_cidrs: cidrs(&["10.43.0.0/17", "fd43::/112"]),
                node_port_addresses: only,
                ..NodeView::default()
            },
            NodeView {
                cluster_cidrs: cidrs(&["10.42.0.0/16", "10.41.0.0/16", "10.50.0.0/16"]),
                node_port_addresses: NodePortAddresses::Within(within),
                is_slot_in_priority: true,
                ..NodeView::default()
            },
            NodeView { pod_interface: Some("cali*".into()), masquerade_bit: 31, ..NodeView::default() },
        ]
    }

    fn apply(script: &Script) {
        nft::block_on(isopod_netfilter::apply(&mut Netlink::default(), script.clone())).unwrap();
    }

    /// In network namespaces, which needs root.
    #[test]
    fn netlink_batches_produce_the_same_ruleset_as_nft() {
        for view in views() {
            let all = everything(view);
            let mut full = all.script();
            isolated(|| {
                apply(&full);
                assert!(run("nft list chain ip6 isopod-proxy learn-tcp-10").contains("update @affinity-tcp"));
            });
            // `nft` 1.0.6 runs out of registers for the rule that records IPv6 affinity. The packet tests cover it.
            full.commands.retain(|command| {
                let learns =
                    matches!(&command.action, Action::AddRule(chain, _) if chain.starts_with("learn-"));
                !learns || command.table.family == TableFamily::Ip
            });
            let elements = all.elements.iter().map(|change| Change::Delete(*change.key())).collect();
            let deletion = Transaction { elements, ..Transaction::default() }.script();
            nft::assert_equivalent(&[full.clone(), deletion, full], apply);
        }
    }

    #[test]
    fn deletion_is_retried_without_elements_that_already_expired() {
        let element = |port| {
            let tuple = Tuple { protocol: Protocol::Tcp, ip: [10, 43, 0, 80].into(), port };
            Change::Delete(Key::Affinity(tuple, [10, 42, 0, 9].into()))
        };
        let all = [1, 2, 3, 4].map(element).to_vec();
        let refuse = |numbers: &[u32], code| {
            let refusal = |n: &u32| Refusal::new(*n, std::io::Error::from_raw_os_error(code));
            Err(NetlinkError::Refused(numbers.iter().map(refusal).collect()))
        };
        // The first and the third are gone, and then the second one too.
        let mut answers =
            vec![(vec![1, 2, 3, 4], refuse(&[0, 2], 2)), (vec![2, 4], refuse(&[0], 2)), (vec![4], Ok(()))]
                .into_iter();
        let result = delete(all.clone(), |batch| {
            let (ports, answer) = answers.next().expect("no more attempts");
            assert_eq!(batch, one_by_one(&ports.into_iter().map(element).collect::<Vec<_>>()));
            answer
        });
        assert!(result.is_ok() && answers.next().is_none());
        // Another error, or one that concerns no element, ends it.
        assert!(delete(all.clone(), |_| refuse(&[0], 1)).is_err());
        assert!(delete(all, |_| refuse(&[u32::MAX], 2)).is_err());
    }
}
