//! Applies rules to the kernel: elements over netlink, everything else with `nft`.
//!
//! Nearly every Service change only adds and deletes elements, which costs one netlink message. Tables, chains, rules
//! and sets are created with `nft`. It is also the fallback when the kernel rejects a message, so that Services still
//! work on a kernel that expects another encoding.
//!
//! Rules stay text because a mistake in their binary form shows only in packet behaviour, and because loaded rules can
//! be read back in the same syntax. A full ruleset that replaces an existing one is also text, so that chains are
//! replaced in the same transaction. If none exists, as after a reboot, the elements follow over netlink.

use crate::metrics::METRICS;
use isopod_netfilter::netlink::{Netlink, NetlinkError};
use isopod_netfilter::nft::{self, NftError};
use isopod_proxy_core::chains::AffinityChain;
use isopod_proxy_core::input::{Family, Protocol};
use isopod_proxy_core::{Change, Ruleset, Transaction, affinity, learning, netlink};

/// Entries deleted from a map in one batch: about 100 KB.
const BATCH_ELEMENTS: usize = 1_000;

/// Access to the kernel's packet filter, in the network namespace of the caller.
#[derive(Default)]
pub struct Kernel {
    netlink: Netlink,
    /// Whether the fallback from netlink to `nft` has been logged.
    pub(crate) refusal_told: bool,
}

impl Kernel {
    /// Applies a transaction. After an error, either nothing was applied or the kernel's state is unknown.
    pub async fn apply(&mut self, change: &Transaction) -> Result<(), NftError> {
        if change.is_empty() {
            return Ok(());
        }
        if change.full && self.is_empty().await && nft::apply(&change.structure).await.is_ok() {
            let batch = netlink::batch(&change.elements);
            if change.elements.is_empty()
                || self.netlink.with(move |channel| channel.ask(&batch, |_| {})).await.is_ok()
            {
                self.learn(&change.learning).await;
                return Ok(());
            }
            // The script below replaces what was applied.
        }
        let mut refused = None;
        if let Some(batch) = change.messages() {
            match self.netlink.with(move |channel| channel.ask(&batch, |_| {})).await {
                Ok(()) => return Ok(()),
                Err(error) => refused = Some(error),
            }
        }
        nft::apply(&change.text()).await?;
        self.learn(&change.learning).await;
        let Some(error) = refused else { return Ok(()) };
        METRICS.netlink_refusals.inc();
        if !std::mem::replace(&mut self.refusal_told, true) {
            tracing::warn!(error = %error, source = ?std::error::Error::source(&error),
                element = ?first_refused(&error, change),
                "failed to apply Service change over netlink, fell back to the slower nft");
        }
        Ok(())
    }

    /// Adds the IPv6 session affinity rules. If that fails, clients are served without affinity.
    async fn learn(&mut self, chains: &[AffinityChain]) {
        if chains.is_empty() {
            return;
        }
        let batch = learning::rules(chains);
        if let Err(error) = self.netlink.with(move |channel| channel.ask(&batch, |_| {})).await {
            tracing::warn!(error = %error, source = ?std::error::Error::source(&error),
                "failed to set up IPv6 session affinity, continuing without it");
        }
    }

    /// Whether none of the proxy's tables exists.
    async fn is_empty(&mut self) -> bool {
        let tables = [self.has_table(Family::V4).await, self.has_table(Family::V6).await];
        tables.iter().all(|there| matches!(there, Ok(false)))
    }

