//! Reads an image's `/etc/passwd` and `/etc/group` without escaping its root.
//!
//! The image chooses their type, size and content, so each is checked before it can cost the node anything.

use isopod_dir_tree::open_confined;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag};

use crate::error::{Context, Error};

/// Largest passwd or group file that is read.
const FILE_BYTES_MAX: u64 = 10 * 1024 * 1024;
/// Longest line, which fits a group of 100,000 members.
const LINE_BYTES_MAX: usize = 1024 * 1024;
/// The most supplementary groups that Linux allows (`NGROUPS_MAX`).
const GROUPS_MAX: usize = 65_536;
/// The fields of a passwd entry; a group has fewer.
const FIELDS_MAX: usize = 7;

/// The ids of a user inside a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Groups that `/etc/group` lists the user in.
    pub groups: Vec<u32>,
    /// Home directory, `/` if unknown.
    pub home: String,
}

/// Resolves `user`, `uid`, `user:group`, `uid:gid` and mixtures within `rootfs`. Empty means root.
pub fn resolve_user(rootfs: &Path, user: &str) -> Result<User, Error> {
    let passwd = read_inside(rootfs, "etc/passwd")?;
    let group = read_inside(rootfs, "etc/group")?;
    resolve(&passwd, &group, user)
}

/// [`resolve_user`] for the content of the two files.
pub fn resolve(passwd: &str, group: &str, user: &str) -> Result<User, Error> {
    let (user, wanted_group) = match user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (user, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    // name:password:uid:gid:gecos:home:shell
    let mut users = entries(passwd, 4);
    // A number is never looked up as a name, or the entry `1000:x:0:0` would run `runAsUser: 1000` as root.
    let numeric = is_number(user).then(|| parse_id(user)).transpose();
    let numeric =
        numeric.map_err(|_| Error::Invalid(format!("user id {user} is not between 0 and 4294967294")))?;
    let entry = users.find(|fields| match numeric {
        Some(uid) => parse_id(fields[2]).is_ok_and(|found| found == uid),
        None => fields[0] == user,
    });
    let (name, uid, gid, home) = match (&entry, numeric) {
        (Some(fields), _) => {
            let home = fields.get(5).copied().filter(|home| !home.is_empty()).unwrap_or("/");
            (fields[0], parse_id(fields[2])?, parse_id(fields[3])?, home)
        }
        (None, Some(uid)) => ("", uid, 0, "/"),
        (None, None) => return Err(Error::Invalid(format!("no user {user:?} in the image's /etc/passwd"))),
    };
    let mut resolved = User { uid, gid, groups: Vec::new(), home: home.to_owned() };
    // name:password:gid:members
    let groups = || entries(group, 3);
    if let Some(wanted) = wanted_group.filter(|g| !g.is_empty()) {
        resolved.gid = match groups().find(|fields| fields[0] == wanted && !is_number(wanted)) {
            Some(fields) => parse_id(fields[2])?,
            None => parse_id(wanted)
                .map_err(|_| Error::Invalid(format!("no group {wanted:?} in the image's /etc/group")))?,
        };
    }
    if !name.is_empty() {
        let mut known = BTreeSet::new();
        for fields in groups() {
            if fields.get(3).is_some_and(|members| members.split(',').any(|member| member == name))
                && let Ok(gid) = parse_id(fields[2])
                && known.insert(gid)
            {
                if known.len() > GROUPS_MAX {
                    return Err(Error::TooLarge(format!(
                        "the image's /etc/group lists the user in more than {GROUPS_MAX} groups"
                    )));
                }
                resolved.groups.push(gid);
            }
        }
    }
    Ok(resolved)
}

/// The fields of each line that has enough of them.
fn entries(text: &str, fields_min: usize) -> impl Iterator<Item = Vec<&str>> {
    let lines = text.lines().map(|line| line.split(':').take(FIELDS_MAX).collect::<Vec<_>>());
    lines.filter(move |fields| fields.len() >= fields_min)
}

/// Whether a user or group is given as a number, in range or not.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())
}

/// Ids are unsigned 32-bit numbers; the largest means "no change" to the kernel and is refused.
fn parse_id(text: &str) -> Result<u32, Error> {
    match text.parse::<u32>() {
        Ok(id) if id != u32::MAX => Ok(id),
        _ => Err(Error::Invalid(format!("{text:?} is not a user or group id"))),
    }
}

