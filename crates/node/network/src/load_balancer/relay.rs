//! Keeps the TCP connections of an address's previous holder working.
//!
//! Clients send all packets to the new holder, which would reset connections that it does not know. While the previous
//! holder asks for it, the new one passes those packets on unchanged, and the previous one answers the clients directly.
//! Conntrack has not confirmed their entries when they are dropped here, so each packet takes this rule.

use isopod_netfilter::netlink::Netlink;
use isopod_netfilter::nftables::{BaseChain, Constant, Family, Field, HookPoint, Script, Statement};
use std::collections::BTreeMap;
use std::net::IpAddr;
use tokio::sync::Mutex;

pub(crate) const TABLE: &str = "isopod-relay";
/// After conntrack, and before kube-proxy's chains.
const PRIORITY: i32 = -140;

/// The previous holder of each address, and the socket with which the rules for them are written.
#[derive(Default)]
pub(super) struct Relays(Mutex<(BTreeMap<IpAddr, IpAddr>, Netlink)>);

impl Relays {
    /// Starts or ends the relay for an address.
    pub(super) async fn set(&self, address: IpAddr, previous_holder: Option<IpAddr>) {
        let (relays, netlink) = &mut *self.0.lock().await;
        let before = match previous_holder {
            Some(to) => relays.insert(address, to),
            None => relays.remove(&address),
        };
        if before != previous_holder
            && let Err(error) = isopod_netfilter::apply(netlink, script(Family::of(address), relays)).await
        {
            tracing::warn!(%address, %error, "failed to relay open connections to the address's previous holder");
        }
    }
}

/// The commands that replace the table of one IP family.
pub(crate) fn script(family: Family, relays: &BTreeMap<IpAddr, IpAddr>) -> Script {
    let mut rules = Vec::new();
    for (address, to) in relays.iter().filter(|(address, _)| Family::of(**address) == family) {
        // Other invalid segments may belong to a connection of this node, which the previous holder would reset.
        for [flags, state] in
            [[Statement::LacksSyn, Statement::IsNew], [Statement::HasFinOrReset, Statement::IsInvalid]]
        {
            let is_for_address = Statement::is(Field::Destination(family), Constant::Address(*address));
            rules.push(vec![is_for_address, flags, state, Statement::Duplicate(*to), Statement::DROP]);
        }
    }
    let mut script = Script::default();
    let mut table = script.table(family, TABLE);
    if rules.is_empty() {
        table.remove();
    } else {
        table.recreate(None);
        table.base_chain("prerouting", BaseChain::Filter(HookPoint::Prerouting, PRIORITY), rules);
    }
    script
}
