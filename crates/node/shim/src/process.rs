//! The last steps of a new process inside a container: streams or terminal, user, capabilities, seccomp, `execve`.
//!
//! The container may have put anything at any path, so whatever is opened here is verified first.
#![allow(unsafe_code, reason = "terminals, descriptors and the environment by system call")]

use std::ffi::{CStr, CString};
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::stat::{Mode, fstat, makedev, umask};
use nix::sys::statfs::{DEVPTS_SUPER_MAGIC, fstatfs};
use nix::unistd::{Gid, Uid, dup2_stderr, dup2_stdin, dup2_stdout, fchdir};
use oci_spec::runtime::{PosixRlimit, PosixRlimitType, Process, Spec};
use serde::{Deserialize, Serialize};

use super::create::{Report, Stdio, report};
use super::privileges::Privileges;
use super::program::{Environment, Program};
use super::seccomp::Filter;
use crate::error::{Context, Error};
use crate::selinux::{label_next_program, write_own_attribute};
use crate::users::resolve_user;

/// What all processes of a container get from its spec, in the form that the system calls take.
#[derive(Serialize, Deserialize)]
pub(super) struct ProcessSettings {
    umask: u32,
    apparmor_profile: Option<String>,
    selinux_label: Option<String>,
    no_new_privileges: bool,
    /// An absolute path.
    cwd: CString,
    privileges: Privileges,
    environment: Environment,
    has_home: bool,
}

impl ProcessSettings {
    pub(super) fn of(process: &Process) -> Result<Self, Error> {
        let environment =
            Environment::new(process.env().iter().flatten().filter_map(|entry| entry.split_once('=')))?;
        let cwd = CString::new(Path::new("/").join(process.cwd()).into_os_string().into_vec());
        Ok(Self {
            umask: process.user().umask().unwrap_or(0o022),
            apparmor_profile: process.apparmor_profile().clone(),
            selinux_label: process.selinux_label().clone(),
            no_new_privileges: process.no_new_privileges() == Some(true),
            cwd: cwd.map_err(|_| Error::invalid("the working directory contains a NUL byte"))?,
            privileges: Privileges::of(process),
            has_home: environment.get("HOME").is_some(),
            environment,
        })
    }

    /// The UID inside the container.
    pub(super) fn uid(&self) -> u32 {
        self.privileges.uid
    }

    pub(super) fn program(&self, args: &[String]) -> Result<Program, Error> {
        Program::new(args, &self.environment)
    }

    /// The environment with `TERM` and `HOME`, unless the spec's is complete.
    fn completed_environment(&self, sets_term: bool) -> Result<Option<Environment>, Error> {
        if self.has_home && !sets_term {
            return Ok(None);
        }
        let home = (!self.has_home).then(|| {
            let user = resolve_user(Path::new("/"), &self.uid().to_string());
            user.map_or_else(|_| "/".to_owned(), |user| user.home)
        });
        let added = [sets_term.then_some(("TERM", "xterm")), home.as_deref().map(|home| ("HOME", home))];
        Environment::new(self.environment.variables().chain(added.into_iter().flatten())).map(Some)
    }
}

/// A process that has the container's user and environment, and has yet to load its filter and run its program.
pub(super) struct PreparedProcess<'a> {
    settings: &'a ProcessSettings,
    filter: Option<&'a Filter>,
    /// It still has CAP_SYS_ADMIN, since loading a filter needs that or `no_new_privs`.
    keeps_admin: bool,
}

impl<'a> PreparedProcess<'a> {
    /// Takes the labels, user, capabilities, working directory and environment of the settings. `sets_term` is for an
    /// exec with a terminal, whose `TERM` containerd replaces.
    pub(super) fn new(
        settings: &'a ProcessSettings,
        filter: Option<&'a Filter>,
        sets_term: bool,
    ) -> Result<Self, Error> {
        umask(Mode::from_bits_truncate(settings.umask));
        if let Some(profile) = settings.apparmor_profile.as_ref().filter(|profile| !profile.is_empty()) {
            confine_next_program(profile)?;
        }
        if let Some(label) = &settings.selinux_label {
            label_next_program(label)?;
        }
        let keeps_admin = filter.is_some() && !settings.no_new_privileges;
        let cwd = &settings.cwd;
        let as_root = enter(cwd);
        settings.privileges.assume(keeps_admin)?;
        if let Err(e) = as_root {
            // A network filesystem may deny root the access that it grants the container's user.
            enter(cwd).map_err(|_| e).verbatim(|| {
                format!("chdir to cwd ({:?}) set in config.json failed", cwd.to_string_lossy())
            })?;
        }
        if !is_inside_root() {
            return Err(Error::invalid("the working directory is outside of the container's root"));
        }
        if settings.no_new_privileges {
            nix::sys::prctl::set_no_new_privs().what(|| "set no_new_privs".to_owned())?;
        }
        settings.completed_environment(sets_term)?.unwrap_or_else(|| settings.environment.clone()).install();
        // SAFETY: marks every descriptor beyond stdio to be closed by exec; they stay usable until then.
        let marked =
            unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
        nix::Error::result(marked).what(|| "close descriptors".to_owned())?;
        Ok(Self { settings, filter, keeps_admin })
    }

