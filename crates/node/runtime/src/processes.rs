//! Running commands in containers.
//!
//! Probes make this the most frequent call of a quiet node. It therefore uses no file, so that it can stay on its async
//! worker, and a command without output wakes it once.

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use isopod_cri::v1::ExecSyncResponse;
use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio_util::sync::CancellationToken;

use crate::held_pipes::HeldPipes;
use crate::runtime::{Container, Inner};
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::Exec;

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

/// Reads a pipe until its end, or until the command has exited and [`DRAIN_TIMEOUT`] has passed. It then goes to
/// `held`.
async fn collect(mut pipe: Receiver, exited: &CancellationToken, held: &HeldPipes) -> Vec<u8> {
    let mut kept = Vec::new();
    let read = async {
        let _ = (&mut pipe).take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut kept).await;
        if kept.len() == OUTPUT_BYTES_MAX {
            let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
        }
    };
    let held_open = async {
        exited.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    let is_held = tokio::select! {
        biased;
        () = read => false,
        () = held_open => true,
    };
    if is_held {
        held.discard(pipe);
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
        // The record is locked while it is written.
        let is_running = container.record.try_lock().map(|record| record.is_running());
        if !is_running.unwrap_or_else(|| isopod_files::blocking::run(|| container.is_running())) {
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
            only_exit: timeout > 0,
        };
        let run = async {
            let fds = [stdout_fd.as_raw_fd(), stderr_fd.as_raw_fd()];
            let exit = container.sandbox.shim.run(exec, &fds).await;
            // Not earlier, or the end of the output would wake this task just before the exit does.
            drop((stdout_fd, stderr_fd));
            exit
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
        let held = &container.held_pipes;
        let output =
            async { Ok(tokio::join!(collect(stdout, &exited, held), collect(stderr, &exited, held))) };
        let (exit, (stdout, stderr)) = tokio::try_join!(exit, output)?;
        Ok(ExecSyncResponse { stdout, stderr, exit_code: exit.code })
    }
}
