//! Applies rules to the kernel: over netlink where possible, which covers nearly every change, and otherwise with
//! `nft`.

use isopod_netfilter::netlink::Netlink;
use isopod_netfilter::nft::{self, NftError};
use isopod_netpolicy_core::{Changes, Ruleset, Step};

/// Access to the kernel's packet filter, in the network namespace of the caller.
#[derive(Default)]
pub struct Kernel {
    netlink: Netlink,
}

impl Kernel {
    /// Applies pending changes. After an error, the next call does a full resync.
    pub async fn apply(&mut self, rules: &mut Ruleset) -> Result<(), NftError> {
        self.change(rules.take_changes()).await.inspect_err(|_| rules.forget())
    }

    /// The netlink socket, for queries.
    pub(crate) fn netlink(&mut self) -> &mut Netlink {
        &mut self.netlink
    }

    async fn change(&mut self, changes: Changes) -> Result<(), NftError> {
        let Changes { script, switch, sweep } = changes;
        for Step { text, messages } in [script, switch, sweep] {
            if !messages.is_empty() {
                match self.netlink.with(move |channel| channel.ask(&messages, |_| {})).await {
                    Ok(()) => continue,
                    // Fall back to `nft`: either it fails too, or this kernel expects a different netlink encoding.
                    Err(error) => {
                        tracing::debug!(%error, "failed to apply network policy change over netlink, falling back to nft")
                    }
                }
            }
            if !text.is_empty() {
                nft::apply(&text).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_netpolicy_core::Pod;
    use isopod_proxy_core::input::{Family, Protocol};
    use isopod_testkit::netns::{isolated, run};

    /// The elements that the kernel has, in order.
    fn elements() -> Vec<String> {
        let listing = run("nft list table ip isopod-policy") + &run("nft list table ip6 isopod-policy");
        let words = listing.split([',', '{', '}', '\n', '=']).map(str::trim);
        let mut words: Vec<String> = words
            .filter(|word| word.starts_with("10.42.") || word.starts_with("fd42:"))
            .map(Into::into)
            .collect();
        words.sort();
        words
    }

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
    fn messages_do_what_the_text_does() {
        let policy = r#"{"metadata": {}, "spec": {"podSelector": {}, "egress": [{"to": [{"podSelector": {}}], "ports": [{"port": "http"}]}]}}"#;
        let policy = serde_json::from_str(policy).unwrap();
        let key = |name: &str| ("ns".to_owned(), name.to_owned());
        isolated(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let mut rules = Ruleset::new(vec![Family::V4, Family::V6]);
                rules.set_policy(key("p"), Some(&policy));
                rules.set_pod(key("own"), Some(pod(2, true)));
                rules.set_pod(key("old"), Some(pod(3, false)));
                nft::apply(&rules.take_changes().script.text).await.unwrap();
                rules.set_pod(key("old"), None);
                rules.set_pod(key("new"), Some(pod(4, false)));
                let messages = rules.take_changes().script.messages;
                Netlink::default().with(move |channel| channel.ask(&messages, |_| {})).await.unwrap();
                let changed = elements();
                assert!(changed.iter().any(|element| element == "fd42::4 . 8004"), "{changed:?}");
                rules.forget();
                nft::apply(&rules.take_changes().script.text).await.unwrap();
                assert_eq!(changed, elements());
            });
        });
    }

    #[test]
    fn a_changed_policy_and_one_that_goes_leave_nothing() {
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
                assert!(!changes.sweep.messages.is_empty());
                kernel.change(changes).await.unwrap();
                assert_eq!(listing(), before);
            });
        });
    }
}
