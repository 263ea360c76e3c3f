//! Creating a container with another OCI runtime (runc, crun, …), in a child of the shim.

use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio as Standard};

use super::create::{Report, Stdio, report};
use super::error::{FailedTo, ShimError};
use super::protocol::{Start, receive};

/// Creates and starts the container. The runtime exits, and the shim adopts the container's first process.
pub(crate) fn create(
    runtime: &Path,
    start: &Start,
    stdio: Stdio,
    to: &OwnedFd,
    dir: &Path,
) -> Result<(), ShimError> {
    let name = runtime.display();
    let root = dir.join("oci");
    std::fs::create_dir_all(&root).failed_to(format_args!("create {}", root.display()))?;
    std::env::set_current_dir(dir).failed_to(format_args!("enter {}", dir.display()))?;
    let pid_file = root.join(format!("{}.pid", start.id));
    let mut command = Command::new(runtime);
    command.arg("--root").arg(&root).arg("create").arg("--bundle").arg(&start.bundle);
    command.arg("--pid-file").arg(&pid_file);
    let listener = match start.tty {
        true => {
            let name = format!("tty-{}", std::process::id());
            let listener = UnixListener::bind(&name).failed_to("listen for the terminal")?;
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
    let status = command.status().failed_to(format_args!("run {name}"))?;
    if !status.success() {
        return Err(ShimError::OciCreate { runtime: runtime.to_owned(), status });
    }
    if let Some((listener, path)) = listener {
        let (socket, _) = listener.accept().failed_to("receive the terminal")?;
        let (mut bytes, mut fds) = (Vec::new(), Vec::new());
        receive(socket.as_raw_fd(), &mut bytes, &mut fds).failed_to("receive the terminal")?;
        let _ = std::fs::remove_file(path);
        let terminal = fds.pop().ok_or(ShimError::NoTerminal)?;
        report(to, &Report::Terminal, &[terminal.as_raw_fd()])?;
    }
    let pid = std::fs::read_to_string(&pid_file).failed_to(format_args!("read {}", pid_file.display()))?;
    let pid = pid.trim().parse().failed_to(format_args!("read {}", pid_file.display()))?;
    let _ = std::fs::remove_file(&pid_file);
    let output = Command::new(runtime)
        .arg("--root")
        .arg(&root)
        .arg("start")
        .arg(&start.id)
        .output()
        .failed_to(format_args!("run {name}"))?;
    if !output.status.success() {
        return Err(ShimError::OciStart {
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        });
    }
    report(to, &Report::Running { pid }, &[])
}
