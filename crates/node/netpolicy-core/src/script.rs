//! Renders nft commands from the difference between desired and current state.

use crate::TABLE;
use crate::group::{Element, Group};
use crate::messages::{self, Removal};
use crate::policy::Direction;
use crate::ruleset::{Changes, Step};
use isopod_proxy_core::input::Family;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Maximum length of a chain's comment, without the terminating NUL.
const COMMENT_BYTES_MAX: usize = 127;

/// A chain that the hooks lead to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    /// `namespace/name` of what it is for.
    pub(crate) comment: String,
    pub(crate) lines: Vec<String>,
}

/// All rules for the node's pods, except for the groups' sets.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// By name.
    pub(crate) chains: BTreeMap<(Family, String), Chain>,
    /// Elements of the sets and maps that every table has, with their values.
    pub(crate) elements: BTreeMap<(Family, &'static str, String), String>,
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

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a string does not fail");
    out.push('\n');
}

/// Removes the table, whether it is there or not.
pub(crate) fn remove(out: &mut String, family: Family) {
    let ip = family.word();
    line(out, format_args!("add table {ip} {TABLE}"));
    line(out, format_args!("delete table {ip} {TABLE}"));
}

/// The table with its base chains, allowing everything.
pub(crate) fn skeleton(out: &mut String, family: Family) {
    let (ip, addr) = (family.word(), family.addr_type());
    remove(out, family);
    line(out, format_args!("add table {ip} {TABLE} {{ comment \"Network policies (isopod)\" ; }}"));
    line(out, format_args!("add set {ip} {TABLE} {ITSELF} {{ type {addr} . {addr} ; }}"));
    // After kube-proxy, which rejects traffic to Services without endpoints.
    for (direction, side, priority) in [(Direction::Egress, "saddr", 10), (Direction::Ingress, "daddr", 11)] {
        let (map, chain) = (map(direction), format!("forward-{}", direction.word()));
        line(out, format_args!("add map {ip} {TABLE} {map} {{ type {addr} : verdict ; }}"));
        line(
            out,
            format_args!(
                "add chain {ip} {TABLE} {chain} {{ type filter hook forward priority {priority} ; }}"
            ),
        );
        for rule in [
            "ct state established,related accept".to_owned(),
            format!("{ip} saddr . {ip} daddr @{ITSELF} accept"),
            format!("{ip} {side} vmap @{map}"),
        ] {
            line(out, format_args!("add rule {ip} {TABLE} {chain} {rule}"));
        }
    }
}

/// Adds or deletes elements of a group, those of the family.
pub(crate) fn members<'a>(
    out: &mut String,
    verb: &str,
    family: Family,
    set: &str,
    elements: impl IntoIterator<Item = &'a Element>,
) {
    let own = elements.into_iter().filter(|(ip, _)| Family::of(*ip) == family);
    let text: Vec<String> =
        own.map(|(ip, port)| if *port == 0 { ip.to_string() } else { format!("{ip} . {port}") }).collect();
    if !text.is_empty() {
        line(out, format_args!("{verb} element {} {TABLE} {set} {{ {} }}", family.word(), text.join(", ")));
    }
}

/// A group's set with all its elements.
pub(crate) fn group(out: &mut String, family: Family, group: &Group) {
    let (ip, set) = (family.word(), group.name());
    line(out, format_args!("add set {ip} {TABLE} {set} {{ type {} ; }}", group.element_type(family)));
    members(out, "add", family, &set, group.elements());
}

/// The chain that a policy's chain jumps to. `None` for other chains.
fn target(chain: &Chain) -> Option<&str> {
    if let [line] = &chain.lines[..] { line.strip_prefix("jump ") } else { None }
}

/// Writes the changes from `old` to `new`. Returns the unused chains for [`sweep`], since the kernel cannot delete a
/// chain in the same transaction as its last reference.
pub(crate) fn difference(changes: &mut Changes, old: &Rules, new: &Rules) -> Vec<(Family, Removal)> {
    let mut leading = Vec::new();
    let mut changed: Vec<_> =
        new.chains.iter().filter(|(name, chain)| old.chains.get(name) != Some(chain)).collect();
    changed.retain(|((family, name), chain)| {
        let led = old.chains.get(&(*family, name.clone())).and_then(target).is_some();
        let to = target(chain).filter(|_| led);
        leading.extend(to.map(|to| (*family, name.clone(), to.to_owned())));
        to.is_none()
    });
    for (family, name, to) in &leading {
        let ip = family.word();
        line(&mut changes.switch.text, format_args!("flush chain {ip} {TABLE} {name}"));
        line(&mut changes.switch.text, format_args!("add rule {ip} {TABLE} {name} jump {to}"));
    }
    changes.switch.messages = messages::lead(&leading);
    let out = &mut changes.script.text;
    for ((family, name), chain) in &changed {
        let ip = family.word();
        if old.chains.contains_key(&(*family, name.clone())) {
            line(out, format_args!("flush chain {ip} {TABLE} {name}"));
        } else {
            let mut comment = chain.comment.clone();
            comment.truncate(comment.floor_char_boundary(COMMENT_BYTES_MAX));
            line(out, format_args!("add chain {ip} {TABLE} {name} {{ comment \"{comment}\" ; }}"));
        }
    }
    for ((family, name), chain) in &changed {
        for rule in &chain.lines {
            line(out, format_args!("add rule {} {TABLE} {name} {rule}", family.word()));
        }
    }
    let mut element = |verb: &str, family: Family, set: &str, text: &str| {
        line(out, format_args!("{verb} element {} {TABLE} {set} {{ {text} }}", family.word()));
    };
    for ((family, set, key), _) in
        old.elements.iter().filter(|(key, value)| new.elements.get(key) != Some(value))
    {
        element("delete", *family, set, key);
    }
    for ((family, set, key), value) in
        new.elements.iter().filter(|(key, value)| old.elements.get(key) != Some(value))
    {
        element("add", *family, set, &format!("{key}{value}"));
    }
    let gone = old.chains.keys().filter(|name| !new.chains.contains_key(name));
    gone.map(|(family, name)| (*family, Removal::Chain(name.clone()))).collect()
}

/// Removes chains and sets. One chain may lead to another, so all are emptied first.
pub(crate) fn sweep(gone: &[(Family, Removal)]) -> Step {
    let mut text = String::new();
    for (family, removal) in gone {
        if let Removal::Chain(name) = removal {
            line(&mut text, format_args!("flush chain {} {TABLE} {name}", family.word()));
        }
    }
    for (family, removal) in gone {
        let (kind, name) = match removal {
            Removal::Chain(name) => ("chain", name),
            Removal::Set(name) => ("set", name),
        };
        line(&mut text, format_args!("delete {kind} {} {TABLE} {name}", family.word()));
    }
    Step { text, messages: messages::remove(gone) }
}
