//! Writes nftables commands from the difference between desired and current state.

use crate::TABLE;
use crate::group::{self, Group};
use crate::policy::Direction;
use crate::ruleset::Changes;
use isopod_nftables::Family;
use isopod_nftables::{
    Action, BaseChain, Constant, Element, ElementData, Field, HookPoint, Rule, Script, Set, SetData,
    Statement, Verdict,
};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A chain that the hooks lead to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    /// `namespace/name` of what it is for.
    pub(crate) comment: String,
    pub(crate) lines: Vec<Rule>,
}

/// All rules for the node's pods, except for the groups' sets.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// By name.
    pub(crate) chains: BTreeMap<(Family, String), Chain>,
    /// The addresses in the sets and maps that every table has, with the chains that they lead to.
    pub(crate) elements: BTreeMap<(&'static str, IpAddr), Option<String>>,
}

/// Each pod IP paired with itself: a pod can always reach itself, also through a Service.
pub(crate) const ITSELF: &str = "itself";

/// The map from addresses of isolated pods to their chains.
pub(crate) fn map(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "entering",
        Direction::Egress => "leaving",
    }
}

/// What can be removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Removal {
    Chain(String),
    Set(String),
}

/// The table with its base chains, allowing everything.
pub(crate) fn skeleton(out: &mut Script, family: Family) {
    let (from, to) = (Field::Source(family), Field::Destination(family));
    let mut table = out.table(family, TABLE);
    table.recreate(Some("Network policies (isopod)"));
    table.set(Set::new(ITSELF, &[from, to]));
    // After kube-proxy, which rejects traffic to Services without endpoints.
    for (direction, side, priority) in [(Direction::Egress, from, 10), (Direction::Ingress, to, 11)] {
        table.set(Set::map(map(direction), &[side], SetData::Verdict));
        let rules = vec![
            vec![Statement::IsEstablished, Statement::ACCEPT],
            vec![Statement::is_in(&[from, to], ITSELF), Statement::ACCEPT],
            vec![Statement::Dispatch(vec![side], map(direction).into())],
        ];
        let chain = format!("forward-{}", direction.word());
        table.base_chain(&chain, BaseChain::Filter(HookPoint::Forward, priority), rules);
    }
}

/// Those elements of a group that are of the family.
pub(crate) fn members<'a>(
    family: Family,
    elements: impl IntoIterator<Item = &'a group::Element>,
) -> Vec<Element> {
    let member = |&(ip, port): &group::Element| match port {
        0 => Element::member(vec![Constant::Address(ip)]),
        _ => Element::member(vec![Constant::Address(ip), Constant::Port(port)]),
    };
    elements.into_iter().filter(|(ip, _)| Family::of(*ip) == family).map(member).collect()
}

/// A group's set with all its elements.
pub(crate) fn group(out: &mut Script, family: Family, group: &Group) {
    let mut table = out.table(family, TABLE);
    table.set(group.set(family));
    table.add_elements(&group.name(), members(family, group.elements()));
}

/// Whether it is a policy's chain, which only jumps to the chain with the rules.
fn is_one_jump(chain: &Chain) -> bool {
    matches!(&chain.lines[..], [line] if matches!(line[..], [Statement::Verdict(Verdict::Jump(_))]))
}

/// Writes the changes from `old` to `new`. Returns the unused chains for [`sweep`], since the kernel cannot delete a
/// chain in the same transaction as its last reference.
pub(crate) fn difference(changes: &mut Changes, old: &Rules, new: &Rules) -> Vec<(Family, Removal)> {
    let changed = new.chains.iter().filter(|(name, chain)| old.chains.get(name) != Some(chain));
    let (switched, changed): (Vec<_>, Vec<_>) = changed
        .partition(|(name, chain)| old.chains.get(name).is_some_and(is_one_jump) && is_one_jump(chain));
    for ((family, name), chain) in switched {
        let mut table = changes.switch.table(*family, TABLE);
        table.push(Action::FlushChain(name.clone()));
        table.rules(name, chain.lines.clone());
    }
    let out = &mut changes.script;
    for ((family, name), chain) in &changed {
        out.table(*family, TABLE).push(match old.chains.contains_key(&(*family, name.clone())) {
            true => Action::FlushChain(name.clone()),
            false => Action::AddChain(name.clone(), Some(chain.comment.clone())),
        });
    }
    for ((family, name), chain) in &changed {
        out.table(*family, TABLE).rules(name, chain.lines.clone());
    }
    let element = |set: &str, ip: IpAddr, chain: &Option<String>| Element {
        key: vec![Constant::Address(ip); if set == ITSELF { 2 } else { 1 }],
        data: chain.clone().map_or(ElementData::None, ElementData::Goto),
    };
    for (&(set, ip), chain) in old.elements.iter().filter(|(key, chain)| new.elements.get(key) != Some(chain))
    {
        out.table(Family::of(ip), TABLE).delete_elements(set, vec![element(set, ip, chain)]);
    }
    for (&(set, ip), chain) in new.elements.iter().filter(|(key, chain)| old.elements.get(key) != Some(chain))
    {
        out.table(Family::of(ip), TABLE).add_elements(set, vec![element(set, ip, chain)]);
    }
    let gone = old.chains.keys().filter(|name| !new.chains.contains_key(name));
    gone.map(|(family, name)| (*family, Removal::Chain(name.clone()))).collect()
}

/// Removes chains and sets. One chain may lead to another, so all are emptied first.
pub(crate) fn sweep(gone: &[(Family, Removal)]) -> Script {
    let mut out = Script::default();
    for (family, removal) in gone {
        if let Removal::Chain(name) = removal {
            out.table(*family, TABLE).push(Action::FlushChain(name.clone()));
        }
    }
    for (family, removal) in gone {
        out.table(*family, TABLE).push(match removal {
            Removal::Chain(name) => Action::DeleteChain(name.clone()),
            Removal::Set(name) => Action::DeleteSet(name.clone()),
        });
    }
    out
}
