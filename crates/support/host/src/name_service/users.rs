//! Users from `/etc/passwd` or from a directory, such as LDAP through SSSD, and their subordinate IDs.

use crate::name_service::program;
use std::path::PathBuf;

/// An entry of the `passwd` database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The login name.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The home directory, which need not exist.
    pub home: PathBuf,
}

impl User {
    /// The user with this ID.
    pub fn with_uid(uid: u32) -> Option<Self> {
        Self::find(&uid.to_string(), |user| user.uid == uid)
    }

    /// The user with this login name.
    pub fn named(name: &str) -> Option<Self> {
        Self::find(name, |user| user.name == name)
    }

    fn find(key: &str, is_it: impl Fn(&Self) -> bool) -> Option<Self> {
        let search = |passwd: &str| passwd.lines().filter_map(Self::parse).find(&is_it);
        let local = std::fs::read("/etc/passwd").unwrap_or_default();
        search(&String::from_utf8_lossy(&local))
            .or_else(|| search(&program::output("getent", &["passwd", "--", key]).ok()?))
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(':');
        Some(Self {
            name: fields.next()?.to_owned(),
            uid: fields.nth(1)?.parse().ok()?,
            home: fields.nth(2)?.into(),
        })
    }
}

/// Subordinate user IDs or group IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdKind {
    /// As in subuid(5).
    User,
    /// As in subgid(5).
    Group,
}

/// The module that holds subordinate IDs instead of `/etc/subuid` and `/etc/subgid`, if there is one.
pub fn subordinate_id_module() -> Option<String> {
    crate::name_service::modules("subid").into_iter().next().filter(|module| module != "files")
}

/// A user's subordinate IDs according to the [module](subordinate_id_module), as lines of subuid(5).
///
/// # Errors
/// If `getsubids` is missing or does not answer in time.
pub fn subordinate_ids(name: &str, kind: IdKind) -> std::io::Result<String> {
    let arguments: &[&str] = if kind == IdKind::Group { &["-g", name] } else { &[name] };
    program::output("getsubids", arguments).map(|output| as_subuid_lines(&output))
}

/// `getsubids` prints `INDEX: OWNER FIRST COUNT`.
fn as_subuid_lines(output: &str) -> String {
    output.lines().map(|line| line.split_whitespace().skip(1).collect::<Vec<_>>().join(":") + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_id_and_by_name() {
        let ann = User { name: "ann".into(), uid: 1000, home: "/home/ann".into() };
        assert_eq!(User::parse("ann:x:1000:7:Ann,,,:/home/ann:/bin/sh"), Some(ann));
        assert_eq!((User::parse(""), User::parse("+::::::")), (None, None));
        assert_eq!(User::with_uid(0).map(|user| user.name).as_deref(), Some("root"));
        assert_eq!((User::named("root"), User::named("--version")), (User::with_uid(0), None));
    }

    #[test]
    fn ranges_of_getsubids_become_lines_of_subuid() {
        assert_eq!(
            as_subuid_lines("0: ann 100000 65536\n1: ann 300000 9\n"),
            "ann:100000:65536\nann:300000:9\n"
        );
    }
}
