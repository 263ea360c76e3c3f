//! Sandbox setup: the shim detaches from the server, and its own namespaces become the pod's.
#![allow(unsafe_code, reason = "clone with flags and descriptor hygiene have no safe wrapper")]

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::{OFlag, openat};
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigHandler, SigSet, Signal, signal};
use nix::sys::stat::Mode;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, Uid, seteuid, setsid};

use super::mount_namespace::{MountNamespace, Origin, change_root};
use super::protocol::{Setup, USERNS};
use crate::error::{Context, Error};
use crate::fork::fork;
use crate::userns::Holder;

/// Closes all descriptors inherited from the server, except stdio.
pub(crate) fn close_inherited() {
    // SAFETY: runs before this process has opened any descriptor of its own beyond stdio.
    unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, 0u32) };
}

/// Enters new namespaces and prepares them.
pub(crate) fn prepare(setup: &Setup) -> Result<(), Error> {
    // The server's supplementary groups would interfere with a container's own.
    nix::unistd::setgroups(&[]).what(|| "drop supplementary groups".to_owned())?;
    let mut flags = CloneFlags::empty();
    flags.set(CloneFlags::CLONE_NEWNET, setup.netns.is_some());
    flags.set(CloneFlags::CLONE_NEWIPC, setup.new_ipc);
    flags.set(CloneFlags::CLONE_NEWUTS, setup.hostname.is_some());
    match &setup.users {
        Some(mapping) => {
            let holder = Holder::new(mapping, flags)?;
            let userns = holder.user_namespace()?;
            pin(&userns, &Path::new(&setup.dir).join(USERNS))?;
            // The shim stays in its user namespace, since it writes logs and cgroup files.
            holder.enter(flags)?;
        }
        None => unshare(flags).what(|| "create namespaces".to_owned())?,
    }
    if let Some(path) = &setup.netns {
        let netns = File::open("/proc/self/ns/net").what(|| "open the network namespace".to_owned())?;
        pin(&netns, Path::new(path))?;
    }
    if let Some(hostname) = &setup.hostname {
        nix::unistd::sethostname(hostname).what(|| format!("set hostname {hostname}"))?;
    }
    for (name, value) in &setup.sysctls {
        let path = format!("sys/{}", name.replace('.', "/"));
        if name.contains("..") || name.starts_with('/') {
            return Err(Error::Invalid(format!("sysctl name {name:?} is not valid")));
        }
        // Only root of the owning user namespace may set IPC sysctls, and the host's root is not that.
        let root = setup.users.filter(|_| !name.starts_with("net.")).map(|mapping| mapping.uids.first);
        let root = Uid::from_raw(root.unwrap_or(0));
        let set = seteuid(root).map_err(std::io::Error::from).and_then(|()| set_sysctl(&path, value));
        seteuid(Uid::from_raw(0)).what(|| "switch back to root".to_owned())?;
        set.what(|| format!("set sysctl {name}={value}"))?;
    }
    Ok(())
}

/// Writes a file in procfs. LXC mounts most of `/proc/sys` read-only, so there a new procfs is used, as a container has.
fn set_sysctl(path: &str, value: &str) -> std::io::Result<()> {
    match std::fs::write(Path::new("/proc").join(path), value) {
        Err(e)
            if e.kind() == std::io::ErrorKind::ReadOnlyFilesystem
                && isopod_host::userns::current().is_some() =>
        {
            let procfs = crate::trees::new_filesystem("proc", &[], 0).map_err(|_| e)?;
            let file = openat(&procfs, path, OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())?;
            File::from(file).write_all(value.as_bytes())
        }
        written => written,
    }
}

/// Keeps a namespace alive by bind-mounting it at `path`.
fn pin(namespace: &File, path: &Path) -> Result<(), Error> {
    let what = || format!("pin a namespace of the pod at {}", path.display());
    File::options().create(true).truncate(false).write(true).mode(0o600).open(path).what(what)?;
    let source = format!("/proc/self/fd/{}", namespace.as_raw_fd());
    mount(Some(source.as_str()), path, None::<&str>, MsFlags::MS_BIND, None::<&str>).what(what)
}

/// Detaches from the parent: new session, no controlling terminal, reparented to the host's init. Returns in the
/// daemonized process; the original process exits.
pub(crate) fn daemonize() -> Result<(), Error> {
    match fork().what(|| "fork".to_owned())? {
        // The child answers on stdout, which it shares with us.
        ForkResult::Parent { .. } => std::process::exit(0),
        ForkResult::Child => {}
    }
    setsid().what(|| "start a session".to_owned())?;
    // SAFETY: no handler is installed, the signals are only ignored.
    unsafe {
        for ignored in [Signal::SIGHUP, Signal::SIGPIPE, Signal::SIGINT] {
            signal(ignored, SigHandler::SigIgn).what(|| "ignore signals".to_owned())?;
        }
    }
    Ok(())
}

