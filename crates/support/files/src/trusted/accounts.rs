//! Which users and groups are trusted. Files are read only for an unusual owner or mode, and nothing is cached, since the
//! process may enter a user namespace later.

use std::fs::read_to_string;
use std::sync::OnceLock;

use nix::unistd::geteuid;

static INVOKER: OnceLock<u32> = OnceLock::new();

/// Trusts the user on whose behalf the process runs, as through sudo. Only the first call counts.
pub fn trust_user(uid: u32) {
    let _ = INVOKER.set(uid);
}

/// Whether a user is trusted wherever their files are.
pub(crate) fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw() || INVOKER.get() == Some(&uid) || is_unmapped(uid, "uid")
}

/// Whether the ID is the one that stands for all which this user namespace does not map, such as the host's root.
fn is_unmapped(id: u32, kind: &str) -> bool {
    let overflow = read_to_string(format!("/proc/sys/kernel/overflow{kind}"));
    let is_partial = |map: String| map.split_whitespace().ne(["0", "0", "4294967295"]);
    overflow.is_ok_and(|overflow| overflow.trim().parse() == Ok(id))
        && read_to_string(format!("/proc/self/{kind}_map")).is_ok_and(is_partial)
}

/// Whether all members of a file's group are trusted, as in a user's private group.
pub(crate) fn is_private_group(gid: u32, owner: u32, trusts: impl Fn(u32) -> bool) -> bool {
    let read = |path: &str| read_to_string(path).unwrap_or_default();
    // A group from a directory service or from outside a container counts as private if it has its user's number.
    let by_members = || members(gid, &read("/etc/group"), &read("/etc/passwd"));
    gid == 0
        || is_unmapped(gid, "gid")
        || by_members()
            .map_or(gid == owner, |members| members.into_iter().all(|uid| uid.is_some_and(&trusts)))
}

/// The UIDs of a group's members, `None` for each that is unknown; `None` if the group is unknown.
fn members(gid: u32, groups: &str, passwd: &str) -> Option<Vec<Option<u32>>> {
    fn rows(text: &str) -> Vec<Vec<&str>> {
        text.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|row| row.len() > 3).collect()
    }
    let (gid, groups, users) = (gid.to_string(), rows(groups), rows(passwd));
    let listed = groups.iter().find(|group| group[2] == gid)?[3].split(',').filter(|name| !name.is_empty());
    let listed = listed.map(|name| users.iter().find(|user| user[0] == name));
    let primary = users.iter().filter(|user| user[3] == gid).map(Some);
    Some(listed.chain(primary).map(|user| user?[2].parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_its_listed_and_its_primary_members() {
        let groups = "alice:x:1000:\nusers:x:100:alice,remote\nstaff:x:50:\n";
        let passwd = "alice:x:1000:1000::/home/alice:/bin/sh\nbob:x:1001:100::/home/bob:/bin/sh\n";
        assert_eq!(members(1000, groups, passwd), Some(vec![Some(1000)]));
        assert_eq!(members(100, groups, passwd), Some(vec![Some(1000), None, Some(1001)]));
        assert_eq!(members(50, groups, passwd), Some(Vec::new()));
        assert_eq!(members(7, groups, passwd), None);
    }
}
