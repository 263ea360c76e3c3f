//! Lists a container's mounts and devices, as seen from the host, in a form that can be compared.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The mounts of a process, then its `/dev` and `/disks`. `id` is the container's, which differs between runs.
pub(crate) fn container(pid: &str, id: &str) -> Vec<String> {
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let all = mounts(pid).into_iter().chain(files(&root, "dev")).chain(files(&root, "disks"));
    all.map(|line| line.replace(id, "ID")).collect()
}

fn mounts(pid: &str) -> Vec<String> {
    let host = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let host_groups: BTreeSet<&str> = host.split(' ').filter_map(|tag| tag.strip_prefix("shared:")).collect();
    let describe = |line: &str| {
        let (left, right) = line.split_once(" - ").unwrap();
        let fields: Vec<&str> = left.split(' ').collect();
        // Peer groups that end inside the container are left out: runc 1.1 makes none, and later versions do.
        let tags = fields[6..].iter().filter_map(|tag| {
            let (kind, group) = tag.split_once(':').unwrap();
            host_groups.contains(group).then(|| format!(" {kind}:host"))
        });
        let filesystem = right.split(' ').next().unwrap();
        format!("{} {filesystem}[{}] {}{}", fields[4], fields[3], fields[5], tags.collect::<String>())
    };
    let table = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap();
    let mut lines: Vec<String> = table.lines().map(describe).collect();
    lines.sort();
    lines
}

/// Everything in `dir` below `root`: type and mode, owner, device number, link target.
pub(crate) fn files(root: &Path, dir: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(root.join(dir)).into_iter().flatten() {
        let entry = entry.unwrap();
        let name = format!("{dir}/{}", entry.file_name().display());
        let found = fs::symlink_metadata(entry.path()).unwrap();
        let link = fs::read_link(entry.path()).unwrap_or_default();
        let (mode, uid, gid, device) = (found.mode(), found.uid(), found.gid(), found.rdev());
        lines.push(format!("{name} {mode:o} {uid}:{gid} {device:x} {}", link.display()));
        if found.is_dir() {
            lines.extend(files(root, &name));
        }
    }
    lines.sort();
    lines
}

/// Fails with the lines that only one side has.
#[track_caller]
pub(crate) fn assert_same(what: &str, left: &[String], right: &[String]) {
    let only = |a: &[String], b: &[String]| a.iter().filter(|l| !b.contains(l)).cloned().collect::<Vec<_>>();
    assert!(
        left == right,
        "{what}: {} and {} lines\nonly left: {:#?}\nonly right: {:#?}",
        left.len(),
        right.len(),
        only(left, right),
        only(right, left)
    );
}