    /// Runs the program; returns only if that fails. The filter comes last, so that a profile need not allow any call
    /// for the runtime but `execve`, and without `no_new_privs` also `capset`.
    pub(super) fn execute(&self, program: &Program) -> Error {
        let confine = || {
            self.filter.map_or(Ok(()), Filter::load)?;
            if self.keeps_admin { self.settings.privileges.drop_admin() } else { Ok(()) }
        };
        confine().err().unwrap_or_else(|| Error::Shim(program.execute()))
    }
}

pub(super) fn process_of(spec: &Spec) -> Result<&Process, Error> {
    spec.process().as_ref().ok_or_else(|| Error::invalid("the OCI spec has no process"))
}

/// Sets the AppArmor profile for this process's next `execve`.
fn confine_next_program(profile: &str) -> Result<(), Error> {
    let request = format!("exec {profile}");
    // AppArmor has a directory of its own since Linux 5.8.
    write_own_attribute("attr/apparmor/exec", &request)
        .or_else(|_| write_own_attribute("attr/exec", &request))
        .what(|| format!("apply AppArmor profile {profile}"))
}

/// Sets the spec's rlimits. Raising one needs the host's root.
pub(super) fn set_rlimits(rlimits: Option<&[PosixRlimit]>) -> Result<(), Error> {
    for rlimit in rlimits.unwrap_or_default() {
        let resource = match rlimit.typ() {
            PosixRlimitType::RlimitAs => Resource::RLIMIT_AS,
            PosixRlimitType::RlimitCore => Resource::RLIMIT_CORE,
            PosixRlimitType::RlimitCpu => Resource::RLIMIT_CPU,
            PosixRlimitType::RlimitData => Resource::RLIMIT_DATA,
            PosixRlimitType::RlimitFsize => Resource::RLIMIT_FSIZE,
            PosixRlimitType::RlimitLocks => Resource::RLIMIT_LOCKS,
            PosixRlimitType::RlimitMemlock => Resource::RLIMIT_MEMLOCK,
            PosixRlimitType::RlimitMsgqueue => Resource::RLIMIT_MSGQUEUE,
            PosixRlimitType::RlimitNice => Resource::RLIMIT_NICE,
            PosixRlimitType::RlimitNofile => Resource::RLIMIT_NOFILE,
            PosixRlimitType::RlimitNproc => Resource::RLIMIT_NPROC,
            PosixRlimitType::RlimitRss => Resource::RLIMIT_RSS,
            PosixRlimitType::RlimitRtprio => Resource::RLIMIT_RTPRIO,
            PosixRlimitType::RlimitRttime => Resource::RLIMIT_RTTIME,
            PosixRlimitType::RlimitSigpending => Resource::RLIMIT_SIGPENDING,
            PosixRlimitType::RlimitStack => Resource::RLIMIT_STACK,
        };
        setrlimit(resource, rlimit.soft(), rlimit.hard()).what(|| format!("set {}", rlimit.typ()))?;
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
fn enter(dir: &CStr) -> nix::Result<()> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    fchdir(openat2(nix::fcntl::AT_FDCWD, dir, how)?)
}

/// The kernel has no absolute path for a working directory outside of the root.
fn is_inside_root() -> bool {
    let mut path = [0u8; libc::PATH_MAX as usize];
    // SAFETY: the kernel writes at most as many bytes as `path` has.
    let length = unsafe { libc::syscall(libc::SYS_getcwd, path.as_mut_ptr(), path.len()) };
    length > 0 && path[0] == b'/'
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
    let found = open(c"/dev/null", OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
        .what(|| "open /dev/null".to_owned())?;
    Some(found).filter(is_null).ok_or_else(not_null)
}

fn open_null() -> Result<OwnedFd, Error> {
    let found = find_null()?;
    // Where the container has covered procfs, this fails rather than opens something else.
    let mut path = [0u8; 32];
    let _ = write!(&mut path[..], "/proc/self/fd/{}", found.as_raw_fd());
    let null = open(
        CStr::from_bytes_until_nul(&path).unwrap_or_default(),
        OFlag::O_RDWR | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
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
