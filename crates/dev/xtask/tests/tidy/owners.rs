//! A mechanism has one owner, so that no copy of it grows in another crate.

use super::check;

/// What only an implementation of a mechanism contains, and the path of its owner.
const OWNERS: &[(&str, &str)] = &[
    ("TlsConnector", "support/connections/src/dial.rs"),
    ("rtnetlink::Error::NetlinkError", "node/netfilter/src/links.rs"),
    ("InfoVeth::Peer", "node/netfilter/src/links.rs"),
    ("\"cgroup.controllers\"", "support/host/src/cgroups"),
    ("\"cgroup.subtree_control\"", "support/host/src/cgroups"),
    ("\"cgroup.type\"", "support/host/src/cgroups"),
];

#[test]
fn shared_mechanisms_are_not_copied() {
    check("rs", |path, text| {
        let path = path.to_str()?.strip_prefix("crates/")?;
        if !path.contains("/src/") || path.starts_with("dev/") || path.ends_with("tests.rs") {
            return None;
        }
        let code = text.split("#[cfg(test)]\nmod tests").next()?;
        let (mark, owner) =
            OWNERS.iter().find(|(mark, owner)| code.contains(mark) && !path.starts_with(owner))?;
        Some(format!("`{mark}` belongs in crates/{owner}"))
    });
}
