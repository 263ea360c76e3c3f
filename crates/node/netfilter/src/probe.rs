//! Probes whether the kernel has the nftables features that a node needs, and lets this process use them.

use crate::netlink::Netlink;
use crate::transaction::{NftablesError, send};
use isopod_nftables::Family::V4;
use isopod_nftables::Field::{
    AnyPort, Destination, NextHeader, OriginalDestination, OriginalSource, Port, Protocol, Random, Source,
};
use isopod_nftables::HookPoint::{Forward, Postrouting, Prerouting};
use isopod_nftables::Protocol::Tcp;
use isopod_nftables::{Action, BaseChain, Batch, Script, Set, SetData, SetKind, Statement};

/// Has the kernel validate a sample of rules, which also loads its modules. Changes nothing.
pub async fn probe() -> Result<(), NftablesError> {
    let script = sample();
    let request = Batch::new(&script).dry_run();
    Netlink::default().with(move |channel| Ok(send(channel, &script, &request))).await?
}

/// One rule of every sort that the pod network and kube-proxy write.
fn sample() -> Script {
    let mut script = Script::default();
    let mut table = script.table(V4, "isopod-probe");
    table.push(Action::AddTable(None));
    let (from, to, endpoint) = (Source(V4), Destination(V4), SetData::Endpoint(V4, Tcp));
    let slot = [to, Port(Tcp), Random { count: 2, first: 0 }];
    let (frontend, client) = ([to, Protocol, AnyPort], [to, NextHeader(V4), AnyPort, from]);
    table.set(Set::map("endpoints", &slot, endpoint.clone()));
    table.set(Set::map("verdicts", &frontend, SetData::Verdict));
    table.set(Set { kind: SetKind::Ranges, ..Set::new("clients", &client) });
    table.set(Set { kind: SetKind::Dynamic(16), ..Set::map("seen", &[to, from], endpoint) });
    let balance = vec![
        vec![Statement::Dispatch(frontend.to_vec(), "verdicts".into())],
        vec![Statement::ToLocal, Statement::RETURN],
        vec![Statement::Dnat(V4, slot.to_vec(), "endpoints".into())],
    ];
    table.base_chain("pre", BaseChain::Nat(Prerouting, -100), balance);
    let masquerade = vec![Statement::IsDnat, Statement::Masquerade];
    table.base_chain("post", BaseChain::Nat(Postrouting, 100), vec![masquerade]);
    let update = Statement::Update {
        map: "seen".into(),
        key: vec![OriginalDestination(V4), OriginalSource(V4)],
        seconds: 9,
        data: vec![to, Port(Tcp)],
    };
    // The hooks exist for a moment even in a dry run, but their rules never apply.
    let filter = vec![
        vec![Statement::IsNew, update],
        vec![Statement::is_not_in(&client, "clients"), Statement::Reject],
    ];
    table.base_chain("pass", BaseChain::Filter(Forward, 0), filter);
    script
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};
    use isopod_testkit::nft::block_on;

    /// In a network namespace, which needs root.
    #[test]
    fn probe_leaves_no_rules_and_reports_unreachable_nftables() {
        isolated(|| {
            block_on(probe()).unwrap();
            assert_eq!(run("nft list ruleset"), "");
            isopod_testkit::refuse_netfilter().unwrap();
            assert!(matches!(block_on(probe()), Err(NftablesError::Unreachable(_))));
        });
    }
}