/// Content of a file below `root`, whose symbolic links are followed as if `root` were `/`. Empty if there
/// is none.
fn read_inside(root: &Path, path: &str) -> Result<String, Error> {
    let what = || format!("read {path} in {}", root.display());
    let dir = File::open(root).what(what)?;
    // Opening a device node for I/O would run its driver on the node.
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let handle = match open_confined(dir.as_fd(), path, how) {
        Ok(fd) => File::from(fd),
        Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => return Ok(String::new()),
        Err(e) => return Err(e).what(what),
    };
    if handle.metadata().what(what)?.is_dir() {
        return Ok(String::new());
    }
    let file = match isopod_dir_tree::reopen_regular(handle.as_fd()) {
        Err(e) if e.kind() == ErrorKind::InvalidInput => {
            return Err(Error::Invalid(format!("the image's /{path} is not a regular file")));
        }
        file => file.what(what)?,
    };
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).what(what)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::TooLarge(format!("the image's /{path} has more than {FILE_BYTES_MAX} bytes")));
    }
    if bytes.split(|byte| *byte == b'\n').any(|line| line.len() > LINE_BYTES_MAX) {
        return Err(Error::TooLarge(format!(
            "the image's /{path} has a line of more than {LINE_BYTES_MAX} bytes"
        )));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/var/www:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nwww:x:34:\nlogs:x:4:web,other\n";

    #[test]
    fn numeric_user_or_group_is_never_looked_up_as_a_name() {
        let passwd = "1000:x:0:0::/:\n4294967296:x:0:0::/:\n-1:x:0:0::/:\n";
        let ids = |user| resolve(passwd, "2000:x:0:\n", user).ok().map(|user| (user.uid, user.gid));
        assert_eq!(ids("1000:2000"), Some((1000, 2000)));
        assert_eq!((ids("4294967296"), ids("-1")), (None, None));
    }

    #[test]
    fn trailing_fields_may_be_missing() {
        let user = resolve("app:x:5:6\n", "staff:x:7\n", "app:staff").unwrap();
        assert_eq!((user.uid, user.gid, user.home.as_str()), (5, 7, "/"));
    }

    #[test]
    fn users_and_groups_resolve_from_passwd_and_group_files() {
        let check = |user: &str, expected: Result<(u32, u32, Vec<u32>), &str>| {
            let got =
                resolve(PASSWD, GROUP, user).map(|u| (u.uid, u.gid, u.groups)).map_err(|e| e.to_string());
            assert_eq!(got, expected.map_err(str::to_owned), "{user}");
        };
        check("", Ok((0, 0, vec![])));
        check("web", Ok((33, 34, vec![4])));
        check("33", Ok((33, 34, vec![4])));
        check("web:logs", Ok((33, 4, vec![4])));
        check("1000", Ok((1000, 0, vec![])));
        check("1000:2000", Ok((1000, 2000, vec![])));
        check("nobody", Err("no user \"nobody\" in the image's /etc/passwd"));
        check("web:nogroup", Err("no group \"nogroup\" in the image's /etc/group"));
        check("4294967295", Err("user id 4294967295 is not between 0 and 4294967294"));
        check("2147483648", Ok((2147483648, 0, vec![])));
    }

    /// The errors for images in which `make` has created `/etc/passwd`, or `/etc/group`.
    fn errors(make: impl Fn(&Path)) -> [String; 2] {
        ["passwd", "group"].map(|name| {
            let root = tempfile::tempdir().unwrap();
            std::fs::create_dir(root.path().join("etc")).unwrap();
            make(&root.path().join("etc").join(name));
            let error = resolve_user(root.path(), "0").err().map(|e| e.to_string()).unwrap_or_default();
            error.replace(&format!("the image's /etc/{name} "), "")
        })
    }

    /// No driver has the device number 0, so opening it, like opening a socket, would fail with ENXIO.
    #[test]
    fn special_files_are_refused_without_being_opened() {
        use nix::sys::stat::{Mode, SFlag, mknod};
        for kind in [SFlag::S_IFCHR, SFlag::S_IFSOCK, SFlag::S_IFIFO] {
            let make = |path: &Path| mknod(path, kind, Mode::S_IRUSR, 0).unwrap();
            assert_eq!(errors(make), ["is not a regular file"; 2], "{kind:?}");
        }
        assert_eq!(errors(|path| std::fs::create_dir(path).unwrap()), [""; 2]);
    }

    #[test]
    fn a_file_that_is_too_large_is_refused() {
        let lines = |count| ("x".repeat(1023) + "\n").repeat(count);
        let errors_for = |text: String| errors(|path| std::fs::write(path, &text).unwrap());
        assert_eq!(errors_for(lines(10_240)), [""; 2]);
        assert_eq!(errors_for(lines(10_241)), ["has more than 10485760 bytes"; 2]);
    }

    #[test]
    fn a_line_that_is_too_long_is_refused() {
        let errors_for = |length| errors(|path| std::fs::write(path, ":".repeat(length)).unwrap());
        assert_eq!(errors_for(1 << 20), [""; 2]);
        assert_eq!(errors_for((1 << 20) + 1), ["has a line of more than 1048576 bytes"; 2]);
    }

    #[test]
    fn a_user_in_too_many_groups_is_refused() {
        let groups = |count: u32| {
            let lines: Vec<String> = (0..count).map(|gid| format!("g:x:{gid}:web")).collect();
            resolve(PASSWD, &lines.join("\n"), "web").map(|user| user.groups.len()).map_err(|e| e.to_string())
        };
        assert_eq!(groups(65_536), Ok(65_536));
        assert_eq!(
            groups(65_537),
            Err("the image's /etc/group lists the user in more than 65536 groups".into())
        );
    }
}
