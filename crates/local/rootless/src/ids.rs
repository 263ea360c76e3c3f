//! Maps the user to root, and the user's subordinate IDs (subuid(5), subgid(5)) to the IDs from 1 up.

use crate::helper;
use anyhow::{Context, Result, bail, ensure};
use isopod_host::name_service::users::{self, IdKind, User};
use isopod_installation::process::Process;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

/// Images expect all 16-bit IDs, such as 65534 for `nobody`.
const COUNT_MIN: u64 = 65_536;
/// The IDs that `useradd` gives out start here.
const FIRST_SUGGESTED: u64 = 100_000;

/// The user's UID map and GID map.
pub(super) struct IdMapping([IdMap; 2]);

struct IdMap {
    /// `newuidmap` or `newgidmap`.
    program: PathBuf,
    own: u32,
    subordinate: Vec<Range<u64>>,
}

impl IdMapping {
    /// Fails with the remedy if a program or the IDs are missing.
    #[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
    pub(super) fn of_this_user() -> Result<Self> {
        let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        // A directory server that is unreachable leaves only the variable.
        let name = User::with_uid(uid).map(|user| user.name).or_else(|| std::env::var("USER").ok());
        let name = name.unwrap_or_else(|| uid.to_string());
        let module = users::subordinate_id_module();
        let read = |path: &str, kind| match &module {
            Some(module) => users::subordinate_ids(&name, kind).with_context(|| {
                format!("failed to run getsubids, which reads subordinate IDs from the NSS module {module}")
            }),
            None => Ok(std::fs::read_to_string(path).unwrap_or_default()),
        };
        let files = [read("/etc/subuid", IdKind::User)?, read("/etc/subgid", IdKind::Group)?];
        let map = |path: &str, text: &str, program: &str, own: u32| -> Result<IdMap> {
            let subordinate = ranges_of(text, &name, uid, own);
            let count: u64 = subordinate.iter().map(|range| range.end - range.start).sum();
            if let Some(module) = module.as_ref().filter(|_| count < COUNT_MIN) {
                bail!(
                    "rootless mode needs {COUNT_MIN} subordinate IDs, but the NSS module {module} has {count} for \
                     {name}: assign a range in the directory, as with `ipa subid-generate`"
                );
            }
            let free = first_free(&files.join("\n"));
            let suggested = format!("{free}-{}", free + COUNT_MIN - 1);
            ensure!(
                count >= COUNT_MIN,
                "rootless mode needs {COUNT_MIN} subordinate IDs, but {path} has {count} for {name}: as root, run \
                 `usermod --add-subuids {suggested} --add-subgids {suggested} {name}`"
            );
            Ok(IdMap { program: helper::find_program(program, "uidmap")?, own, subordinate })
        };
        Ok(Self([
            map("/etc/subuid", &files[0], "newuidmap", uid)?,
            map("/etc/subgid", &files[1], "newgidmap", gid)?,
        ]))
    }

    /// Writes the maps of the new user namespace that `process` is in.
    pub(super) fn apply(&self, process: Process) -> Result<()> {
        for map in &self.0 {
            let triples = triples(map.own, &map.subordinate);
            let mut command = Command::new(&map.program);
            command.arg(process.pid.to_string()).args(triples.iter().flatten().map(u64::to_string));
            helper::run(&mut command).context("failed to map the subordinate IDs")?;
        }
        Ok(())
    }
}

/// The valid lines, as owner and range.
fn entries(text: &str) -> impl Iterator<Item = (&str, Range<u64>)> {
    text.lines().filter_map(|line| {
        let mut fields = line.trim().split(':');
        let owner = fields.next()?;
        let mut number = || fields.next()?.parse::<u32>().ok().map(u64::from);
        let (first, count) = (number()?, number()?);
        (count > 0).then_some((owner, first..first + count))
    })
}

/// The user's ranges in the order of the file, so that a range added later changes the owner of no file. The kernel
/// refuses overlaps, so a range that has one is skipped.
fn ranges_of(text: &str, name: &str, uid: u32, own: u32) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for (owner, range) in entries(text) {
        let overlaps = ranges.iter().any(|other| other.start < range.end && range.start < other.end);
        if (owner == name || owner.parse() == Ok(uid)) && !overlaps && !range.contains(&u64::from(own)) {
            ranges.push(range);
        }
    }
    ranges
}

fn first_free(text: &str) -> u64 {
    entries(text).map(|(_, range)| range.end).fold(FIRST_SUGGESTED, u64::max)
}

/// The lines of a map: first ID inside, first ID outside, count.
fn triples(own: u32, subordinate: &[Range<u64>]) -> Vec<[u64; 3]> {
    let mut triples = vec![[0, u64::from(own), 1]];
    let mut inside = 1;
    for range in subordinate {
        triples.push([inside, range.start, range.end - range.start]);
        inside += range.end - range.start;
    }
    triples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subordinate_id_ranges_by_name_and_uid_map_consecutively() {
        let text = "bob:100000:65536\nann:300000:1000\n# note\nann:x:1\n1000:300000:1000\nann:900:200\n\
                    ann:5:0\n1000:200000:65536\n";
        let ranges = ranges_of(text, "ann", 1000, 1000);
        assert_eq!(triples(1000, &ranges), [[0, 1000, 1], [1, 300_000, 1000], [1001, 200_000, 65_536]]);
        assert!(ranges_of(text, "eve", 1001, 1001).is_empty());
        assert_eq!((first_free(text), first_free("")), (301_000, 100_000));
    }
}
