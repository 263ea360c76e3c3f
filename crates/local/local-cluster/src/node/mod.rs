//! Boots a node: a process that becomes PID 1 of new namespaces and executes `isopod server` or `isopod agent`.
//!
//! From there on, the node runs as it does in the container image.

mod filesystem;
mod root;

use crate::cgroup::Cgroup;
use crate::error::Context;
use crate::layout::NODE_LOG;
use crate::{Error, HostMount, NODE_BINARY, NodeSpec, Result, protocol, stage};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::resource::{Resource, setrlimit};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A node's environment, apart from proxy settings. `ISOPOD_CONTAINER` makes it do the work of an init system.
const ENVIRONMENT: [(&str, &str); 3] = [
    ("ISOPOD_CONTAINER", "1"),
    ("HOME", "/root"),
    ("PATH", "/opt/isopod:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
];
const PROXY_VARIABLES: [&str; 4] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

/// Everything that the first process of a node needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Boot {
    pub(crate) node: NodeSpec,
    pub(crate) directory: PathBuf,
    pub(crate) binary: PathBuf,
    pub(crate) arguments: Vec<String>,
    pub(crate) shared_images: PathBuf,
    pub(crate) saved_images: PathBuf,
    pub(crate) mounts: Vec<HostMount>,
    /// The host's `registries.yaml` and its certificates.
    pub(crate) registry_files: Vec<HostMount>,
    /// The socket that leads to the host's loopback.
    pub(crate) loopback: PathBuf,
    pub(crate) cgroup: Cgroup,
    /// The soft and hard limit of open files before the supervisor raised its own. Containers inherit it.
    pub(crate) open_files: (u64, u64),
}

/// The init process of a node. The node ends with it.
#[derive(Debug)]
pub(crate) struct Init {
    pub(crate) child: Child,
    /// Its PID in the host's PID namespace.
    pub(crate) host_pid: i32,
}

impl Boot {
    /// Starts the node in a network namespace. Its cgroup must exist.
    pub(crate) fn spawn(&self, network: &OwnedFd) -> Result<Init> {
        // The two calls change only the calling thread, which cannot undo them.
        let spawn = || {
            setns(network, CloneFlags::CLONE_NEWNET)?;
            unshare(CloneFlags::CLONE_NEWPID)?;
            let mut command = stage::command(Path::new("/proc/self/exe"), stage::NODE);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
        };
        let spawned = std::thread::scope(|scope| {
            std::thread::Builder::new()
                .spawn_scoped(scope, spawn)?
                .join()
                .unwrap_or(Err(ErrorKind::Other.into()))
        });
        let mut child = spawned.failed_to("create a node's first process")?;
        if let Some(input) = child.stdin.take() {
            // If the process has exited, its report says why.
            let _ = protocol::send(input, self);
        }
        let host_pid = stage::await_report(&mut child)?;
        Ok(Init { child, host_pid })
    }
}

/// The `main` of a node's first process, which reads a [`Boot`] from standard input. It returns only on failure.
pub(crate) fn boot(variables: &[(OsString, OsString)]) -> Result<()> {
    let boot = protocol::receive::<Boot>(std::io::stdin().lock());
    let boot = boot
        .and_then(|boot| boot.ok_or(ErrorKind::UnexpectedEof.into()))
        .failed_to("read a node's settings")?;
    let host_pid = own_host_pid()?;
    boot.cgroup.enter()?;
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP;
    unshare(namespaces).failed_to("create a node's namespaces")?;
    nix::unistd::sethostname(boot.node.name.as_str()).failed_to("set a node's hostname")?;
    filesystem::enter(&boot)?;
    setrlimit(Resource::RLIMIT_NOFILE, boot.open_files.0, boot.open_files.1).failed_to("limit open files")?;

    let open_log = || File::options().create(true).append(true).mode(0o600).open(NODE_LOG);
    let (output, errors) =
        open_log().and_then(|log| Ok((log.try_clone()?, log))).failed_to("open a node's log")?;
    let mut command = Command::new(NODE_BINARY);
    command.args(&boot.arguments).stdin(Stdio::null()).stdout(output).stderr(errors);
    set_environment(&mut command, variables);
    stage::report(&host_pid);
    // SIGTERM stays blocked, and so pending until init is ready for it.
    Err(command.exec()).failed_on("execute", &boot.binary)
}

/// Runs a program in the namespaces of the node with this init process, and returns its exit code.
pub(crate) fn run_inside(pid: &str, program: &[OsString], variables: &[(OsString, OsString)]) -> Result<u8> {
    let mut namespaces = Vec::new();
    for kind in ["user", "cgroup", "ipc", "uts", "net", "pid", "mnt"] {
        let path = PathBuf::from(format!("/proc/{pid}/ns/{kind}"));
        if path.read_link().ok() != Path::new("/proc/self/ns").join(kind).read_link().ok() {
            namespaces.push((File::open(&path).failed_on("open", &path)?, path));
        }
    }
    // So that the node's limits apply to the program, and saving the cluster freezes it.
    crate::cgroup::join(pid);
    for (file, path) in namespaces {
        setns(file, CloneFlags::empty()).failed_on("enter", &path)?;
    }
    let (name, arguments) =
        program.split_first().ok_or_else(|| Error::Supervisor("no program to run".into()))?;
    let mut command = Command::new(name);
    set_environment(command.args(arguments), variables);
    let status = command.status().failed_on("run", name.as_ref())?;
    Ok(stage::exit_code(status))
}

/// The PID of this process in the namespace of `/proc`, which is the host's outside the nodes.
pub(crate) fn own_host_pid() -> Result<i32> {
    let link = std::fs::read_link("/proc/self").failed_to("read /proc/self")?;
    link.to_str().and_then(|pid| pid.parse().ok()).ok_or(ErrorKind::InvalidData).failed_to("read /proc/self")
}

/// Other variables of the user name files and sockets that a node does not have.
fn set_environment(command: &mut Command, variables: &[(OsString, OsString)]) {
    let is_proxy = |name: &OsString| PROXY_VARIABLES.iter().any(|proxy| name.eq_ignore_ascii_case(proxy));
    command.env_clear().envs(ENVIRONMENT).envs(variables.iter().filter(|(name, _)| is_proxy(name)).cloned());
}
