//! The mounts of this process, from `/proc/self/mountinfo`.

use anyhow::{Context, Result};
use std::path::PathBuf;

/// One line of the table.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MountEntry {
    /// The directory of the filesystem that is mounted; for cgroups, relative to the cgroup namespace.
    pub(super) root: String,
    pub(super) point: PathBuf,
    pub(super) is_read_only: bool,
    pub(super) fs_type: String,
    pub(super) source: String,
    /// The filesystem's options, which include the controllers of cgroup v1.
    pub(super) options: String,
}

pub(super) fn read() -> Result<Vec<MountEntry>> {
    let bytes = std::fs::read("/proc/self/mountinfo").context("failed to read the mount table")?;
    Ok(parse(&String::from_utf8_lossy(&bytes)))
}

pub(super) fn parse(table: &str) -> Vec<MountEntry> {
    let entry = |line: &str| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let (mut mount, mut filesystem) = (mount.split(' ').skip(3), filesystem.split(' '));
        Some(MountEntry {
            root: mount.next()?.to_owned(),
            point: unescape(mount.next()?).into(),
            is_read_only: mount.next()?.split(',').any(|option| option == "ro"),
            fs_type: filesystem.next()?.to_owned(),
            source: filesystem.next()?.to_owned(),
            options: filesystem.next()?.to_owned(),
        })
    };
    table.lines().filter_map(entry).collect()
}

fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_fields_and_escapes() {
        let table =
            parse("7 1 0:3 /a /run/b\\040c ro,nosuid shared:1 master:2 - cgroup none rw,cpu\ntruncated\n");
        let wanted = MountEntry {
            root: "/a".into(),
            point: "/run/b c".into(),
            is_read_only: true,
            fs_type: "cgroup".into(),
            source: "none".into(),
            options: "rw,cpu".into(),
        };
        assert_eq!(table, [wanted]);
    }
}
