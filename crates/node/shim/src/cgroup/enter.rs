//! Creates a container's cgroup v1 directories, moves the calling process there and sets its limits.
//!
//! The result is that of libcgroups, which still serves cgroup v2 and whatever [`V1Resources`] does not describe. It
//! mounts a procfs and parses the mount table again for each controller, and moves processes through `cgroup.procs`,
//! which waits for an RCU grace period. A thread that moves itself through `tasks` does not wait (Linux 6.0).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use isopod_host::cgroups::{CGROUP_MOUNT, files};
use oci_spec::runtime::{LinuxDeviceCgroup, LinuxHugepageLimit, LinuxResources};
use serde::Deserialize;

use super::{Cgroups, Limits};
use crate::error::{Context, Error};

/// The resources of an OCI spec that can be applied here. A shim outlives its server, so a spec may have others.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct V1Resources {
    devices: Vec<LinuxDeviceCgroup>,
    cpu: Cpu,
    memory: Option<MemoryLimits>,
    hugepage_limits: Vec<LinuxHugepageLimit>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Cpu {
    shares: u64,
    quota: i64,
    period: u64,
    cpus: String,
    mems: String,
}

#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MemoryLimits {
    limit: i64,
    swap: i64,
}

impl V1Resources {
    /// Returns `None` if a limit would be lost.
    pub fn of(resources: &LinuxResources) -> Option<Self> {
        let known: Self = serde_json::from_value(serde_json::to_value(resources).ok()?).ok()?;
        // A page size becomes part of a file name.
        let is_size = |size: &str| size.bytes().all(|byte| byte.is_ascii_alphanumeric());
        known.hugepage_limits.iter().all(|limit| is_size(limit.page_size())).then_some(known)
    }

    fn limits(&self) -> Limits {
        let memory = self.memory.unwrap_or_default();
        Limits {
            cpu_shares: self.cpu.shares,
            cpu_quota: self.cpu.quota,
            cpu_period: self.cpu.period,
            cpus: self.cpu.cpus.clone(),
            mems: self.cpu.mems.clone(),
            memory: memory.limit,
            memory_swap: memory.swap,
            ..Limits::default()
        }
    }
}

impl Cgroups {
    /// Whether the host has the usual cgroup v1 layout, and not just some v1 hierarchy beside cgroup v2.
    pub fn has_standard_v1(&self) -> bool {
        ["cpu", "devices", "memory"].iter().all(|controller| self.v1.contains_key(*controller))
            && self.v1.values().all(|mount| mount.parent() == Some(Path::new(CGROUP_MOUNT)))
    }

    /// Moves the calling process, which must have one thread, to a new cgroup with these limits.
    pub fn enter_v1(&self, group: &str, resources: &V1Resources) -> Result<(), Error> {
        let group = group.trim_start_matches('/');
        let dirs: BTreeSet<_> = self.v1_dirs(group).into_iter().map(|(_, dir)| dir).collect();
        for dir in &dirs {
            std::fs::create_dir_all(dir).what(|| format!("create {}", dir.display()))?;
        }
        if let Some(mut dir) = self.v1.get("cpuset").cloned() {
            for name in Path::new(group) {
                dir.push(name);
                files::inherit_cpuset(&dir).or_else(|error| Err(error.source).what(|| error.action))?;
            }
        }
        for dir in &dirs {
            write(&dir.join("tasks"), "0")?;
        }
        let dir = |controller: &str| {
            self.dir(controller, group).ok_or_else(|| {
                Error::Precondition(format!("cgroup controller {controller} is not available"))
            })
        };
        for rule in &resources.devices {
            let file = if rule.allow() { "devices.allow" } else { "devices.deny" };
            write(&dir("devices")?.join(file), &rule.to_string())?;
        }
        if resources.memory.is_some() {
            // A parent may have disabled the OOM killer, and a container at its limit would then hang.
            write(&dir("memory")?.join("memory.oom_control"), "0")?;
        }
        for limit in &resources.hugepage_limits {
            limit_huge_pages(&dir("hugetlb")?, limit)?;
        }
        self.update(group, &resources.limits())
    }

    /// Denies the host's console unless `rules` name it. On cgroup v1, libcgroups always allows it, which runc does not.
    pub fn deny_console_v1(&self, group: &str, rules: &[LinuxDeviceCgroup]) -> Result<(), Error> {
        const CONSOLE: &str = "c 5:1 rwm";
        let is_console = |rule: &LinuxDeviceCgroup| (rule.major(), rule.minor()) == (Some(5), Some(1));
        let Some(dir) = self.dir("devices", group).filter(|_| !rules.iter().any(is_console)) else {
            return Ok(());
        };
        let allowed = std::fs::read_to_string(dir.join("devices.list")).unwrap_or_default();
        if allowed.lines().any(|line| line == CONSOLE) {
            write(&dir.join("devices.deny"), CONSOLE)
        } else {
            Ok(())
        }
    }
}

/// Limits the use of huge pages and, where the kernel accounts for it, their reservation.
fn limit_huge_pages(dir: &Path, limit: &LinuxHugepageLimit) -> Result<(), Error> {
    let (size, bytes) = (limit.page_size(), limit.limit().to_string());
    write(&dir.join(format!("hugetlb.{size}.limit_in_bytes")), &bytes)?;
    let reserved = dir.join(format!("hugetlb.{size}.rsvd.limit_in_bytes"));
    if reserved.exists() { write(&reserved, &bytes) } else { Ok(()) }
}

