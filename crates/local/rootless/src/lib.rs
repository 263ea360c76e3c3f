//! Rootless mode: a server that an ordinary user runs as root of a user namespace.
//!
//! A command moves itself into the cluster's namespaces before it starts any thread, and then runs as it does for root.
//! Three [processes](helper) outlive the server, so that containers keep running and stay reachable while it restarts:
//!
//! - the holder, which only keeps the [`namespaces`] alive,
//! - [`pasta`], which turns the packets that leave them into sockets of the host,
//! - the forwarder of published [`ports`].
//!
//! There is no PID namespace, so the pid file, signals and systemd's notifications work as for any server.
//!
//! An ordinary user's [`local_clusters`] share the ID map and the delegated cgroup, and need none of these processes.

#![warn(missing_docs)]

#[macro_use]
extern crate isopod_cli;

mod cgroup;
pub mod defaults;
mod helper;
mod ids;
mod local_clusters;
mod mounts;
mod namespaces;
mod orphans;
mod pasta;
mod ports;
mod resolver;
mod state;

pub use helper::SUBCOMMAND as HELPER_SUBCOMMAND;
pub use local_clusters::{enter_for_local_clusters, is_ordinary_user};

use anyhow::{Result, anyhow, ensure};
use helper::HelperKind;
use ids::IdMapping;
use isopod_installation::directories::Directories;
use isopod_installation::node::shim_pids;
use isopod_installation::process::Process;
use isopod_local_cluster::network::PublishedPort;
use namespaces::Holder;
use state::StateDir;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// A directory that exists only in the mount namespace of a rootless cluster.
const ROOTLESS_RUN_DIR: &str = "/run/isopod-rootless";

/// Whether this process is in the namespaces of a rootless cluster.
pub fn is_in_rootless_namespaces() -> bool {
    nix::unistd::geteuid().is_root() && Path::new(ROOTLESS_RUN_DIR).exists()
}

/// The `main` of the holder and of the port forwarder.
pub fn helper_main(arguments: &[OsString]) -> ExitCode {
    let arguments: Vec<&str> = arguments.iter().filter_map(|argument| argument.to_str()).collect();
    helper::exit(match arguments.split_first() {
        Some((&namespaces::HOLDER, arguments)) => namespaces::hold(arguments),
        Some((&ports::FORWARDER, arguments)) => ports::forward(arguments),
        _ => Err(anyhow!("this command is internal to `isopod up --rootless`")),
    })
}

/// What remains to be done when a command ends. By default that is nothing.
#[derive(Default)]
pub struct Session(Cleanup);

#[derive(Default)]
enum Cleanup {
    #[default]
    Nothing,
    /// The helpers stop, unless a server or a pod needs them.
    Started { state: StateDir, directories: Directories, is_check: bool },
    /// These helpers stop, if `isopod down` has succeeded.
    Stopping(Vec<Process>),
}

impl Session {
    /// The session of `isopod down`, which stops the `helpers` if it succeeds.
    pub fn stopping(helpers: Vec<Process>) -> Self {
        Self(Cleanup::Stopping(helpers))
    }

    /// Stops the helpers that are no longer needed.
    pub fn finish(self, has_succeeded: bool) {
        match self.0 {
            Cleanup::Started { state, directories, is_check } => {
                let _lock = state.lock();
                let (data_dir, run_dir) = (&directories.data_dir, &directories.run_dir);
                if Process::of(data_dir).is_none() && shim_pids(data_dir, run_dir).is_empty() {
                    helper::stop(&state.helpers());
                    state.remove_if_new(is_check);
                }
            }
            Cleanup::Stopping(helpers) if has_succeeded => helper::stop(&helpers),
            Cleanup::Stopping(_) | Cleanup::Nothing => {}
        }
    }
}

