//! Containers that gVisor's `runsc` runs.
//!
//! Each container is a gVisor sandbox of its own. The sandbox process stands for the container: it has its cgroup,
//! forwards signals and exits with its code. Sockets are the host kernel's, in the pod's network namespace
//! (`--network=host`), because gVisor's own network stack takes the pod's interface away from the other containers.
//!
//! The container's processes exist only inside the sandbox, so `exec` must go through `runsc`: entering the sandbox
//! process's namespaces would run the command on the host kernel.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio as Standard};

use serde::{Deserialize, Serialize};

use super::create::{Report, Stdio, report};
use super::process;
use super::protocol::{Exec, Start};
use crate::error::{Context, Error};

/// A container's OCI configuration.
#[derive(Deserialize)]
struct Spec {
    process: Process,
}

/// An OCI process. An exec has the user, environment and limits of the container's.
#[derive(Serialize, Deserialize)]
struct Process {
    args: Vec<String>,
    #[serde(default)]
    terminal: bool,
    #[serde(flatten)]
    inherited: serde_json::Map<String, serde_json::Value>,
}

/// A container's `runsc`.
pub(super) struct Runsc<'a> {
    program: &'a Path,
    start: &'a Start,
    /// The shim's directory.
    dir: &'a Path,
}

impl<'a> Runsc<'a> {
    /// `None` for a container of another runtime.
    pub(super) fn of(start: &'a Start, dir: &'a Path) -> Option<Self> {
        let program = start.oci_runtime.as_deref().filter(|_| start.gvisor)?;
        Some(Self { program, start, dir })
    }

    fn command(&self, verb: &str) -> Command {
        let mut command = super::external::command(self.program, self.start, self.dir);
        command.arg(verb);
        command
    }

    /// The files of the `runsc exec` with this PID: the process's spec, and its PID inside the sandbox.
    fn exec_files(&self, pid: i32) -> [PathBuf; 2] {
        ["json", "pid"].map(|extension| Path::new(&self.start.bundle).join(format!("exec-{pid}.{extension}")))
    }

    /// Runs in a child of the shim, which becomes `runsc exec`. That exits with the command's code.
    pub(super) fn exec(&self, request: &Exec, stdio: Stdio, to: &OwnedFd) -> Result<(), Error> {
        let pid = nix::unistd::getpid().as_raw();
        let [spec_file, pid_file] = self.exec_files(pid);
        let spec = std::fs::read(Path::new(&self.start.bundle).join("config.json"));
        let spec: Spec =
            serde_json::from_slice(&spec.what(|| "read the container's configuration".to_owned())?)
                .what(|| "read the container's configuration".to_owned())?;
        let process = Process { args: request.args.clone(), terminal: request.tty, ..spec.process };
        let process = serde_json::to_vec(&process).what(|| "encode the process".to_owned())?;
        std::fs::write(&spec_file, process).what(|| format!("write {}", spec_file.display()))?;
        nix::unistd::setsid().what(|| "start a session".to_owned())?;
        match request.tty {
            true => drop(process::connect_terminal(0, to)?),
            false => process::connect_streams(stdio)?,
        }
        report(to, &Report::Running { pid }, &[])?;
        let mut command = self.command("exec");
        command.arg("--process").arg(spec_file).arg("--internal-pid-file").arg(pid_file);
        let error = command.arg(&self.start.id).exec();
        log!("failed to run {}: {error}", self.program.display());
        std::process::exit(127)
    }

    /// Kills the command of the `runsc exec` with this PID, if it is this container's. It would outlive `runsc exec`.
    pub(super) fn kill_exec(&self, pid: i32) {
        let [_, pid_file] = self.exec_files(pid);
        let Ok(inner) = std::fs::read_to_string(pid_file) else { return };
        let mut command = self.command("kill");
        command.args(["--pid", inner.trim(), &self.start.id, "KILL"]);
        // The shim reaps it.
        let _ = command.stdin(Standard::null()).stdout(Standard::null()).stderr(Standard::null()).spawn();
    }

    /// Removes the files of a `runsc exec` that has exited.
    pub(super) fn forget_exec(&self, pid: i32) {
        for file in self.exec_files(pid) {
            let _ = std::fs::remove_file(file);
        }
    }
}
