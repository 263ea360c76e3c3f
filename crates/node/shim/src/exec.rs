//! Runs an additional process in a container (`exec`), for probes, hooks and `kubectl exec`.
//!
//! | process | is in | does |
//! |---|---|---|
//! | planner | the shim's cgroup and namespaces | before a container's first exec, reduces its spec to a [`Plan`] |
//! | intermediate | the container's cgroup and namespaces, but for the PID namespace | starts the last one, and exits |
//! | the process | the container | runs the steps in `process.rs`, as the container's init does |
//!
//! All are children of the shim. It keeps the plan, of a few KiB, but never parses a spec or compiles a filter, which
//! would block it and grow its heap. A fork faults on each page of code that it runs and each page that it writes, so
//! the last two find their arguments ready, and allocate little.
//!
//! The order matters: set the cgroup and OOM score while the host's files are still visible; close the shim's
//! descriptors; enter all namespaces in one call; and only then start a process that the container can see.
#![allow(unsafe_code, reason = "fork and closing descriptors by number")]

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::io::{BufReader, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::stat::Mode;
use nix::unistd::{ForkResult, Pid, Uid, setsid, write};
use oci_spec::runtime::{PosixRlimit, Spec};
use serde::{Deserialize, Serialize};

use super::create::{Report, Stdio, in_child_of, report};
use super::fork::{Relation, close_all_but, fork_into, fork_sibling, open_pidfd};
use super::init::{MESSAGE_CHARS_MAX, clone_flag};
use super::keyring::Keyring;
use super::process::{self, PreparedProcess, ProcessSettings, process_of};
use super::program::Program;
use super::protocol::{Exec, Start};
use super::seccomp::Filter;
use crate::cgroup::{Cgroups, Entrance};
use crate::error::{Context, Error};
use crate::fork::fork;

/// What an exec needs of a container's spec.
#[derive(Serialize, Deserialize)]
struct Plan {
    /// `CLONE_NEW*` flags.
    namespaces: libc::c_int,
    oom_score_adj: Option<String>,
    rlimits: Option<Vec<PosixRlimit>>,
    keyring: Keyring,
    process: ProcessSettings,
    filter: Option<Filter>,
}

/// The planner's part: reports the plan in a memfd, since an environment may be longer than a report.
pub(super) fn plan(start: &Start, to: &OwnedFd) -> Result<(), Error> {
    let bundle = Path::new(&start.bundle);
    let spec = Spec::load(bundle.join("config.json"))
        .map_err(std::io::Error::other)
        .what(|| "read the container's configuration".to_owned())?;
    let process = process_of(&spec)?;
    let namespaces =
        spec.linux().as_ref().and_then(|linux| linux.namespaces().as_ref()).into_iter().flatten();
    let plan = Plan {
        namespaces: namespaces.fold(0, |all, namespace| all | clone_flag(namespace.typ()).bits()),
        oom_score_adj: process.oom_score_adj().map(|score| score.to_string()),
        rlimits: process.rlimits().clone(),
        keyring: Keyring::of(&start.id, &spec)?,
        process: ProcessSettings::of(process)?,
        filter: Filter::of(&spec, bundle)?,
    };
    let action = "write the settings of the process";
    let mut file = File::from(memfd_create(c"plan", MFdFlags::MFD_CLOEXEC).what(|| action.to_string())?);
    let bytes = serde_json::to_vec(&plan).what(|| action.to_string())?;
    file.write_all(&bytes).and_then(|()| file.rewind()).what(|| action.to_string())?;
    report(to, &Report::Plan, &[file.as_raw_fd()])
}

/// A running container that is ready for execs.
pub(super) struct Target {
    plan: Plan,
    entrance: Entrance,
    pid: i32,
    cgroup: String,
    /// The host UID of the container's process.
    uid: Uid,
}

impl Target {
    /// `plan` is what the planner has reported, and `pid` that of the container's init.
    pub(super) fn new(plan: OwnedFd, start: &Start, pid: i32, cgroups: &Cgroups) -> Result<Self, Error> {
        let plan = serde_json::from_reader(BufReader::with_capacity(1024, File::from(plan)));
        Ok(Self {
            plan: plan.what(|| "read the settings of the process".to_owned())?,
            entrance: cgroups.entrance(&start.cgroup).what(|| "open the container's cgroup".to_owned())?,
            pid,
            cgroup: start.cgroup.clone(),
            uid: Uid::from_raw(start.uid),
        })
    }

    /// Forks the intermediate process, and returns it with the socket of the reports. After `Forked`, that is closed by
    /// `execve` unless `Failed` follows.
    pub(super) fn spawn(
        &self,
        request: &Exec,
        stdio: Stdio,
        cgroups: &Cgroups,
    ) -> Result<(OwnedFd, Pid), Error> {
        let program = self.plan.process.program(&request.args)?;
        // The shim has not reaped init, so the PID is still init's. A child may be frozen until it is another's.
        let init = open_pidfd(self.pid)
            .map_err(|error| Error::Shim(format!("the container is not running: {error}")))?;
        let is_in_v2 = Cell::new(false);
        let fork_intermediate = || {
            let forked = self.entrance.open_v2().and_then(|cgroup| fork_into(&cgroup, Relation::Child).ok());
            is_in_v2.set(forked.is_some());
            forked.map_or_else(fork, Ok)
        };
        let intermediate = |to: &OwnedFd| {
            // Until `execve` the memory is a copy of the shim's, and processes in the container could ptrace it.
            nix::sys::prctl::set_dumpable(false).what(|| "make the process non-dumpable".to_owned())?;
            if !self.entrance.enter(is_in_v2.get()) {
                let joined = cgroups.join(&self.cgroup, self.pid, std::process::id());
                joined.what(|| "join the container's cgroup".to_owned())?;
            }
            self.enter(init, &stdio, to)?;
            let (announced, announcing) = nix::unistd::pipe().what(|| "create a pipe".to_owned())?;
            if let ForkResult::Parent { child } =
                fork_sibling(CloneFlags::empty()).what(|| "fork".to_owned())?
            {
                write_report(to, &Report::Forked { pid: child.as_raw() }, &mut [0; 64]);
                return Ok(());
            }
            // The shim must know the PID before any other report, and the intermediate must not count against a limit.
            drop(announcing);
            while nix::unistd::read(&announced, &mut [0]) == Err(nix::Error::EINTR) {}
            drop(announced);
            let Err(error) = self.become_process(&program, request.tty, stdio, to);
            let message = error.to_string().chars().take(MESSAGE_CHARS_MAX).collect();
            write_report(to, &Report::Failed { message }, &mut [0; 8 * MESSAGE_CHARS_MAX]);
            // SAFETY: ends the process at once, without the shim's destructors.
            unsafe { nix::libc::_exit(127) }
        };
        in_child_of(fork_intermediate, intermediate).what(|| "fork".to_owned())
    }

    /// What needs the host's root comes before the user namespace.
    fn enter(&self, init: OwnedFd, stdio: &Stdio, to: &OwnedFd) -> Result<(), Error> {
        if let Some(score) = &self.plan.oom_score_adj {
            // Lowering needs a capability that the host may withhold; the process then keeps the shim's score.
            let _ = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty())
                .and_then(|file| write(file, score.as_bytes()));
        }
        let streams = [stdio.stdin.as_ref(), stdio.stdout.as_ref(), stdio.stderr.as_ref()];
        let mut kept =
            [streams[0], streams[1], streams[2], Some(to), Some(&init)].map(|fd| fd.map(AsRawFd::as_raw_fd));
        // SAFETY: the others are the shim's, whose code this process never returns to.
        unsafe { close_all_but(&mut kept) }.what(|| "close the shim's descriptors".to_owned())?;
        process::set_rlimits(self.plan.rlimits.as_deref())?;
        for pipe in streams.into_iter().flatten() {
            // So that a program may open /dev/stdout by name.
            let _ = nix::unistd::fchown(pipe, Some(self.uid), None);
        }
        let namespaces = CloneFlags::from_bits_retain(self.plan.namespaces);
        setns(init, namespaces).what(|| "enter the container's namespaces".to_owned())?;
        if namespaces.contains(CloneFlags::CLONE_NEWUSER) {
            process::become_root()?;
        }
        Ok(())
    }

    /// Returns only if it fails.
    fn become_process(
        &self,
        program: &Program,
        tty: bool,
        stdio: Stdio,
        to: &OwnedFd,
    ) -> Result<Infallible, Error> {
        let Plan { keyring, process: settings, filter, .. } = &self.plan;
        setsid().what(|| "start a session".to_owned())?;
        match tty {
            true => drop(process::connect_terminal(settings.uid(), to)?),
            false => process::connect_streams(stdio)?,
        }
        keyring.join()?;
        Err(PreparedProcess::new(settings, filter.as_ref(), tty)?.execute(program))
    }
}

/// Allocates nothing, and uses `write`, which every seccomp profile that lets a program print allows.
fn write_report(to: &OwnedFd, report: &Report, buffer: &mut [u8]) {
    let mut rest = &mut *buffer;
    let _ = serde_json::to_writer(&mut rest, report);
    let unused = rest.len();
    let _ = write(to, &buffer[..buffer.len() - unused]);
}