    /// Whether the proxy's table exists in a family.
    pub(crate) async fn has_table(&mut self, family: Family) -> Result<bool, NetlinkError> {
        let request = netlink::get_chain(family, "nat-prerouting");
        match self.netlink.with(move |channel| channel.ask(&request, |_| {})).await {
            Ok(()) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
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
        let refused = match apply(&netlink::batch(&elements)) {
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

fn first_refused(error: &NetlinkError, change: &Transaction) -> Option<Change> {
    let NetlinkError::Refused(all) = error else { return None };
    change.elements.get(all.first()?.sequence as usize).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_netfilter::netlink::Refusal;
    use isopod_proxy_core::input::{Endpoint, NodePortAddresses, NodeView, Service, ServicePort};
    use isopod_proxy_core::model::{Key, Tuple, Value};
    use isopod_proxy_core::plan;
    use isopod_testkit::netns::{isolated, run};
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
    fn everything() -> Transaction {
        let view = NodeView {
            families: vec![Family::V4, Family::V6],
            node_port_addresses: NodePortAddresses::Only(vec![[192, 0, 2, 1].into(), [0xfd00; 8].into()]),
            ..NodeView::default()
        };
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

    /// The kernel's rules as `nft` reads them, without the order of elements, which is the kernel's own.
    fn listing() -> Vec<Vec<String>> {
        let text = run("nft list ruleset");
        let words = |block: &str| -> Vec<String> {
            let mut words: Vec<_> = block.split([',', '\n', '{', '}']).map(|w| w.trim().to_owned()).collect();
            words.sort();
            words
        };
        text.split("\n\t}").map(words).collect()
    }

    async fn by_netlink(elements: &[Change]) {
        let batch = netlink::batch(elements);
        Netlink::default().with(move |channel| channel.ask(&batch, |_| {})).await.unwrap();
    }

    async fn by_text(elements: &[Change]) {
        let change = Transaction { elements: elements.to_vec(), ..Transaction::default() };
        nft::apply(&change.text()).await.unwrap();
    }

    /// Runs a test on the elements, whose sets and chains are there; in a network namespace, which needs root.
    fn check<T: Send>(test: impl AsyncFnOnce(&[Change]) -> T + Send) -> T {
        isolated(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let Transaction { structure, elements, .. } = everything();
                nft::apply(&structure).await.unwrap();
                test(&elements).await
            })
        })
    }

    #[test]
    fn netlink_puts_in_what_text_puts_in() {
        let empty = check(async |_| listing());
        let deletions = |all: &[Change]| all.iter().map(|c| Change::Delete(*c.key())).collect::<Vec<_>>();
        let text = check(async |all| {
            by_text(all).await;
            let full = listing();
            by_netlink(&deletions(all)).await;
            assert_eq!(listing(), empty);
            full
        });
        let netlink = check(async |all| {
            by_netlink(all).await;
            let full = listing();
            by_text(&deletions(all)).await;
            assert_eq!(listing(), empty);
            full
        });
        assert_eq!(netlink, text);
        for (full, empty) in text.iter().zip(&empty) {
            let is_set = full.iter().any(|word| word.starts_with("set ") || word.starts_with("map "));
            assert!(!is_set || full.len() > empty.len(), "no element of this kind was tried: {full:?}");
        }
    }

    #[test]
    fn a_refused_batch_changes_nothing_and_says_why() {
        check(async |all| {
            by_netlink(all).await;
            let before = listing();
            let mut elements = vec![Change::Delete(*all[0].key()), Change::Delete(*all[1].key())];
            elements.push(elements[0]);
            let batch = netlink::batch(&elements);
            let result = Netlink::default().with(move |channel| channel.ask(&batch, |_| {})).await;
            let Err(NetlinkError::Refused(refused)) = result else { panic!("{result:?}") };
            assert_eq!(
                refused.iter().map(|r| (r.sequence, r.is_not_found())).collect::<Vec<_>>(),
                [(2, true)]
            );
            assert_eq!(listing(), before);
        });
    }

    #[test]
    fn a_change_larger_than_the_usual_send_buffer() {
        check(async |_| {
            let ip = |n: u32| Key::ClusterIp(IpAddr::V4((0x0a2c_0000 + n).into()));
            let many: Vec<_> = (0..20_000).map(|n| Change::Add(ip(n), Value::Unit)).collect();
            by_netlink(&many).await;
            assert_eq!(run("nft list set ip isopod-proxy cluster-ips").matches("10.44.").count(), many.len());
        });
    }

    #[test]
    fn what_netlink_refuses_goes_by_nft() {
        // A socket that leads to another namespace, where our table is not.
        let mut kernel = isolated(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let mut kernel = Kernel::default();
            assert!(!runtime.block_on(kernel.has_table(Family::V4)).unwrap());
            kernel
        });
        check(async |all| {
            let change = Transaction { elements: all.to_vec(), ..Transaction::default() };
            kernel.apply(&change).await.unwrap();
            assert!(kernel.refusal_told);
            let there = listing();
            // What nft refuses too is an error, and changes nothing.
            let delete = Change::Delete(*all[0].key());
            let twice = Transaction { elements: vec![delete, delete], ..Transaction::default() };
            assert!(matches!(kernel.apply(&twice).await, Err(NftError::Refused(_))));
            assert_eq!(listing(), there);
        });
    }

    #[test]
    fn elements_that_ended_by_themselves_are_left_out() {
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
            assert_eq!(batch, netlink::batch(&ports.into_iter().map(element).collect::<Vec<_>>()));
            answer
        });
        assert!(result.is_ok() && answers.next().is_none());
        // Another error, or one that concerns no element, ends it.
        assert!(delete(all.clone(), |_| refuse(&[0], 1)).is_err());
        assert!(delete(all, |_| refuse(&[u32::MAX], 2)).is_err());
    }
}
