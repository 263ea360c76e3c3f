//! Preflight checks: whether this host can run containers, and how to fix what is missing.

mod boot;
mod nested;
mod snapshotter;

use std::path::Path;

use nix::unistd::geteuid;

use crate::apparmor::AppArmor;
use crate::selinux;
use crate::snapshotter::Snapshotter;
use isopod_shim::cgroup::Cgroups;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// The requirement is met.
    Good,
    /// Containers run, but some feature is unavailable.
    Degraded,
    /// Containers do not run.
    Missing,
}

/// The result of a preflight check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// What was checked.
    pub name: &'static str,
    /// The outcome.
    pub level: Level,
    /// What was found.
    pub found: String,
    /// How to fix it; empty if there is nothing to fix.
    pub hint: String,
}

impl Check {
    fn good(name: &'static str, found: impl Into<String>) -> Self {
        Self { name, level: Level::Good, found: found.into(), hint: String::new() }
    }

    fn bad(name: &'static str, level: Level, found: impl Into<String>, hint: &str) -> Self {
        Self { name, level, found: found.into(), hint: hint.to_owned() }
    }
}

/// Checks the host for a runtime that will store its data in `root`.
pub fn checks(root: &Path, wanted: Snapshotter) -> Vec<Check> {
    vec![
        privileges(),
        kernel(),
        cgroups(),
        namespaces(),
        snapshotter::check(root, wanted),
        user_namespaces(root),
        seccomp(),
        apparmor(),
        selinux(),
        capabilities(),
    ]
}

fn privileges() -> Check {
    match geteuid().is_root() {
        true => Check::good("privileges", "running as root"),
        false => Check::bad(
            "privileges",
            Level::Missing,
            format!("running as user {}", geteuid()),
            "run as root; a control plane alone (--disable-agent) needs no root",
        ),
    }
}

/// `mount_setattr` is the newest kernel feature that the runtime needs.
const KERNEL_MIN: (u32, u32) = (5, 12);

/// The kernel's release, and its major and minor version.
pub(crate) fn kernel_release() -> (String, (u32, u32)) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let release = release.trim();
    let mut numbers = release.split(['.', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    (release.to_owned(), (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)))
}

fn kernel() -> Check {
    let (release, version) = kernel_release();
    match version >= KERNEL_MIN {
        true => Check::good("kernel", release),
        false => {
            Check::bad("kernel", Level::Missing, release, "Linux 5.12 or newer is needed; Debian 12 has 6.1")
        }
    }
}

fn cgroups() -> Check {
    if let Some(namespace) = isopod_host::userns::current() {
        return nested::cgroups(namespace);
    }
    let name = "cgroups";
    let cgroups = match Cgroups::detect() {
        Ok(cgroups) => cgroups,
        Err(e) => {
            let hint = "mount them: mount -t cgroup2 none /sys/fs/cgroup";
            return Check::bad(name, Level::Missing, e.to_string(), hint);
        }
    };
    let controllers: Vec<String> = match (cgroups.is_v2(), &cgroups.v2) {
        (true, Some(mount)) => isopod_host::cgroups::files::controllers(mount).unwrap_or_default(),
        _ => cgroups.v1.keys().cloned().collect(),
    };
    let missing: Vec<&str> = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|c| !controllers.iter().any(|known| known == c))
        .collect();
    let version = if cgroups.is_v2() { "version 2" } else { "version 1" };
    match missing.is_empty() {
        true => Check::good(name, format!("{version}: {}", controllers.join(" "))),
        false if missing == ["pids"] => Check::bad(
            name,
            Level::Degraded,
            format!("{version} without pids"),
            "PID limits are not enforced; use a kernel with CONFIG_CGROUP_PIDS",
        ),
        false => Check::bad(
            name,
            Level::Missing,
            format!("{version} without {}", missing.join(", ")),
            &boot::hint(&missing, |path| std::fs::read_to_string(path).ok()),
        ),
    }
}

fn namespaces() -> Check {
    let missing: Vec<&str> = ["cgroup", "ipc", "mnt", "net", "pid", "uts"]
        .into_iter()
        .filter(|kind| !Path::new("/proc/self/ns").join(kind).exists())
        .collect();
    match missing.is_empty() {
        true => Check::good("namespaces", "cgroup ipc mnt net pid uts"),
        false => Check::bad(
            "namespaces",
            Level::Missing,
            format!("the kernel has no {} namespaces", missing.join(", ")),
            "use a kernel with CONFIG_NAMESPACES and all namespace types enabled",
        ),
    }
}