/// Sends a signal by number: real-time signals have no names.
pub(crate) fn send_signal(pid: i32, signal: i32) -> nix::Result<()> {
    if pid <= 1 {
        return Err(nix::Error::ESRCH);
    }
    // SAFETY: a system call on numbers.
    nix::Error::result(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// Protects the shim from the OOM killer, if the host allows it.
pub(crate) fn lower_oom_score() -> Result<(), std::io::Error> {
    File::options().write(true).open("/proc/self/oom_score_adj")?.write_all(b"-998")
}

/// Starts the init process of a shared PID namespace, which reaps zombies and holds the namespace. It joins the pod's
/// user namespace, if there is one, so that the pod's root can mount procfs.
pub(crate) fn start_pause(dir: &Path, userns: Option<&File>) -> Result<Pid, Error> {
    let (ours, theirs) = nix::unistd::pipe().what(|| "create a pipe".to_owned())?;
    match fork().what(|| "fork".to_owned())? {
        ForkResult::Parent { child } => {
            drop(theirs);
            let mut answer = String::new();
            File::from(ours).read_to_string(&mut answer).what(|| "create the PID namespace".to_owned())?;
            let _ = waitpid(child, None);
            answer.parse().map(Pid::from_raw).map_err(|_| Error::Shim(answer))
        }
        ForkResult::Child => {
            let outcome = confine(dir).and_then(|()| make_pause(userns));
            let answer = outcome.map_or_else(|e| e.to_string(), |pid| pid.to_string());
            let _ = File::from(theirs).write_all(answer.as_bytes());
            // SAFETY: ends the child at once, without the shim's destructors.
            unsafe { libc::_exit(0) }
        }
    }
}

/// Forks a child of the shim, not of this process, in a new PID namespace.
fn make_pause(userns: Option<&File>) -> Result<Pid, Error> {
    if let Some(userns) = userns {
        setns(userns, CloneFlags::CLONE_NEWUSER).what(|| "enter the user namespace".to_owned())?;
    }
    match crate::fork::fork_sibling(CloneFlags::CLONE_NEWPID)
        .what(|| "create the PID namespace".to_owned())?
    {
        ForkResult::Child => pause(),
        ForkResult::Parent { child } => Ok(child),
    }
}

fn pause() -> ! {
    // Now, and again below: a change of user clears it.
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    close_inherited();
    if let Err(e) = drop_privileges() {
        log!("failed to confine the pod's init process: {e}");
        std::process::exit(1);
    }
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    let _ = children.thread_block();
    loop {
        let reaped = || waitpid(None, Some(WaitPidFlag::WNOHANG));
        while reaped().is_ok_and(|status| status != WaitStatus::StillAlive) {}
        let _ = children.wait();
    }
}

/// The pod's containers can see this process. It gets an empty root and no privileges, so that even a privileged
/// container gains nothing from `/proc/1/root`.
fn confine(dir: &Path) -> Result<(), Error> {
    let null =
        File::options().read(true).write(true).open("/dev/null").what(|| "open /dev/null".to_owned())?;
    // The server waits for EOF on the shim's stdout.
    nix::unistd::dup2_stdin(&null).what(|| "close stdio".to_owned())?;
    nix::unistd::dup2_stdout(&null).what(|| "close stdio".to_owned())?;
    let none: Option<&str> = None;
    let dir = MountNamespace::create(Origin::Template)?.mount_point(dir);
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
        .what(|| "make mounts private".to_owned())?;
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), dir, Some("tmpfs"), flags, Some("size=0k,mode=555"))
        .what(|| format!("mount an empty root at {}", dir.display()))?;
    change_root(dir)
}

fn drop_privileges() -> Result<(), Error> {
    let nobody = 65534;
    nix::unistd::setgroups(&[]).what(|| "drop supplementary groups".to_owned())?;
    let gid = nix::unistd::Gid::from_raw(nobody);
    nix::unistd::setresgid(gid, gid, gid).what(|| "drop group".to_owned())?;
    let uid = Uid::from_raw(nobody);
    nix::unistd::setresuid(uid, uid, uid).what(|| "drop user".to_owned())?;
    nix::sys::prctl::set_dumpable(false).what(|| "make the process non-dumpable".to_owned())?;
    nix::sys::prctl::set_name(c"pause").what(|| "set the process name".to_owned())?;
    // The change of user has cleared it, had it been set before.
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).what(|| "set the parent death signal".to_owned())
}
