//! The last steps of a new process inside a container: streams or terminal, user, capabilities, seccomp, `execve`.
//!
//! The container may have put anything at any path, so whatever is opened here is verified first.
#![allow(unsafe_code, reason = "terminals, descriptors and the environment by system call")]

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use caps::{CapSet, Capability, CapsHashSet};
use libcontainer::capabilities::CapabilityExt;
use libcontainer::oci_spec::runtime::{Capabilities, LinuxCapabilities, Process, Spec};
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::libc;
use nix::sys::stat::{Mode, fstat, makedev, umask};
use nix::sys::statfs::{DEVPTS_SUPER_MAGIC, fstatfs};
use nix::unistd::{Gid, Uid, dup2_stderr, dup2_stdin, dup2_stdout, fchdir};

use super::create::{Report, Stdio, execute, report};
use super::seccomp::Filter;
use crate::error::{Context, Error};
use crate::images::resolve_user;
use crate::selinux::label_next_program;

/// A process that has the container's user and environment, and has yet to load its filter and run its program.
pub(super) struct PreparedProcess<'a> {
    process: &'a Process,
    filter: Option<&'a Filter>,
    /// It still has CAP_SYS_ADMIN, since loading a filter needs that or `no_new_privs`.
    keeps_admin: bool,
}

impl<'a> PreparedProcess<'a> {
    /// Takes the labels, user, capabilities, working directory and environment of the spec's process. `sets_term` is
    /// for an exec with a terminal, whose `TERM` containerd replaces.
    pub(super) fn new(spec: &'a Spec, filter: Option<&'a Filter>, sets_term: bool) -> Result<Self, Error> {
        let process = process_of(spec)?;
        umask(Mode::from_bits_truncate(process.user().umask().unwrap_or(0o022)));
        if let Some(profile) = process.apparmor_profile() {
            libcontainer::apparmor::apply_profile(profile)
                .map_err(|e| Error::Shim(format!("failed to apply AppArmor profile {profile}: {e}")))?;
        }
        if let Some(label) = process.selinux_label() {
            label_next_program(label)?;
        }
        let no_new_privileges = process.no_new_privileges() == Some(true);
        let keeps_admin = filter.is_some() && !no_new_privileges;
        let as_root = enter(process.cwd());
        set_user(process)?;
        set_capabilities(process, keeps_admin)?;
        if let Err(e) = as_root {
            // A network filesystem may deny root the access that it grants the container's user.
            enter(process.cwd())
                .map_err(|_| e)
                .verbatim(|| format!("chdir to cwd ({:?}) set in config.json failed", process.cwd()))?;
        }
        // The kernel has no absolute path for a directory outside of the root.
        if !nix::unistd::getcwd().is_ok_and(|dir| dir.is_absolute()) {
            return Err(Error::invalid("the working directory is outside of the container's root"));
        }
        if no_new_privileges {
            nix::sys::prctl::set_no_new_privs().what(|| "set no_new_privs".to_owned())?;
        }
        set_environment(process, sets_term)?;
        // SAFETY: marks every descriptor beyond stdio to be closed by exec; they stay usable until then.
        let marked =
            unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
        nix::Error::result(marked).what(|| "close descriptors".to_owned())?;
        Ok(Self { process, filter, keeps_admin })
    }

    /// Runs the program; returns only if that fails. The filter comes last, so that a profile need not allow any call
    /// for the runtime but `execve`, and without `no_new_privs` also `capget` and `capset`.
    pub(super) fn execute(&self, args: &[String]) -> Error {
        let path = std::env::var("PATH").unwrap_or_default();
        let confine = || {
            let permitted = wanted(self.process, LinuxCapabilities::permitted);
            let effective = wanted(self.process, LinuxCapabilities::effective);
            self.filter.map_or(Ok(()), Filter::load)?;
            if self.keeps_admin {
                set(CapSet::Effective, &effective)?;
                set(CapSet::Permitted, &permitted)?;
            }
            Ok(())
        };
        confine().err().unwrap_or_else(|| Error::Shim(execute(args, &path)))
    }
}

pub(super) fn process_of(spec: &Spec) -> Result<&Process, Error> {
    spec.process().as_ref().ok_or_else(|| Error::invalid("the OCI spec has no process"))
}

/// Sets the spec's rlimits. Raising one needs the host's root.
pub(super) fn set_rlimits(process: &Process) -> Result<(), Error> {
    let system = libcontainer::syscall::syscall::create_syscall();
    for rlimit in process.rlimits().iter().flatten() {
        system.set_rlimit(rlimit).map_err(|e| Error::Shim(format!("failed to set {}: {e}", rlimit.typ())))?;
    }
    Ok(())
}