/// Enters the namespaces, and first creates them and starts the helpers as far as they are missing. With `is_check`,
/// running helpers stay as they are, and the findings are printed. The process must have one thread.
pub fn start(directories: &Directories, published: &[PublishedPort], is_check: bool) -> Result<Session> {
    ensure!(!nix::unistd::geteuid().is_root(), "--rootless is for ordinary users: run it without sudo");
    let state = StateDir::create(&directories.data_dir)?;
    let _lock = state.lock()?;
    let resolv_conf = resolver::read_host();
    match state.member() {
        Some(member) if is_check => {
            warn_of_missing_helpers(&state);
            cgroup::attach(member)?;
            namespaces::join(member)?;
            return Ok(Session::default());
        }
        Some(member) => resume(&state, member, directories, published, &resolv_conf)?,
        None => create(&state, published, &resolv_conf).inspect_err(|_| {
            helper::stop(&state.helpers());
            state.remove_if_new(is_check);
        })?,
    }
    if is_check {
        println!("ok       user namespace with subordinate IDs\nok       pasta\nok       published ports");
    }
    Ok(Session(Cleanup::Started { state, directories: directories.clone(), is_check }))
}

fn create(state: &StateDir, published: &[PublishedPort], resolv_conf: &str) -> Result<()> {
    let (mapping, pasta) = (IdMapping::of_this_user()?, pasta::find()?);
    // They are attached to namespaces that are gone.
    helper::stop(&state.helpers());
    orphans::kill(state)?;
    let scope = cgroup::create_scope();
    let holder = Holder::start(&mapping, scope.is_some())?;
    let process = holder.process();
    if let Some(scope) = &scope {
        scope.move_to_leaf(process)?;
    }
    ports::start(state, process, published)?;
    pasta::start(&pasta, state, process)?;
    namespaces::join(process)?;
    mounts::set_up(state.path(), scope.is_some())?;
    orphans::mark(state)?;
    resolver::install(resolv_conf)?;
    state.record(HelperKind::Holder, process)?;
    holder.keep()
}

fn resume(
    state: &StateDir,
    member: Process,
    directories: &Directories,
    published: &[PublishedPort],
    resolv_conf: &str,
) -> Result<()> {
    cgroup::attach(member)?;
    // The ports are those of the server's latest start.
    if Process::of(&directories.data_dir).is_none() || state.helper(HelperKind::Ports).is_none() {
        helper::stop(state.helper(HelperKind::Ports).as_slice());
        ports::start(state, member, published)?;
    }
    if state.helper(HelperKind::Pasta).is_none() {
        pasta::start(&pasta::find()?, state, member)?;
    }
    namespaces::join(member)?;
    resolver::install(resolv_conf)
}

fn warn_of_missing_helpers(state: &StateDir) {
    for (kind, effect) in [
        (HelperKind::Pasta, "pasta has exited, so the node has no network"),
        (HelperKind::Ports, "the port forwarder has exited, so no port is published"),
    ] {
        if state.helper(kind).is_none() {
            eprintln!("warning: {effect}: `isopod up` starts it again");
        }
    }
}

/// The state of the rootless cluster in these directories, if they have one.
fn existing(directories: &Directories) -> Result<Option<StateDir>> {
    let state = StateDir::open(&directories.data_dir);
    // Root would act on the host's links and rules.
    ensure!(
        state.is_none() || !nix::unistd::geteuid().is_root(),
        "{} belongs to a rootless cluster: run this command as its owner",
        directories.data_dir.display()
    );
    Ok(state)
}

/// Enters the namespaces of the rootless cluster in these directories, if there is one and it runs.
pub fn join_if_running(directories: &Directories) -> Result<()> {
    if let Some(state) = existing(directories)?
        && let Some(member) = state.member()
    {
        warn_of_missing_helpers(&state);
        namespaces::join(member)?;
    }
    Ok(())
}

/// For commands that handle the files of subordinate IDs, which a stopped cluster has too. Returns the helpers.
pub fn join_or_create(directories: &Directories) -> Result<Vec<Process>> {
    let Some(state) = existing(directories)? else { return Ok(Vec::new()) };
    let _lock = state.lock()?;
    if let Some(member) = state.member() {
        namespaces::join(member)?;
    } else {
        helper::stop(&state.helpers());
        orphans::kill(&state)?;
        // These namespaces end with the command.
        let holder = Holder::start(&IdMapping::of_this_user()?, false)?;
        namespaces::join(holder.process())?;
        mounts::set_up(state.path(), false)?;
    }
    Ok(state.helpers())
}
