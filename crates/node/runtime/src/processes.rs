//! Running commands in containers.

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use isopod_cri::v1::ExecSyncResponse;
use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio_util::sync::CancellationToken;

use crate::error::{Context, Error};
use crate::runtime::{Container, Inner};
use crate::shim::protocol::Exec;

/// Limit on each output stream of a command; the rest is read and discarded. One gRPC message holds both streams.
const OUTPUT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long to keep reading after a command exits, since its children may hold the output open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A pipe that we read and a process writes.
pub(crate) fn output_pipe() -> Result<(Receiver, OwnedFd), Error> {
    let (read_end, write_end) = pipe2(OFlag::O_CLOEXEC).what(|| "create a pipe".to_owned())?;
    let receiver = Receiver::from_owned_fd(read_end).what(|| "create a pipe".to_owned())?;
    Ok((receiver, write_end))
}

/// Reads a pipe until its end, or until the command has exited and [`DRAIN_TIMEOUT`] has passed.
async fn collect(mut pipe: Receiver, exited: &CancellationToken) -> Vec<u8> {
    let mut kept = Vec::new();
    let read = async {
        let mut chunk = vec![0; 16 * 1024];
        while let Ok(n @ 1..) = pipe.read(&mut chunk).await {
            let room = OUTPUT_BYTES_MAX - kept.len();
            kept.extend_from_slice(&chunk[..n.min(room)]);
        }
    };
    let held_open = async {
        exited.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = read => {}
        () = held_open => {}
    }
    kept
}

impl Inner {
    /// Runs a command and returns its output. `timeout` is in seconds; zero means none.
    pub(crate) async fn exec_sync(
        &self,
        container: &Container,
        args: Vec<String>,
        timeout: i64,
    ) -> Result<ExecSyncResponse, Error> {
        if args.is_empty() {
            return Err(Error::invalid("no command specified"));
        }
        if !container.is_running() {
            return Err(Error::Precondition(format!("container {} is not running", container.id)));
        }
        let (stdout, stdout_fd) = output_pipe()?;
        let (stderr, stderr_fd) = output_pipe()?;
        let exec = Exec {
            id: container.id.clone(),
            args: args.clone(),
            tty: false,
            stdin: false,
            stdout: true,
            stderr: true,
            kill_on_close: true,
        };
        let run = async {
            let fds = [stdout_fd.as_raw_fd(), stderr_fd.as_raw_fd()];
            let mut replies = container.sandbox.shim.exec(exec, &fds).await?;
            drop((stdout_fd, stderr_fd));
            replies.exited().await
        };
        let exited = CancellationToken::new();
        let exit = async {
            let exit = match u64::try_from(timeout) {
                Ok(seconds) if seconds > 0 => {
                    // A timeout closes the connection, which makes the shim kill the process.
                    tokio::time::timeout(Duration::from_secs(seconds), run).await.map_err(|_| {
                        Error::Timeout(format!("command {args:?} timed out: timeout {seconds}s exceeded"))
                    })?
                }
                _ => run.await,
            };
            exited.cancel();
            exit.map_err(|e| Error::Shim(format!("failed to exec in container: {e}")))
        };
        let output = async { Ok(tokio::join!(collect(stdout, &exited), collect(stderr, &exited))) };
        let (exit, (stdout, stderr)) = tokio::try_join!(exit, output)?;
        Ok(ExecSyncResponse { stdout, stderr, exit_code: exit.code })
    }
}