fn write(path: &Path, value: &str) -> Result<(), Error> {
    let written =
        File::options().write(true).open(path).and_then(|mut file| file.write_all(value.as_bytes()));
    written.what(|| format!("write {} to {}", value.trim(), path.display()))
}

#[cfg(test)]
mod tests {
    use libcgroups::common::{CgroupManager as _, ControllerOpt};
    use serde_json::{Value, json};

    use super::*;

    fn parsed(resources: Value) -> LinuxResources {
        serde_json::from_value(resources).unwrap()
    }

    #[test]
    fn unsupported_v1_limits_are_left_to_libcgroups() {
        for other in [
            json!({"pids": {"limit": 1}}),
            json!({"cpu": {"shares": 2, "idle": 1}}),
            json!({"memory": {"limit": 1, "reservation": 1}}),
            json!({"hugepageLimits": [{"pageSize": "2/../MB", "limit": 0}]}),
        ] {
            assert!(V1Resources::of(&parsed(other.clone())).is_none(), "{other}");
        }
    }

    #[test]
    fn a_stray_v1_hierarchy_is_not_the_standard_layout() {
        let is_standard = |mounts: &[(&str, &str)]| {
            let v1 = mounts.iter().map(|(name, parent)| (name.to_string(), Path::new(parent).join(name)));
            Cgroups { v1: v1.collect(), ..Cgroups::default() }.has_standard_v1()
        };
        assert!(is_standard(&[("cpu", CGROUP_MOUNT), ("devices", CGROUP_MOUNT), ("memory", CGROUP_MOUNT)]));
        assert!(!is_standard(&[("cpu", CGROUP_MOUNT), ("devices", "/mnt"), ("memory", CGROUP_MOUNT)]));
        assert!(!is_standard(&[("net_cls", CGROUP_MOUNT)]) && !is_standard(&[]));
    }

    #[test]
    fn huge_pages_and_their_reservation_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let files =
            ["2MB", "2MB.rsvd", "1GB"].map(|name| dir.path().join(format!("hugetlb.{name}.limit_in_bytes")));
        files.iter().for_each(|file| std::fs::write(file, "").unwrap());
        let limits = json!([{"pageSize": "2MB", "limit": 4096}, {"pageSize": "1GB", "limit": 0}]);
        for limit in V1Resources::of(&parsed(json!({"hugepageLimits": limits}))).unwrap().hugepage_limits {
            limit_huge_pages(dir.path(), &limit).unwrap();
        }
        assert_eq!(files.map(|file| std::fs::read_to_string(file).unwrap()), ["4096", "4096", "0"]);
    }

    /// Needs root. A host without cgroup v1 never takes this path, and checks only that the resources are known.
    #[test]
    fn v1_cgroup_setup_matches_libcgroups() {
        let devices = isopod_runtime::device_rules(&Default::default(), &Default::default()).unwrap();
        let cpu = json!({"shares": 100, "quota": 20_000, "period": 50_000});
        let resources = parsed(json!({"devices": devices, "cpu": cpu, "memory": {"limit": 96 << 20}}));
        let known = V1Resources::of(&resources).unwrap();
        let cgroups = Cgroups::detect().unwrap();
        if !cgroups.has_standard_v1() {
            return;
        }
        let parent = format!("isopod-test-enter-{}", std::process::id());
        let (ours, theirs) = (format!("{parent}/ours"), format!("{parent}/theirs"));
        let mut sleep = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
        // Only the calling thread moves.
        let joined = std::thread::scope(|scope| {
            let enter = || {
                cgroups.enter_v1(&ours, &known).unwrap();
                let joined = std::fs::read_to_string("/proc/thread-self/cgroup").unwrap();
                // An exited thread leaves its cgroups only after it has been joined.
                cgroups.v1_dirs("").iter().for_each(|(_, root)| write(&root.join("tasks"), "0").unwrap());
                joined
            };
            scope.spawn(enter).join().unwrap()
        });
        let manager = libcgroups::v1::Manager::new(Path::new(&theirs)).unwrap();
        manager.add_task(libcgroups_nix::unistd::Pid::from_raw(sleep.id().try_into().unwrap())).unwrap();
        let (resources, oom_score_adj, freezer_state) = (&resources, None, None);
        manager
            .apply(&ControllerOpt { resources, disable_oom_killer: false, oom_score_adj, freezer_state })
            .unwrap();
        let expected = std::fs::read_to_string(format!("/proc/{}/cgroup", sleep.id())).unwrap();
        let files = "devices.list cpu.shares cpu.cfs_quota_us cpu.cfs_period_us cpuset.cpus cpuset.mems \
                     memory.limit_in_bytes memory.memsw.limit_in_bytes memory.oom_control";
        let settings = |group: &str| -> Vec<Option<String>> {
            let read = |file: &str| {
                std::fs::read_to_string(cgroups.dir(file.split('.').next()?, group)?.join(file)).ok()
            };
            files.split_whitespace().map(read).collect()
        };
        cgroups.deny_console_v1(&theirs, &known.devices).unwrap();
        let (set, expected_set) = (settings(&ours), settings(&theirs));
        sleep.kill().unwrap();
        sleep.wait().unwrap();
        cgroups.remove(&parent).unwrap();
        assert_eq!(joined, expected.replace(&theirs, &ours));
        assert_eq!(set, expected_set);
    }
}
