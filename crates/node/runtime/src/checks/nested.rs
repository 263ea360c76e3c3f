//! The checks that differ on a node that is root only inside a user namespace.

use isopod_host::userns::{Delegation, UserNamespace};

use super::{Check, Level};

/// The group of terminals, without which no container starts.
const TTY_GROUP: u32 = 5;
/// The highest ID that images commonly use, and that of a shared PID namespace's init process.
const NOBODY: u32 = 65534;

pub(super) fn cgroups(namespace: &UserNamespace) -> Check {
    let name = "cgroups";
    match (namespace.cgroup.warning(), &namespace.cgroup) {
        (Some(warning), Delegation::Unavailable) => Check::bad(
            name,
            Level::Degraded,
            warning,
            "this needs a host with cgroup v2, and a systemd user session or a writable /sys/fs/cgroup",
        ),
        (Some(warning), Delegation::Subtree(_)) => {
            let hint = "delegate them on the host, for a user with Delegate=cpu memory pids in user@.service";
            Check::bad(name, Level::Degraded, warning, hint)
        }
        (None, _) => Check::good(name, "version 2, delegated"),
    }
}

/// Whether the namespace has enough IDs, and what no such node can do.
pub(super) fn user_namespace(namespace: &UserNamespace) -> Check {
    let setgroups = std::fs::read_to_string("/proc/self/setgroups").unwrap_or_default();
    of_ids(namespace, setgroups.trim() != "deny")
}

fn of_ids(UserNamespace { uids, gids, .. }: &UserNamespace, may_set_groups: bool) -> Check {
    let name = "user namespace";
    let hint = "map 65536 users and groups, with newuidmap and newgidmap from /etc/subuid and /etc/subgid";
    let mapped = format!("only users {uids} and groups {gids} are mapped");
    if !gids.contains(TTY_GROUP) {
        Check::bad(name, Level::Missing, mapped, hint)
    } else if !may_set_groups {
        Check::bad(name, Level::Missing, "setgroups is denied", hint)
    } else if !uids.contains(NOBODY) || !gids.contains(NOBODY) {
        Check::bad(name, Level::Degraded, format!("{mapped}, and many images need more"), hint)
    } else {
        Check::bad(
            name,
            Level::Degraded,
            "the node is not root on the host",
            "pods with hostUsers: false cannot run, only file permissions restrict the devices in a hostPath \
             volume, and Guaranteed pods are not protected from the OOM killer",
        )
    }
}

/// The kernel has AppArmor, but the namespace cannot use it.
pub(super) fn apparmor() -> Check {
    Check::bad(
        "apparmor",
        Level::Degraded,
        "profiles cannot be loaded in this user namespace",
        "containers get no profile of their own, and pods that ask for one are rejected",
    )
}

#[cfg(test)]
mod tests {
    use isopod_host::userns::IdMap;

    use super::*;

    #[test]
    fn insufficient_id_mappings_are_reported() {
        let check = |map: &str, may_set_groups| {
            let (uids, gids) = (IdMap::parse(map), IdMap::parse(map));
            let check =
                of_ids(&UserNamespace { uids, gids, cgroup: Delegation::Unavailable }, may_set_groups);
            format!("{:?}: {}", check.level, check.found)
        };
        assert_eq!(check("0 1000 1", false), "Missing: only users 0 and groups 0 are mapped");
        assert_eq!(check("0 100000 65536", false), "Missing: setgroups is denied");
        assert!(check("0 100000 1000", true).starts_with("Degraded: only users 0-999 and groups 0-999"));
        assert_eq!(check("0 100000 65536", true), "Degraded: the node is not root on the host");
    }
}
