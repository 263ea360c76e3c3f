//! Creating a container with another OCI runtime (runc, crun, …), in a child of the shim.

use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio as Standard};

use super::create::{Report, Stdio, report};
use super::protocol::{Start, receive};
use crate::error::{Context, Error};

/// The runtime's state, below the shim's directory.
const ROOT: &str = "oci";

/// The runtime with its global flags.
pub(super) fn command(runtime: &Path, start: &Start, dir: &Path) -> Command {
    let mut command = Command::new(runtime);
    command.arg("--root").arg(dir.join(ROOT)).args(start.gvisor.then_some("--network=host"));
    command
}

/// Removes what a runtime has stored about a container: a directory or files, named after its ID.
pub(super) fn remove_state(dir: &Path, id: &str) {
    for entry in std::fs::read_dir(dir.join(ROOT)).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().contains(id) {
            let _ = std::fs::remove_dir_all(entry.path()).or_else(|_| std::fs::remove_file(entry.path()));
        }
    }
}

/// Adds to an error what the runtime has written to the container's standard error, a non-blocking pipe.
pub(super) fn explain(message: String, stderr: Option<&OwnedFd>) -> String {
    let mut buffer = [0u8; 4096];
    match stderr.and_then(|pipe| nix::unistd::read(pipe, &mut buffer).ok()) {
        Some(length @ 1..) => format!("{message}: {}", String::from_utf8_lossy(&buffer[..length]).trim()),
        _ => message,
    }
}

/// Creates and starts the container. The runtime exits, and the shim adopts the container's first process.
pub(crate) fn create(
    runtime: &Path,
    start: &Start,
    stdio: Stdio,
    to: &OwnedFd,
    dir: &Path,
) -> Result<(), Error> {
    let name = runtime.display();
    let root = dir.join(ROOT);
    std::fs::create_dir_all(&root).what(|| format!("create {}", root.display()))?;
    std::env::set_current_dir(dir).what(|| format!("enter {}", dir.display()))?;
    let pid_file = root.join(format!("{}.pid", start.id));
    let mut command = command(runtime, start, dir);
    command.arg("create").arg("--bundle").arg(&start.bundle);
    command.arg("--pid-file").arg(&pid_file);
    let listener = match start.tty {
        true => {
            let name = format!("tty-{}", std::process::id());
            let listener = UnixListener::bind(&name).what(|| "listen for the terminal".to_owned())?;
            command.arg("--console-socket").arg(&name);
            Some((listener, dir.join(name)))
        }
        false => None,
    };
    let stream = |fd: Option<OwnedFd>| fd.map_or_else(Standard::null, Standard::from);
    command
        .arg(&start.id)
        .stdin(stream(stdio.stdin))
        .stdout(stream(stdio.stdout))
        .stderr(stream(stdio.stderr));
    let status = command.status().what(|| format!("run {name}"))?;
    if !status.success() {
        return Err(Error::Shim(format!("{} create: {status}", runtime.display())));
    }
    if let Some((listener, path)) = listener {
        let (socket, _) = listener.accept().what(|| "receive the terminal".to_owned())?;
        let (mut bytes, mut fds) = (Vec::new(), Vec::new());
        receive(socket.as_raw_fd(), &mut bytes, &mut fds).what(|| "receive the terminal".to_owned())?;
        let _ = std::fs::remove_file(path);
        let terminal = fds.pop().ok_or_else(|| Error::Shim("the runtime sent no terminal".to_owned()))?;
        report(to, &Report::Terminal, &[terminal.as_raw_fd()])?;
    }
    let pid = std::fs::read_to_string(&pid_file).what(|| format!("read {}", pid_file.display()))?;
    let pid =
        pid.trim().parse().map_err(std::io::Error::other).what(|| format!("read {}", pid_file.display()))?;
    let _ = std::fs::remove_file(&pid_file);
    let output = self::command(runtime, start, dir)
        .arg("start")
        .arg(&start.id)
        .output()
        .what(|| format!("run {name}"))?;
    if !output.status.success() {
        return Err(Error::Shim(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    report(to, &Report::Running { pid }, &[])
}