/// Becomes root in the user namespace just entered, in which the host's root is unmapped.
pub(super) fn become_root() -> Result<(), Error> {
    let what = || "become root of the user namespace".to_owned();
    let (gid, uid) = (Gid::from_raw(0), Uid::from_raw(0));
    nix::unistd::setresgid(gid, gid, gid).what(what)?;
    nix::unistd::setresuid(uid, uid, uid).what(what)?;
    // A change of user resets it.
    nix::sys::prctl::set_dumpable(false).what(what)
}

/// Changes the working directory. Magic links, which lead to this process's descriptors, are not followed.
fn enter(dir: &Path) -> nix::Result<()> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    fchdir(openat2(nix::fcntl::AT_FDCWD, &Path::new("/").join(dir), how)?)
}

fn not_null() -> Error {
    Error::invalid("open /dev/null: it is not the null device")
}

fn is_null(opened: &OwnedFd) -> bool {
    fstat(opened)
        .is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFCHR && stat.st_rdev == makedev(1, 3))
}

/// The container's null device with `O_PATH`, since opening another device may have effects.
pub(super) fn find_null() -> Result<OwnedFd, Error> {
    let found = open("/dev/null", OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
        .what(|| "open /dev/null".to_owned())?;
    Some(found).filter(is_null).ok_or_else(not_null)
}

fn open_null() -> Result<OwnedFd, Error> {
    let found = find_null()?;
    // Where the container has covered procfs, this fails rather than opens something else.
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    let null = open(path.as_str(), OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())
        .what(|| "open /dev/null".to_owned())?;
    Some(null).filter(is_null).ok_or_else(not_null)
}

/// Connects the standard streams. One that is missing, or is the host's null device, becomes the container's.
pub(super) fn connect_streams(stdio: Stdio) -> Result<(), Error> {
    let null = open_null()?;
    let streams = [stdio.stdin, stdio.stdout, stdio.stderr].map(|fd| fd.filter(|fd| !is_null(fd)));
    connect(streams.each_ref().map(|fd| fd.as_ref().unwrap_or(&null)))
}

fn connect([stdin, stdout, stderr]: [&OwnedFd; 3]) -> Result<(), Error> {
    let connected = dup2_stdin(stdin).and_then(|()| dup2_stdout(stdout)).and_then(|()| dup2_stderr(stderr));
    connected.what(|| "connect stdio".to_owned())
}

/// Makes a terminal in the container's devpts, connects it, and sends its master to the shim. Returns the other end.
/// The process must lead a session.
pub(super) fn connect_terminal(uid: u32, shim: &OwnedFd) -> Result<OwnedFd, Error> {
    let what = || "create a terminal with /dev/pts/ptmx".to_owned();
    let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let master = open("/dev/pts/ptmx", flags | OFlag::O_NOFOLLOW, Mode::empty()).what(what)?;
    if fstatfs(&master).what(what)?.filesystem_type() != DEVPTS_SUPER_MAGIC {
        return Err(Error::invalid("failed to create a terminal: /dev/pts/ptmx is not on devpts"));
    }
    let unlocked: libc::c_int = 0;
    // SAFETY: the request takes a pointer to an int that it reads.
    nix::Error::result(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &unlocked) }).what(what)?;
    // SAFETY: the request takes open flags by value and returns a new descriptor.
    let peer = unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags.bits()) };
    let peer = nix::Error::result(peer).what(what)?;
    // SAFETY: the descriptor was just made for us.
    let peer = unsafe { OwnedFd::from_raw_fd(peer) };
    // SAFETY: a request on numbers, which makes the terminal the controlling one.
    nix::Error::result(unsafe { libc::ioctl(peer.as_raw_fd(), libc::TIOCSCTTY, 0) }).what(what)?;
    // A read-only devpts refuses, and the terminal still works.
    let _ = nix::unistd::fchown(&peer, Some(Uid::from_raw(uid)), None);
    connect([&peer; 3])?;
    report(shim, &Report::Terminal, &[master.as_raw_fd()]).map_err(|e| Error::Shim(e.to_string()))?;
    Ok(peer)
}

fn wanted(process: &Process, select: fn(&LinuxCapabilities) -> &Option<Capabilities>) -> CapsHashSet {
    let of_spec = process.capabilities().as_ref().and_then(|all| select(all).as_ref());
    of_spec.into_iter().flatten().map(CapabilityExt::to_cap).collect()
}

