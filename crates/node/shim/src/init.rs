//! Starts the first process of a container from its OCI spec. `rootfs/mod.rs` says why libcontainer does not.
//!
//! Three processes take part, all of them children of the shim:
//!
//! | process | is in | does |
//! |---|---|---|
//! | creator | the shim's cgroup and namespaces | runs the hooks of the runtime's namespace, reports to the shim |
//! | intermediate | the container's cgroup and namespaces, but for the PID namespace | forks init and exits |
//! | init | the container | prepares the root filesystem, and becomes the program |
//!
//! Until then `/proc/self/exe` of init is this program, which `sealed_binary.rs` protects, and init is not dumpable.
#![allow(unsafe_code, reason = "clone with flags has no safe wrapper")]

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use isopod_host::userns::Delegation;
use libcgroups::common::{CgroupConfig, CgroupManager, ControllerOpt, create_cgroup_manager};
use nix::libc;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::stat::{Mode, umask};
use nix::unistd::ForkResult;
use oci_spec::runtime::{ContainerState, Hook, Hooks, Linux, LinuxNamespaceType, Spec, State};
use serde::{Deserialize, Serialize};

use super::create::Stdio;
use super::device_filter;
use super::fork::{Relation, fork_into};
use super::mount_namespace::{MountNamespace, Origin};
use super::process::{self, PreparedProcess, ProcessSettings, process_of};
use super::protocol::{Start, receive};
use super::rootfs::Rootfs;
use super::seccomp::Filter;
use crate::cgroup::{Cgroups, V1Resources};
use crate::error::{Context, Error};
use crate::protocol::StagedMount;

/// Longest error that is passed on, in characters: a message must fit what `receive` reads at once.
pub(super) const MESSAGE_CHARS_MAX: usize = 1024;

/// A message between the three processes; one packet each.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// From the intermediate process.
    Forked {
        pid: i32,
    },
    /// From init, which waits for `Continue`.
    Mounted,
    Continue,
    /// From init. The socket is closed by `execve` next, unless `Failed` follows.
    Executing,
    Failed {
        message: String,
    },
}

struct Container<'a> {
    start: &'a Start,
    bundle: &'a Path,
    spec: &'a Spec,
    linux: &'a Linux,
    filter: Option<Filter>,
    staged: Vec<StagedMount>,
    cgroups: Cgroups,
}

/// Starts the container of a bundle, and returns its pid once its program runs. The caller is the creator.
pub(super) fn start(
    start: &Start,
    bundle: &Path,
    stdio: Stdio,
    shim: &OwnedFd,
    cgroups: Cgroups,
) -> Result<i32, Error> {
    let spec = Spec::load(bundle.join("config.json"))
        .map_err(|e| Error::Invalid(format!("failed to read the OCI spec: {}", chain(&e))))?;
    let linux = spec.linux().as_ref().ok_or_else(|| Error::invalid("the OCI spec has no linux section"))?;
    let (filter, staged) = (Filter::of(&spec, bundle)?, super::stage::read(bundle)?);
    let container = Container { start, bundle, spec: &spec, linux, filter, staged, cgroups };
    nix::sys::prctl::set_dumpable(false).what(|| "make the process non-dumpable".to_owned())?;
    let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)
        .what(|| "create a socket pair".to_owned())?;
    if fork_sibling_into(container.cgroups.create_hybrid(&start.cgroup))?.is_some() {
        drop((theirs, stdio));
        return container.supervise(&ours);
    }
    drop(ours);
    let outcome = container.enter().and_then(|namespace| match fork_sibling()? {
        Some(pid) => send(&theirs, &Message::Forked { pid }),
        None => container.init(namespace, stdio, &theirs, shim),
    });
    if let Err(e) = &outcome {
        let message = e.to_string().chars().take(MESSAGE_CHARS_MAX).collect();
        let _ = send(&theirs, &Message::Failed { message });
    }
    // SAFETY: ends the child at once, without the shim's destructors.
    unsafe { libc::_exit(i32::from(outcome.is_err())) }
}

