//! Reads the CPU and memory usage of cgroups for frequent scrapes.
//!
//! Opening a cgroup file costs several times as much as reading it, so the files of one scrape stay open for the next,
//! as long as scrapes continue.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::{Cgroups, Layout, field};

/// The most cgroups whose three files stay open: well below the default `RLIMIT_NOFILE` of 1,024.
const OPEN_MAX: usize = 150;
/// Read size limit. `memory.stat` has about 2 kB.
const FILE_BYTES_MAX: usize = 8 << 10;

/// CPU time in nanoseconds, and working set memory in bytes.
pub(crate) type CgroupUsage = (u64, u64);

/// The open stat files of one cgroup.
struct Gauge {
    is_v2: bool,
    processors: File,
    memory: File,
    details: File,
}

/// Reads the current value from an open file.
fn read(file: &File, find: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    let mut buffer = [0; FILE_BYTES_MAX];
    let length = file.read_at(&mut buffer, 0).ok()?;
    find(std::str::from_utf8(&buffer[..length]).ok()?)
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

impl Gauge {
    fn open(groups: &Cgroups, path: &str) -> Option<Gauge> {
        let memory = groups.memory(path)?;
        let is_v2 = groups.is_v2();
        let (processors, name) = match &groups.layout {
            Layout::V1(roots) => {
                let accounts = roots.get("memory")?.with_file_name("cpuacct");
                (accounts.join(path.trim_start_matches('/')).join("cpuacct.usage"), "memory.usage_in_bytes")
            }
            Layout::V2(_) => (memory.join("cpu.stat"), "memory.current"),
            Layout::Unavailable => return None,
        };
        Some(Gauge {
            is_v2,
            processors: File::open(processors).ok()?,
            memory: File::open(memory.join(name)).ok()?,
            details: File::open(memory.join("memory.stat")).ok()?,
        })
    }

    /// `None` if the cgroup was removed.
    fn read(&self) -> Option<CgroupUsage> {
        let (nanos, inactive) = match self.is_v2 {
            true => (read(&self.processors, |text| field(text, "usage_usec"))? * 1000, "inactive_file"),
            false => (read(&self.processors, number)?, "total_inactive_file"),
        };
        let usage = read(&self.memory, number)?;
        let inactive = read(&self.details, |text| Some(field(text, inactive).unwrap_or(0)))?;
        Some((nanos, usage.saturating_sub(inactive)))
    }
}

impl Cgroups {
    /// Reads the usage of a cgroup once.
    pub(crate) fn usage(&self, path: &str) -> Option<CgroupUsage> {
        Gauge::open(self, path)?.read()
    }
}

/// Stat files that stay open between scrapes.
#[derive(Default)]
pub(crate) struct Gauges {
    open: Mutex<HashMap<String, Gauge>>,
    /// Whether there was a scrape since [`Gauges::rest`].
    asked: AtomicBool,
}

/// One scrape. When it ends, the files of the cgroups that it did not read are closed.
pub(crate) struct Round<'a> {
    groups: &'a Cgroups,
    before: MutexGuard<'a, HashMap<String, Gauge>>,
    now: HashMap<String, Gauge>,
}

impl Gauges {
    /// Begins a scrape. Scrapes are serialized.
    pub(crate) fn round<'a>(&'a self, groups: &'a Cgroups) -> Round<'a> {
        self.asked.store(true, Ordering::Relaxed);
        Round { groups, before: self.open.lock(), now: HashMap::new() }
    }

    /// Closes the files if there was no scrape since the last call.
    pub(crate) fn rest(&self) {
        if !self.asked.swap(false, Ordering::Relaxed) {
            *self.open.lock() = HashMap::new();
        }
    }
}

impl Round<'_> {
    /// The usage of a cgroup; `None` if it does not exist.
    pub(crate) fn used(&mut self, path: &str) -> Option<CgroupUsage> {
        let known =
            self.before.remove_entry(path).and_then(|(path, gauge)| Some((gauge.read()?, path, gauge)));
        let (used, path, gauge) = match known {
            Some(known) => known,
            // The cgroup may have been recreated under the same name.
            None => {
                let gauge = Gauge::open(self.groups, path)?;
                (gauge.read()?, path.to_owned(), gauge)
            }
        };
        if self.now.len() < OPEN_MAX {
            self.now.insert(path, gauge);
        }
        Some(used)
    }
}

impl Drop for Round<'_> {
    fn drop(&mut self) {
        *self.before = std::mem::take(&mut self.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    fn write(root: &Path, group: &str, seconds: u64, memory: u64) {
        let dir = root.join(group);
        fs::create_dir_all(&dir).unwrap();
        // Write in place, as the kernel does.
        let put = |name: &str, text: String| fs::write(dir.join(name), text).unwrap();
        put("cpu.stat", format!("usage_usec {}\nuser_usec 6\n", seconds * 1_000_000));
        put("memory.current", format!("{memory}\n"));
        put("memory.stat", "anon 1\ninactive_file 1000\n".to_owned());
    }

    #[test]
    fn files_stay_open_while_somebody_asks() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let groups = Cgroups::new(Layout::V2(root.to_owned()), "");
        let gauges = Gauges::default();
        let round = |paths: &[&str]| {
            let mut round = gauges.round(&groups);
            let used: Vec<Option<CgroupUsage>> = paths.iter().map(|path| round.used(path)).collect();
            drop(round);
            (used, gauges.open.lock().len())
        };
        write(root, "a", 1, 5000);
        write(root, "b", 2, 500);
        let (a, b) = (Some((1_000_000_000, 4000)), Some((2_000_000_000, 0)));
        assert_eq!(round(&["/a", "/b", "/none"]), (vec![a, b, None], 2));
        write(root, "a", 3, 7000);
        assert_eq!(round(&["/a"]), (vec![Some((3_000_000_000, 6000))], 1));

        gauges.rest();
        assert_eq!(gauges.open.lock().len(), 1, "somebody has asked since the last time");
        gauges.rest();
        assert_eq!(gauges.open.lock().len(), 0);
    }

    /// Needs root and cgroups, which every supported machine has.
    #[test]
    fn a_group_that_is_made_anew_is_found_again() {
        let groups = Cgroups::detect("", 0, None);
        let name = format!("/isopod-test-gauges-{}", std::process::id());
        let accounts = |controller: &str| Path::new(super::super::ROOT).join(controller).join(&name[1..]);
        let dirs: Vec<_> = match groups.is_v2() {
            true => vec![accounts("")],
            false => vec![accounts("memory"), accounts("cpuacct")],
        };
        let gauges = Gauges::default();
        for _ in 0..2 {
            dirs.iter().for_each(|dir| fs::create_dir(dir).unwrap());
            assert_eq!(gauges.round(&groups).used(&name), Some((0, 0)));
            dirs.iter().for_each(|dir| fs::remove_dir(dir).unwrap());
        }
        assert_eq!(gauges.round(&groups).used(&name), None);
        assert!(gauges.open.lock().is_empty());
    }
}
