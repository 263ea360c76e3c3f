//! Detects a node that is root only inside a user namespace, as in rootless mode and in unprivileged LXC (KEP-2033).
//!
//! Such a node has all capabilities, but the kernel honours them only for what its namespace owns. The kubelet and the
//! runtime ask here before they do without something, so that on the host's real root every failure stays an error.
//! Upstream needs the feature gate `KubeletInUserNamespace` for this.

mod delegation;
mod id_map;

use std::sync::OnceLock;

pub use delegation::Delegation;
pub use id_map::IdMap;

/// The user namespace that the node runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserNamespace {
    /// The users that exist in it.
    pub uids: IdMap,
    /// The groups that exist in it.
    pub gids: IdMap,
    /// The cgroups that it may manage.
    pub cgroup: Delegation,
}

/// A user or group that no process or file of the node can have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{kind} {id} is not mapped in the node's user namespace, which has {mapped}: use another ID, or give the node more \
     subordinate IDs ({file} on the host)"
)]
pub struct UnmappedId {
    kind: &'static str,
    id: u32,
    mapped: IdMap,
    file: &'static str,
}

impl UserNamespace {
    /// Checks that a user exists in the namespace.
    pub fn require_user(&self, uid: u32) -> Result<(), UnmappedId> {
        require(&self.uids, "user", uid, "/etc/subuid")
    }

    /// Checks that a group exists in the namespace.
    pub fn require_group(&self, gid: u32) -> Result<(), UnmappedId> {
        require(&self.gids, "group", gid, "/etc/subgid")
    }
}

fn require(map: &IdMap, kind: &'static str, id: u32, file: &'static str) -> Result<(), UnmappedId> {
    if map.contains(id) { Ok(()) } else { Err(UnmappedId { kind, id, mapped: map.clone(), file }) }
}

/// The user namespace of this process; `None` for the host's.
///
/// The first result is kept, also by forked processes. So one that enters a pod's user namespace still gets the node's.
pub fn current() -> Option<&'static UserNamespace> {
    static CURRENT: OnceLock<Option<UserNamespace>> = OnceLock::new();
    CURRENT.get_or_init(detect).as_ref()
}

fn detect() -> Option<UserNamespace> {
    // A kernel without user namespaces has no such files.
    let read = |path: &str| std::fs::read_to_string(path).ok().map(|text| IdMap::parse(&text));
    let uids = read("/proc/self/uid_map").filter(|uids| !uids.is_initial())?;
    Some(UserNamespace { uids, gids: read("/proc/self/gid_map")?, cgroup: Delegation::detect() })
}

/// Whether the node may use a cgroup controller, given by its name or by that of one of its files. Always true outside a
/// user namespace, where a missing controller is an error.
pub fn may_use_controller(name: &str) -> bool {
    current().is_none_or(|namespace| namespace.cgroup.has(name))
}

/// Whether the node's user namespace has no access to AppArmor profiles. LXC can give its containers an AppArmor
/// namespace of their own; an ordinary user has none.
pub fn denies_apparmor() -> bool {
    current().is_some() && std::fs::File::open("/sys/kernel/security/apparmor/profiles").is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmapped_id_is_explained() {
        let (uids, gids) = (IdMap::parse("0 1000 1\n1 100000 65536\n"), IdMap::parse("0 1000 1\n"));
        let namespace = UserNamespace { uids, gids, cgroup: Delegation::Unavailable };
        assert_eq!((namespace.require_user(65536), namespace.require_group(0)), (Ok(()), Ok(())));
        assert_eq!(
            namespace.require_user(65537).unwrap_err().to_string(),
            "user 65537 is not mapped in the node's user namespace, which has 0-65536: use another ID, or give the \
             node more subordinate IDs (/etc/subuid on the host)"
        );
        assert!(namespace.require_group(1).unwrap_err().to_string().starts_with("group 1 is not mapped"));
    }
}
