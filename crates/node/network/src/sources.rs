//! Anti-spoofing: a pod may send only from its own IPs.
//!
//! A container with `NET_RAW` can forge source addresses, on which network policies rely. An nftables table therefore
//! checks packets first as they enter the bridge, with one lookup of link and address regardless of the number of pods.
//! It also allows only frames sent to the gateway, since frames sent to a neighbour's MAC address would bypass the node
//! and its policies. Forged MAC addresses attract no traffic, because the bridge has learning disabled (see
//! [`Request::configure_port`](crate::requests::Request::configure_port)).
//!
//! As a deliberate consequence, a pod that routes for others must masquerade their traffic.

use crate::addresses::Lease;
use crate::rules::{Verb, multicast};
use crate::{TABLE, links};
use isopod_netfilter::Family::{self, V4, V6};
use isopod_netfilter::nftables::TableFamily::Bridge;
use isopod_netfilter::nftables::{
    BaseChain, Constant, Element, Field, HookPoint, Script, Set, Statement, TableWriter,
};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The commands that delete the table, if it exists.
pub(crate) fn no_table() -> Script {
    let mut out = Script::default();
    out.table(Bridge, TABLE).remove();
    out
}

/// The commands that recreate the table. `first_gateway` is the node's, if it is known.
pub(crate) fn table(first_gateway: Option<IpAddr>, leases: &BTreeMap<IpAddr, Lease>) -> Script {
    let mut out = Script::default();
    skeleton(&mut out.table(Bridge, TABLE));
    out.commands.extend(first_gateway.into_iter().flat_map(|ip| gateway(ip).commands));
    out.commands.extend(leases.iter().flat_map(|(ip, lease)| pod(Verb::Add, &lease.link, [*ip]).commands));
    out
}

fn skeleton(table: &mut TableWriter<'_>) {
    table.recreate(Some("Addresses that pods send from (isopod)"));
    for family in [V4, V6] {
        table.set(Set::new(set(family), &[Field::InputLink, Field::Source(family)]));
    }
    table.set(Set::new("gateways", &[Field::DestinationMac]));
    let drop_if = |condition| vec![condition, Statement::DROP];
    let forged = |source, family| drop_if(Statement::is_not_in(&[Field::InputLink, source], set(family)));
    let to_gateway = || vec![Statement::is_in(&[Field::DestinationMac], "gateways"), Statement::ACCEPT];
    let unicast = Statement::Below(Field::Destination(V4), Constant::Address([224, 0, 0, 0].into()));
    table.chain("from-ip", vec![forged(Field::Source(V4), V4), to_gateway(), drop_if(unicast)]);
    let unicast = Statement::is_not(Field::Destination(V6), multicast(V6));
    // Neighbour advertisements could claim any address, and pods are never asked for one.
    let advert = drop_if(Statement::IsNeighbourAdvert);
    table.chain("from-ip6", vec![forged(Field::Source(V6), V6), advert, to_gateway(), drop_if(unicast)]);
    table.chain("from-arp", vec![forged(Field::ArpSender, V4)]);
    // These match the frame's EtherType, so VLAN tags count, and pods have none.
    let sources = vec![
        vec![Statement::is_not(Field::InputLink, Constant::Link("isopod*".into())), Statement::ACCEPT],
        vec![Statement::CarriesIp(V4), Statement::goto("from-ip")],
        vec![Statement::CarriesIp(V6), Statement::goto("from-ip6")],
        vec![Statement::CarriesArp, Statement::goto("from-arp")],
        vec![Statement::DROP],
    ];
    table.base_chain("sources", BaseChain::Filter(HookPoint::Prerouting, -300), sources);
}

fn set(family: Family) -> &'static str {
    if family == V6 { "pods6" } else { "pods" }
}

/// Adds or deletes the elements that let the pod on `link` send from `ips`.
pub(crate) fn pod(verb: Verb, link: &str, ips: impl IntoIterator<Item = IpAddr>) -> Script {
    let mut out = Script::default();
    for ip in ips {
        let element = Element::member(vec![Constant::Link(link.to_owned()), Constant::Address(ip)]);
        verb.write(&mut out.table(Bridge, TABLE), set(Family::of(ip)), element);
    }
    out
}

/// Adds the element that lets pods send to their gateway.
pub(crate) fn gateway(ip: IpAddr) -> Script {
    let mac = Constant::Mac(links::mac(ip).try_into().expect("a MAC address has six bytes"));
    let mut out = Script::default();
    out.table(Bridge, TABLE).add_elements("gateways", vec![Element::member(vec![mac])]);
    out
}