/// The nearest existing ancestor of `root`.
fn existing(root: &Path) -> &Path {
    root.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("/"))
}

fn user_namespaces(root: &Path) -> Check {
    if let Some(namespace) = isopod_host::userns::current() {
        return nested::user_namespace(namespace);
    }
    let name = "user namespaces";
    match isopod_shim::userns::missing(existing(root)) {
        None => Check::good(name, "pods can use user namespaces (hostUsers: false)"),
        Some(reason) => Check::bad(
            name,
            Level::Degraded,
            reason,
            "pods with hostUsers: false cannot run; use Linux 6.3 or newer, sysctl \
             user.max_user_namespaces above 0, and --data-dir on ext4, xfs or btrfs",
        ),
    }
}

fn seccomp() -> Check {
    match std::fs::read_to_string("/proc/sys/kernel/seccomp/actions_avail") {
        Ok(actions) if actions.split_whitespace().any(|action| action == "errno") => {
            Check::good("seccomp", "seccomp filters are available")
        }
        _ => Check::bad(
            "seccomp",
            Level::Degraded,
            "the kernel does not support seccomp filters",
            "use a kernel with CONFIG_SECCOMP_FILTER; containers run unconfined without it",
        ),
    }
}

fn apparmor() -> Check {
    let (name, machine) = ("apparmor", AppArmor::of_machine());
    match (machine.is_on(), machine.has_parser()) {
        (false, _) if machine.is_enabled() && isopod_host::userns::denies_apparmor() => nested::apparmor(),
        (false, _) => Check::good(name, "not enabled in the kernel"),
        (true, true) => Check::good(name, "containers are confined by a profile"),
        (true, false) => Check::bad(
            name,
            Level::Degraded,
            "apparmor_parser is missing, so containers run unconfined unless they name a profile",
            "apt-get install apparmor",
        ),
    }
}

fn selinux() -> Check {
    let name = "selinux";
    match selinux::State::of_machine() {
        selinux::State::Off => Check::good(name, "not enabled in the kernel"),
        selinux::State::Labels(_) => Check::good(name, "containers and their files are labeled"),
        selinux::State::Refuses(why) => Check::bad(
            name,
            Level::Degraded,
            format!("{why}, so containers run in isopod's own context"),
            "install container-selinux, label the binary container_runtime_exec_t with chcon, and restart isopod",
        ),
    }
}

fn capabilities() -> Check {
    let name = "capabilities";
    let own = caps::read(None, caps::CapSet::Permitted).unwrap_or_default();
    // The capabilities needed to create containers.
    let needed = [
        caps::Capability::CAP_SYS_ADMIN,
        caps::Capability::CAP_NET_ADMIN,
        caps::Capability::CAP_SYS_CHROOT,
        caps::Capability::CAP_MKNOD,
        caps::Capability::CAP_SETUID,
        caps::Capability::CAP_SETGID,
        caps::Capability::CAP_SETPCAP,
        caps::Capability::CAP_CHOWN,
        caps::Capability::CAP_DAC_OVERRIDE,
        caps::Capability::CAP_KILL,
    ];
    let missing: Vec<String> = needed.iter().filter(|c| !own.contains(c)).map(ToString::to_string).collect();
    if !missing.is_empty() {
        let found = format!("without {}", missing.join(", "));
        return Check::bad(name, Level::Missing, found, "run as root outside of a restricted container");
    }
    match own.contains(&caps::Capability::CAP_SYS_RESOURCE) {
        true => Check::good(name, "all required capabilities are present"),
        false => Check::bad(
            name,
            Level::Degraded,
            "without CAP_SYS_RESOURCE",
            "Guaranteed pods and shims are not protected from the OOM killer; run with all of \
             root's capabilities to protect them",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_passes_the_runtime_checks() {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        for check in checks(&dir.path().join("not/yet/there"), Snapshotter::Auto) {
            assert_ne!(check.level, Level::Missing, "{check:?}");
            assert_eq!(check.level == Level::Good, check.hint.is_empty());
        }
    }
}