impl Container<'_> {
    /// The creator's part.
    fn supervise(&self, others: &OwnedFd) -> Result<i32, Error> {
        let next = || match next_message(others)? {
            Some(Message::Failed { message }) => Err(Error::Shim(message)),
            other => Ok(other),
        };
        // Init's message may arrive before that of the process that forked it.
        let ((Some(Message::Forked { pid }), Some(Message::Mounted))
        | (Some(Message::Mounted), Some(Message::Forked { pid }))) = (next()?, next()?)
        else {
            return Err(self.ended_early());
        };
        self.run_hooks("prestart", Hooks::prestart, ContainerState::Creating, pid)?;
        self.run_hooks("createRuntime", Hooks::create_runtime, ContainerState::Creating, pid)?;
        send(others, &Message::Continue)?;
        let (Some(Message::Executing), None) = (next()?, next()?) else { return Err(self.ended_early()) };
        self.run_hooks("poststart", Hooks::poststart, ContainerState::Running, pid)?;
        Ok(pid)
    }

    fn ended_early(&self) -> Error {
        Error::Shim(match self.cgroups.oom_kills(&self.start.cgroup) > 0 {
            true => "container init was OOM-killed (memory limit too low?)".to_owned(),
            false => "container init exited before executing the command".to_owned(),
        })
    }

    /// The intermediate process's part: what needs the host's root comes before the user namespace.
    fn enter(&self) -> Result<MountNamespace, Error> {
        let process = process_of(self.spec)?;
        if let Some(score) = process.oom_score_adj() {
            std::fs::write("/proc/self/oom_score_adj", score.to_string())
                .what(|| format!("set oom_score_adj to {score}"))?;
        }
        self.enter_cgroup()?;
        let mut new = CloneFlags::empty();
        let mut joined = Vec::new();
        for namespace in self.linux.namespaces().iter().flatten() {
            let flag = clone_flag(namespace.typ());
            match namespace.path() {
                Some(path) => {
                    joined.push((flag, path, File::open(path).what(|| format!("open {}", path.display()))?))
                }
                None => new |= flag,
            }
        }
        if !new.contains(CloneFlags::CLONE_NEWNS) {
            return Err(Error::invalid("the OCI spec has no new mount namespace"));
        }
        process::set_rlimits(process.rlimits().as_deref())?;
        // A pod's root user cannot enter the template, and starts in a bare root, which has few mounts.
        let has_bare_root = joined.iter().any(|(flag, ..)| *flag == CloneFlags::CLONE_NEWUSER);
        let has_hooks = self.spec.hooks().is_some();
        let origin = if has_bare_root || has_hooks { Origin::Current } else { Origin::Template };
        joined.sort_by_key(|(flag, ..)| *flag != CloneFlags::CLONE_NEWUSER);
        for (flag, path, file) in joined {
            setns(file, flag).what(|| format!("enter the namespace {}", path.display()))?;
            if flag == CloneFlags::CLONE_NEWUSER {
                process::become_root()?;
            }
        }
        unshare(new - CloneFlags::CLONE_NEWNS).what(|| "create namespaces".to_owned())?;
        MountNamespace::create(origin)
    }

    fn enter_cgroup(&self) -> Result<(), Error> {
        let nested = isopod_host::userns::current();
        if nested.is_some_and(|namespace| namespace.cgroup == Delegation::Unavailable) {
            return Ok(());
        }
        let group = &self.start.cgroup;
        let failed =
            |e: &dyn std::error::Error| Error::Shim(format!("failed to set up cgroup {group}: {}", chain(e)));
        let cgroups = &self.cgroups;
        cgroups.enter_tracking_v1(group);
        cgroups.enable_tracking_v2(group);
        if cgroups.has_standard_v1()
            && let Some(resources) = self.linux.resources().as_ref().and_then(V1Resources::of)
        {
            return cgroups.enter_v1(group, &resources).map_err(|e| failed(&e));
        }
        let config = CgroupConfig {
            cgroup_path: group.into(),
            systemd_cgroup: false,
            container_name: self.start.id.clone(),
        };
        let manager = create_cgroup_manager(config).map_err(|e| failed(&e))?;
        manager.add_task(libcgroups_nix::unistd::getpid()).map_err(|e| failed(&e))?;
        let Some(resources) = self.linux.resources() else { return Ok(()) };
        let limits =
            ControllerOpt { resources, disable_oom_killer: false, oom_score_adj: None, freezer_state: None };
        manager.apply(&limits).map_err(|e| failed(&e))?;
        // cgroup v2 has no device controller, but takes a BPF program. Only the host's root may load one, and only it
        // can create device nodes.
        if nested.is_some() {
            return Ok(());
        }
        let rules = resources.devices().as_deref().unwrap_or_default();
        match cgroups.dir("", group).filter(|_| cgroups.is_v2() && !device_filter::allows_all(rules)) {
            Some(dir) => device_filter::attach(&dir, rules).map_err(|e| {
                Error::Shim(format!("failed to attach the device filter to {}: {e}", dir.display()))
            }),
            None => cgroups.deny_console_v1(group, rules).map_err(|e| failed(&e)),
        }
    }

    /// Init's part; returns only if it fails.
    fn init(
        &self,
        namespace: MountNamespace,
        stdio: Stdio,
        creator: &OwnedFd,
        shim: &OwnedFd,
    ) -> Result<(), Error> {
        let process = process_of(self.spec)?;
        nix::unistd::setsid().what(|| "start a session".to_owned())?;
        let mask = umask(Mode::empty());
        let rootfs = Rootfs::mount(self.spec, namespace, &self.staged, &self.cgroups, &self.start.cgroup)?;
        umask(mask);
        send(creator, &Message::Mounted)?;
        let Some(Message::Continue) = next_message(creator)? else {
            return Err(Error::Shim("the start of the container was aborted".to_owned()));
        };
        let pid = nix::unistd::getpid().as_raw();
        nix::unistd::fchdir(&rootfs).what(|| "enter the root filesystem".to_owned())?;
        self.run_hooks("createContainer", Hooks::create_container, ContainerState::Creating, pid)?;
        rootfs.pivot()?;
        rootfs.create_working_dir(process.cwd())?;
        match self.start.tty {
            true => rootfs.bind_console(&process::connect_terminal(process.user().uid(), shim)?)?,
            false => process::connect_streams(stdio)?,
        }
        rootfs.finish()?;
        super::keyring::Keyring::of(&self.start.id, self.spec)?.join()?;
        let settings = ProcessSettings::of(process)?;
        let prepared = PreparedProcess::new(&settings, self.filter.as_ref(), false)?;
        self.run_hooks("startContainer", Hooks::start_container, ContainerState::Created, pid)?;
        send(creator, &Message::Executing)?;
        Err(prepared.execute(&settings.program(process.args().as_deref().unwrap_or_default())?))
    }

    /// `pid` is that of init in the PID namespace of the caller.
    fn run_hooks(
        &self,
        name: &str,
        select: fn(&Hooks) -> &Option<Vec<Hook>>,
        status: ContainerState,
        pid: i32,
    ) -> Result<(), Error> {
        let Some(hooks) = self.spec.hooks().as_ref().and_then(|all| select(all).as_ref()) else {
            return Ok(());
        };
        let mut state = State::default();
        state.set_version(oci_spec::runtime::VERSION.to_owned()).set_id(self.start.id.clone());
        state.set_status(status).set_pid(Some(pid)).set_bundle(self.bundle.to_owned());
        state.set_annotations(self.spec.annotations().clone());
        let run = |hook| super::hooks::run(hook, &state);
        hooks.iter().try_for_each(run).map_err(|e| Error::Shim(format!("run {name} hook: {e}")))
    }
}