fn set(kind: CapSet, capabilities: &CapsHashSet) -> Result<(), Error> {
    caps::set(None, kind, capabilities).map_err(|error| {
        // The kernel only says EPERM.
        let held = caps::read(None, CapSet::Permitted).unwrap_or_else(|_| capabilities.clone());
        let mut lacking: Vec<String> = capabilities.difference(&held).map(ToString::to_string).collect();
        lacking.sort();
        let cause = if lacking.is_empty() {
            error.to_string()
        } else {
            format!("the container runtime lacks {}", lacking.join(", "))
        };
        Error::Shim(format!("failed to set {kind:?} capabilities: {cause}"))
    })
}

/// Limits the bounding set, and changes user and groups while keeping the permitted set.
fn set_user(process: &Process) -> Result<(), Error> {
    let bounding = wanted(process, LinuxCapabilities::bounding);
    for capability in caps::all().difference(&bounding) {
        // The kernel may not know it.
        if caps::has_cap(None, CapSet::Bounding, *capability).unwrap_or(false) {
            caps::drop(None, CapSet::Bounding, *capability)
                .map_err(|e| Error::Shim(format!("failed to drop {capability}: {e}")))?;
        }
    }
    let user = process.user();
    let groups: Vec<Gid> = user.additional_gids().iter().flatten().map(|gid| Gid::from_raw(*gid)).collect();
    let (gid, uid) = (Gid::from_raw(user.gid()), Uid::from_raw(user.uid()));
    let what = || format!("set user {uid} and group {gid}");
    nix::unistd::setgroups(&groups).what(what)?;
    nix::unistd::setresgid(gid, gid, gid).what(what)?;
    nix::sys::prctl::set_keepcaps(true).what(what)?;
    nix::unistd::setresuid(uid, uid, uid).what(what)?;
    nix::sys::prctl::set_keepcaps(false).what(what)?;
    // A change of user resets it.
    nix::sys::prctl::set_dumpable(false).what(what)
}

fn set_capabilities(process: &Process, keep_admin: bool) -> Result<(), Error> {
    let mut permitted = wanted(process, LinuxCapabilities::permitted);
    let mut effective = wanted(process, LinuxCapabilities::effective);
    let mut ambient = wanted(process, LinuxCapabilities::ambient);
    ambient.retain(|capability| permitted.contains(capability));
    if keep_admin {
        permitted.insert(Capability::CAP_SYS_ADMIN);
        effective.insert(Capability::CAP_SYS_ADMIN);
    }
    // The effective set must shrink before the permitted one.
    set(CapSet::Effective, &effective)?;
    set(CapSet::Inheritable, &wanted(process, LinuxCapabilities::inheritable))?;
    set(CapSet::Permitted, &permitted)?;
    set(CapSet::Ambient, &ambient)
}

fn set_environment(process: &Process, sets_term: bool) -> Result<(), Error> {
    let mut wanted: Vec<(&str, &str)> =
        process.env().iter().flatten().filter_map(|entry| entry.split_once('=')).collect();
    if sets_term {
        wanted.push(("TERM", "xterm"));
    }
    let home = wanted.iter().all(|(name, _)| *name != "HOME").then(|| {
        let user = resolve_user(Path::new("/"), &process.user().uid().to_string());
        user.map_or_else(|_| "/".to_owned(), |user| user.home)
    });
    wanted.extend(home.as_deref().map(|home| ("HOME", home)));
    // SAFETY: the process has one thread.
    unsafe { libc::clearenv() };
    for (name, value) in wanted.into_iter().filter(|(name, _)| !name.is_empty()) {
        if name.contains('\0') || value.contains('\0') {
            return Err(Error::Invalid(format!("environment variable {name:?} contains a NUL byte")));
        }
        // SAFETY: the process has one thread.
        unsafe { std::env::set_var(name, value) };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_that_the_runtime_lacks_are_named() {
        // Each thread has its own capabilities.
        let refused = std::thread::spawn(|| {
            caps::clear(None, CapSet::Permitted).unwrap();
            set(CapSet::Effective, &[Capability::CAP_SYS_TIME, Capability::CAP_BPF].into()).unwrap_err()
        });
        assert_eq!(
            refused.join().unwrap().to_string(),
            "failed to set Effective capabilities: the container runtime lacks CAP_BPF, CAP_SYS_TIME"
        );
    }
}
