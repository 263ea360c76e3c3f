//! Applies the changes of a ruleset to the kernel.

use isopod_netfilter::NftablesError;
use isopod_netfilter::netlink::Netlink;
use isopod_netpolicy_core::{Changes, Ruleset};

/// Access to the kernel's packet filter, in the network namespace of the caller.
#[derive(Default)]
pub struct Kernel {
    netlink: Netlink,
}

impl Kernel {
    /// Applies pending changes, and returns whether the tables may be new. After an error, the next call does a full
    /// resync.
    pub async fn apply(&mut self, rules: &mut Ruleset) -> Result<bool, NftablesError> {
        let mut is_new = !rules.has_table();
        let mut applied = self.change(rules.take_changes()).await;
        // Only whole tables can be replaced in several transactions.
        if !is_new && matches!(applied, Err(NftablesError::TooLarge(_))) {
            rules.forget();
            is_new = true;
            applied = self.change(rules.take_changes()).await;
        }
        applied.map(|()| is_new).inspect_err(|_| rules.forget())
    }

    /// The netlink socket, for queries.
    pub(crate) fn netlink(&mut self) -> &mut Netlink {
        &mut self.netlink
    }

    async fn change(&mut self, changes: Changes) -> Result<(), NftablesError> {
        for script in [changes.script, changes.switch, changes.sweep] {
            isopod_netfilter::apply(&mut self.netlink, script).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_netpolicy_core::Pod;
    use isopod_nftables::{Family, Protocol};
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft;
    use serde_json::json;

    fn pod(n: u16, local: bool) -> Pod {
        let ips = [format!("10.42.0.{n}"), format!("fd42::{n}")];
        Pod {
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ips: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
            ports: vec![(Protocol::Tcp, "http".into(), 8000 + n)],
            local,
        }
    }

    #[test]
    fn policy_rules_via_netlink_equal_those_loaded_by_nft() {
        let block = |cidr: &str, except: &[String]| json!({"ipBlock": {"cidr": cidr, "except": except}});
        let many: Vec<String> = (0..300).map(|n| format!("10.{}.{}.0/25", n / 200, n % 200)).collect();
        let blocks = [
            block("10.0.0.0/8", &many),
            block("0.0.0.0/0", &["192.0.2.0/24".into(), "198.51.100.0/25".into()]),
            block("2001:db8::/33", &["2001:db8::1/128".into()]),
        ];
        let policy = |port: u16| {
            let ports = json!([
                {"port": "http"}, {"protocol": "SCTP"}, {"port": port}, {"port": 443},
                {"protocol": "UDP", "port": 53}, {"protocol": "UDP", "port": 60_000, "endPort": 65_535},
            ]);
            let spec = json!({
                "podSelector": {},
                "egress": [{"to": [{"podSelector": {}}], "ports": ports}, {"to": blocks}],
                "ingress": [{"ports": [{"port": 1}]}, {"ports": [{"port": 8, "endPort": 9}]}],
            });
            serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
        };
        let key = |name: &str| ("ns".to_owned(), name.to_owned());
        let (mut rules, mut scripts) = (Ruleset::new(vec![Family::V4, Family::V6]), Vec::new());
        let mut step = |change: &dyn Fn(&mut Ruleset)| {
            change(&mut rules);
            let Changes { script, switch, sweep } = rules.take_changes();
            scripts.extend([script, switch, sweep].into_iter().filter(|script| !script.is_empty()));
        };
        step(&|rules| rules.set_policy(key("p"), Some(&policy(80))));
        step(&|rules| rules.set_pod(key("own"), Some(pod(2, true))));
        step(&|rules| rules.set_pod(key("other"), Some(pod(3, true))));
        step(&|rules| rules.set_policy(key("p"), Some(&policy(81))));
        step(&|rules| rules.set_pod(key("other"), None));
        step(&|rules| rules.forget());
        step(&|rules| rules.set_policy(key("p"), None));
        nft::assert_equivalent(&scripts, |script| {
            nft::block_on(isopod_netfilter::apply(&mut Netlink::default(), script.clone())).unwrap();
        });
    }

    #[test]
    fn changed_and_deleted_policies_leave_no_stale_rules() {
        let policy = |port: u16| {
            let text = format!(
                r#"{{"metadata": {{}}, "spec": {{"podSelector": {{}}, "ingress": [{{"from": [{{"podSelector": {{"matchLabels": {{"x": "{port}"}}}}}}], "ports": [{{"port": {port}}}]}}]}}}}"#
            );
            serde_json::from_str(&text).unwrap()
        };
        let key = |name: &str| ("ns".to_owned(), name.to_owned());
        let listing = || run("nft list table ip isopod-policy");
        isolated(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (mut rules, mut kernel) = (Ruleset::new(vec![Family::V4, Family::V6]), Kernel::default());
                rules.set_pod(key("own"), Some(pod(2, true)));
                rules.set_policy(key("stays"), Some(&policy(80)));
                kernel.apply(&mut rules).await.unwrap();
                let before = listing();
                for port in [91, 92] {
                    rules.set_policy(key("changes"), Some(&policy(port)));
                    kernel.apply(&mut rules).await.unwrap();
                    let now = listing();
                    let has = |port: u16| now.contains(&format!("dport {port}"));
                    assert!(has(port) && !has(port - 1), "{now}");
                }
                rules.set_policy(key("changes"), None);
                let changes = rules.take_changes();
                assert!(!changes.sweep.is_empty());
                kernel.change(changes).await.unwrap();
                assert_eq!(listing(), before);
            });
        });
    }
}