pub(super) fn clone_flag(namespace: LinuxNamespaceType) -> CloneFlags {
    match namespace {
        LinuxNamespaceType::Mount => CloneFlags::CLONE_NEWNS,
        LinuxNamespaceType::Cgroup => CloneFlags::CLONE_NEWCGROUP,
        LinuxNamespaceType::Uts => CloneFlags::CLONE_NEWUTS,
        LinuxNamespaceType::Ipc => CloneFlags::CLONE_NEWIPC,
        LinuxNamespaceType::User => CloneFlags::CLONE_NEWUSER,
        LinuxNamespaceType::Pid => CloneFlags::CLONE_NEWPID,
        LinuxNamespaceType::Network => CloneFlags::CLONE_NEWNET,
        LinuxNamespaceType::Time => CloneFlags::from_bits_retain(libc::CLONE_NEWTIME),
    }
}

/// Forks a sibling of this process. Returns its PID, or `None` in the new process.
fn fork_sibling() -> Result<Option<i32>, Error> {
    Ok(match crate::fork::fork_sibling(CloneFlags::empty()).what(|| "fork".to_owned())? {
        ForkResult::Parent { child } => Some(child.as_raw()),
        ForkResult::Child => None,
    })
}

/// As [`fork_sibling`], and puts the new process into a cgroup v2 if that is possible.
fn fork_sibling_into(cgroup: Option<File>) -> Result<Option<i32>, Error> {
    let Some(cgroup) = cgroup else { return fork_sibling() };
    match fork_into(&cgroup, Relation::Sibling) {
        Ok(ForkResult::Parent { child }) => Ok(Some(child.as_raw())),
        Ok(ForkResult::Child) => Ok(None),
        Err(_) => {
            let pid = fork_sibling()?;
            if pid.is_none() {
                let _ = std::fs::write(format!("/proc/self/fd/{}/cgroup.procs", cgroup.as_raw_fd()), "0");
            }
            Ok(pid)
        }
    }
}

/// Uses `write`, which every seccomp profile that lets a program print allows.
fn send(to: &OwnedFd, message: &Message) -> Result<(), Error> {
    let bytes = serde_json::to_vec(message).map_err(Error::invalid)?;
    nix::unistd::write(to, &bytes).map(drop).what(|| "write to the container's start socket".to_owned())
}

/// Returns `None` if the other end is closed.
fn next_message(from: &OwnedFd) -> Result<Option<Message>, Error> {
    let mut bytes = Vec::new();
    match receive(from.as_raw_fd(), &mut bytes, &mut Vec::new()) {
        Ok(0) | Err(nix::Error::ECONNRESET) => Ok(None),
        Ok(_) => serde_json::from_slice(&bytes).map(Some).map_err(Error::invalid),
        Err(e) => Err(e).what(|| "read from the container's start socket".to_owned()),
    }
}

/// An error with all its causes on one line.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string);
    causes.fold(
        error.to_string(),
        |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") },
    )
}
