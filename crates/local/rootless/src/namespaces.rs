//! Creates the namespaces of a rootless cluster in a process that holds them, and enters them.

use crate::helper;
use crate::ids::IdMapping;
use anyhow::{Context, Result, anyhow};
use isopod_installation::process::Process;
use nix::sched::{CloneFlags, setns, unshare};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::Child;

/// The helper's name on its command line.
pub(super) const HOLDER: &str = "holder";
/// The holder's argument that adds a cgroup namespace.
const WITH_CGROUP: &str = "--cgroup";

/// Settings that deny user namespaces to ordinary users: the sysctl, its value and the remedy.
const BANS: [(&str, &str, &str); 3] = [
    ("user.max_user_namespaces", "0", "as root, run `sysctl user.max_user_namespaces=15000`"),
    ("kernel.unprivileged_userns_clone", "0", "as root, run `sysctl kernel.unprivileged_userns_clone=1`"),
    (
        "kernel.apparmor_restrict_unprivileged_userns",
        "1",
        "give isopod an AppArmor profile with the rule `userns,` (see docs/rootless.md)",
    ),
];

/// A holder that exits with this process, or when it is dropped, unless it is [kept](Self::keep).
pub(super) struct Holder {
    child: Child,
    process: Process,
}

impl Holder {
    /// With `has_cgroup`, the current cgroup becomes the root of a cgroup namespace.
    pub(super) fn start(mapping: &IdMapping, has_cgroup: bool) -> Result<Self> {
        let arguments = std::iter::once(HOLDER).chain(has_cgroup.then_some(WITH_CGROUP));
        let (child, process) = helper::spawn(&arguments.map(str::to_owned).collect::<Vec<_>>())?;
        let holder = Self { child, process };
        mapping.apply(process)?;
        Ok(holder)
    }

    pub(super) fn process(&self) -> Process {
        self.process
    }

    /// Lets the holder run until it is stopped.
    pub(super) fn keep(mut self) -> Result<()> {
        let mut input = self.child.stdin.take().context("the namespace holder has no input")?;
        input.write_all(b"\n").context("the namespace holder has exited")
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if self.child.stdin.take().is_some() {
            // It exits at the end of its input.
            let _ = self.child.wait();
        }
    }
}

/// The holder's `main`.
pub(super) fn hold(arguments: &[&str]) -> Result<()> {
    let mut others = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    others.set(CloneFlags::CLONE_NEWCGROUP, arguments.contains(&WITH_CGROUP));
    // The limits in /proc/sys/user are those of the reader's user namespace.
    let remedy = remedy(|name| fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok());
    // AppArmor may allow the first call and deny the capabilities that the second needs.
    unshare(CloneFlags::CLONE_NEWUSER)
        .and_then(|()| unshare(others))
        .map_err(|error| anyhow!("failed to create a user namespace ({}): {remedy}", error.desc()))?;
    helper::say_ready();
    if std::io::stdin().read_exact(&mut [0]).is_err() {
        return Ok(());
    }
    loop {
        nix::unistd::pause();
    }
}

/// Why a user namespace may be denied, given the values of sysctls.
fn remedy(sysctl: impl Fn(&str) -> Option<String>) -> String {
    match BANS.iter().find(|(name, ban, _)| sysctl(name).is_some_and(|value| value.trim() == *ban)) {
        Some((name, ban, remedy)) => format!("{name} is {ban}; {remedy}"),
        None => "the kernel, a security module or a surrounding container denies it to this user".to_owned(),
    }
}

/// Enters all namespaces of `member`, as root of its user namespace. The working directory keeps its path.
pub(super) fn join(member: Process) -> Result<()> {
    let directory = std::env::current_dir();
    join_only(member.pid, &["user", "mnt", "net", "ipc", "uts", "cgroup"])?;
    // One that has been deleted is of no use to a command.
    let _ = directory.and_then(std::env::set_current_dir);
    Ok(())
}

/// Enters those of these namespaces, named as in `/proc/PID/ns`, that this process is not in. `user` must be first.
pub(super) fn join_only(pid: i32, kinds: &[&str]) -> Result<()> {
    let mut opened = Vec::new();
    for kind in kinds {
        let path = format!("/proc/{pid}/ns/{kind}");
        if fs::read_link(&path).ok() != fs::read_link(format!("/proc/self/ns/{kind}")).ok() {
            opened.push((File::open(&path).with_context(|| format!("failed to open {path}"))?, path));
        }
    }
    for (file, path) in opened {
        setns(file, CloneFlags::empty()).with_context(|| format!("failed to enter {path}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_namespace_restrictions_are_reported_with_a_remedy() {
        let with = |set: &str, value: &str| remedy(|name| (name == set).then(|| format!("{value}\n")));
        assert!(with("kernel.apparmor_restrict_unprivileged_userns", "1").contains("an AppArmor profile"));
        assert!(with("kernel.unprivileged_userns_clone", "0").ends_with("unprivileged_userns_clone=1`"));
        assert!(with("user.max_user_namespaces", "0").starts_with("user.max_user_namespaces is 0; "));
        assert!(with("user.max_user_namespaces", "100").starts_with("the kernel, "));
    }
}
