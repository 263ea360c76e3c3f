//! The streaming server's backend: exec, attach and port-forward on containers.
//!
//! As with containerd, an exec with pipes lasts until they close, which the command's children can delay, and one with a
//! terminal ends with its command.
#![allow(unsafe_code, reason = "the size of a terminal is set by system call")]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::OptionFuture;
use isopod_cri::Error as CriError;
use isopod_streaming::{
    Backend, BackendFuture, Command, Error as StreamError, Input, Output, PortStream, ReadBuffer, Session,
    Streams, TerminalSize,
};
use nix::fcntl::OFlag;
use nix::libc;
use nix::unistd::pipe2;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::busy_pipe::BusyPipe;
use crate::client::Replies;
use crate::processes::output_pipe;
use crate::runtime::Inner;
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::{Exec, Streams as Wanted};

/// How long a client that detaches by ending its input still gets output.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// A port in a local pod accepts immediately or not at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes read from a terminal at a time, which is all that the kernel has ready.
const TERMINAL_READ_BYTES: usize = 4096;

/// The runtime as the streaming server sees it. Weak, since the runtime holds the server.
pub(crate) struct Processes(pub(crate) Weak<Inner>);

fn failed(error: impl std::fmt::Display) -> StreamError {
    StreamError::Backend(error.to_string())
}

impl Processes {
    fn inner(&self) -> Result<Arc<Inner>, StreamError> {
        self.0.upgrade().ok_or_else(|| failed("the runtime is shutting down"))
    }
}

impl Backend for Processes {
    fn exec<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let inner = self.inner()?;
            if command.tty {
                inner.exec_terminal(command, streams).await.map_err(failed)
            } else {
                inner.exec_pipes(command, streams).await.map_err(failed)
            }
        })
    }

    fn attach<'a>(&'a self, command: &'a Command, streams: Streams) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.inner()?.attach(command, streams).await.map_err(failed) })
    }

    fn connect<'a>(&'a self, sandbox: &'a str, port: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        Box::pin(async move {
            let stream = self.inner()?.connect(sandbox, port).await.map_err(failed)?;
            Ok(Box::new(stream) as Box<dyn PortStream>)
        })
    }
}

/// The master side of a terminal.
struct Terminal(AsyncFd<OwnedFd>);

impl Terminal {
    fn new(fd: OwnedFd) -> Result<Self, Error> {
        isopod_shim::set_nonblocking(&fd).what(|| "set up the terminal".to_owned())?;
        // SAFETY: the descriptor is owned, so it stays open and the same for as long as it is registered.
        let registered = unsafe { AsyncFd::register(fd) };
        registered.map(Self).map_err(std::io::Error::from).what(|| "set up the terminal".to_owned())
    }

    /// Returns zero at EOF, or when the process has `exited` and nothing is left to read.
    async fn read(&self, buffer: &mut [u8], exited: &CancellationToken) -> usize {
        loop {
            let Some(ready) = exited.run_until_cancelled(self.0.readable()).await else {
                tokio::task::coop::consume_budget().await;
                // Unlike the readiness event, a read waits for the bytes that the kernel has yet to pass on.
                return nix::unistd::read(self.0.get_ref(), buffer).unwrap_or(0);
            };
            let Ok(mut guard) = ready else { return 0 };
            match guard.try_io(|fd| nix::unistd::read(fd.get_ref(), buffer).map_err(std::io::Error::from)) {
                Ok(outcome) => return outcome.unwrap_or(0),
                Err(_would_block) => {}
            }
        }
    }

    async fn write_all(&self, mut bytes: &[u8]) -> std::io::Result<()> {
        while !bytes.is_empty() {
            let mut guard = self.0.writable().await?;
            if let Ok(outcome) =
                guard.try_io(|fd| nix::unistd::write(fd.get_ref(), bytes).map_err(std::io::Error::from))
            {
                bytes = &bytes[outcome?..];
            }
        }
        Ok(())
    }

    fn resize(&self, size: TerminalSize) {
        let size = libc::winsize { ws_row: size.height, ws_col: size.width, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the request takes a pointer to a winsize that it reads. A terminal that is gone needs no size.
        unsafe { libc::ioctl(self.0.as_raw_fd(), libc::TIOCSWINSZ, &size) };
    }

    /// Forwards the client's input and resize events, and cancels `input_ended` at the end of the input.
    async fn feed(
        &self,
        stdin: Option<Input>,
        mut sizes: mpsc::Receiver<TerminalSize>,
        input_ended: &CancellationToken,
    ) {
        let input = async {
            let Some(mut stdin) = stdin else { return };
            while let Ok(bytes @ [_, ..]) = stdin.fill_buf().await {
                let length = bytes.len();
                if self.write_all(bytes).await.is_err() {
                    return;
                }
                stdin.consume(length);
            }
            input_ended.cancel();
        };
        let resizes = async {
            while let Some(size) = sizes.recv().await {
                self.resize(size);
            }
        };
        tokio::join!(input, resizes);
    }
}

/// Copies output to the client, and closes the client's stream at EOF. A slow client still gets everything that the
/// process wrote.
async fn copy_out(mut from: Receiver, to: Option<Output>) {
    let Some(mut to) = to else { return };
    let (mut buffer, mut busy) = (ReadBuffer::for_frames(), BusyPipe::default());
    while let Ok(bytes @ [_, ..]) = busy.wait_for(buffer.read(&mut from)).await {
        busy.moved(&from, bytes.len());
        if to.write_all(bytes).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
}

/// Waits for `work`, but for no more than [`DRAIN_TIMEOUT`] once `ended` is cancelled.
async fn within_drain<T>(ended: &CancellationToken, work: impl Future<Output = T>) -> Option<T> {
    let silent = async {
        ended.cancelled().await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        outcome = work => Some(outcome),
        () = silent => None,
    }
}

/// Copies input until it ends; the pipe is closed then.
async fn copy_in(from: Option<Input>, to: Option<Sender>) {
    let (Some(mut from), Some(mut to)) = (from, to) else { return };
    let mut busy = BusyPipe::default();
    while let Ok(bytes @ [_, ..]) = busy.wait_for(from.fill_buf()).await {
        let Ok(written) = to.write(bytes).await else { return };
        from.consume(written);
        busy.moved(&to, written);
    }
}

/// Copies a process's streams until it exits, signals the exit to the output tasks, and waits for them to drain.
async fn until_exit(
    mut replies: Replies,
    input: impl Future<Output = ()>,
    output: impl Future<Output = ()>,
    exited: &CancellationToken,
) -> Result<i32, Error> {
    tokio::pin!(input, output);
    let (mut input_done, mut output_done) = (false, false);
    let exit = loop {
        tokio::select! {
            exit = replies.exited() => break exit?,
            () = &mut input, if !input_done => input_done = true,
            () = &mut output, if !output_done => output_done = true,
        }
    };
    exited.cancel();
    if !output_done {
        output.await;
    }
    Ok(exit.code)
}

impl Inner {
    async fn exec_pipes(&self, command: &Command, streams: Streams) -> Result<i32, Error> {
        let container = self.container(&command.container)?;
        let mut theirs: Vec<OwnedFd> = Vec::new();
        let mut to_stdin = None;
        if command.stdin {
            let (read_end, write_end) = pipe2(OFlag::O_CLOEXEC).what(|| "create a pipe".to_owned())?;
            theirs.push(read_end);
            to_stdin = Some(Sender::from_owned_fd(write_end).what(|| "create a pipe".to_owned())?);
        }
        let mut output = |wanted: bool| -> Result<Option<Receiver>, Error> {
            if !wanted {
                return Ok(None);
            }
            let (receiver, fd) = output_pipe()?;
            theirs.push(fd);
            Ok(Some(receiver))
        };
        let (stdout, stderr) = (output(command.stdout)?, output(command.stderr)?);
        let exec = Exec {
            id: container.id.clone(),
            args: command.args.clone(),
            tty: false,
            stdin: command.stdin,
            stdout: command.stdout,
            stderr: command.stderr,
            kill_on_close: false,
            only_exit: false,
        };
        let numbers: Vec<_> = theirs.iter().map(AsRawFd::as_raw_fd).collect();
        let mut replies = container.sandbox.shim.exec(exec, &numbers).await?;
        drop(theirs);
        let outputs = async {
            let stdout = OptionFuture::from(stdout.map(|pipe| copy_out(pipe, streams.stdout)));
            let stderr = OptionFuture::from(stderr.map(|pipe| copy_out(pipe, streams.stderr)));
            tokio::join!(stdout, stderr);
            Ok::<(), Error>(())
        };
        let ended = async { tokio::try_join!(replies.exited(), outputs) };
        tokio::pin!(ended);
        // A child may read the input after the command has exited.
        let (exit, ()) = tokio::select! {
            outcome = &mut ended => outcome?,
            () = copy_in(streams.stdin, to_stdin) => ended.await?,
        };
        Ok(exit.code)
    }

    async fn exec_terminal(&self, command: &Command, streams: Streams) -> Result<i32, Error> {
        let container = self.container(&command.container)?;
        let exec = Exec {
            id: container.id.clone(),
            args: command.args.clone(),
            tty: true,
            stdin: false,
            stdout: false,
            stderr: false,
            kill_on_close: false,
            only_exit: false,
        };
        let mut replies = container.sandbox.shim.exec(exec, &[]).await?;
        let terminal =
            replies.fds.pop().ok_or_else(|| Error::Shim("the shim sent no terminal".to_owned()))?;
        let terminal = Terminal::new(terminal)?;
        let exited = CancellationToken::new();
        let output = async {
            let Some(mut stdout) = streams.stdout else { return };
            let mut buffer = vec![0; TERMINAL_READ_BYTES];
            loop {
                let n = terminal.read(&mut buffer, &exited).await;
                if n == 0 || stdout.write_all(&buffer[..n]).await.is_err() {
                    break;
                }
            }
            let _ = stdout.shutdown().await;
        };
        // The session lasts until the command exits, whatever becomes of its input.
        let input_ended = CancellationToken::new();
        until_exit(replies, terminal.feed(streams.stdin, streams.resize, &input_ended), output, &exited).await
    }

    async fn attach(&self, command: &Command, streams: Streams) -> Result<(), Error> {
        let container = self.container(&command.container)?;
        let tty = container.config.read().tty;
        let wanted = Wanted {
            id: container.id.clone(),
            stdin: command.stdin,
            stdout: command.stdout,
            stderr: command.stderr && !tty,
        };
        let mut theirs = Vec::new();
        let mut output = |wanted: bool| -> Result<Option<Receiver>, Error> {
            if !wanted {
                return Ok(None);
            }
            let (receiver, fd) = output_pipe()?;
            theirs.push(fd);
            Ok(Some(receiver))
        };
        let (stdout, stderr) = (output(wanted.stdout)?, output(wanted.stderr)?);
        let numbers: Vec<_> = theirs.iter().map(AsRawFd::as_raw_fd).collect();
        let mut replies = container.sandbox.shim.attach(wanted, &numbers).await?;
        drop(theirs);
        let to_container = replies.fds.pop();
        let exited = CancellationToken::new();
        let outputs = async {
            let stdout = OptionFuture::from(stdout.map(|pipe| copy_out(pipe, streams.stdout)));
            let stderr = OptionFuture::from(stderr.map(|pipe| copy_out(pipe, streams.stderr)));
            tokio::join!(stdout, stderr);
        };
        // As with containerd, the end of the client's input ends the session if the container's stdin stays open.
        // The client's TTY flag counts, not the container's: `kubectl run -it` in a script waits for the output.
        let detaches = {
            let config = container.config.read();
            command.stdin && config.stdin && (command.tty || !config.stdin_once)
        };
        let input_ended = CancellationToken::new();
        let session = async {
            if tty {
                let terminal =
                    to_container.ok_or_else(|| Error::Shim("the shim sent no terminal".to_owned()))?;
                let terminal = Terminal::new(terminal)?;
                let input = terminal.feed(streams.stdin, streams.resize, &input_ended);
                return until_exit(replies, input, outputs, &exited).await;
            }
            let to_stdin = to_container
                .map(Sender::from_owned_fd)
                .transpose()
                .what(|| "set up the container's stdin".to_owned())?;
            let input = async {
                copy_in(streams.stdin, to_stdin).await;
                input_ended.cancel();
            };
            until_exit(replies, input, outputs, &exited).await
        };
        let outcome = if detaches { within_drain(&input_ended, session).await } else { Some(session.await) };
        outcome.transpose()?;
        Ok(())
    }

    /// Connects to a port on the loopback interface of a sandbox.
    pub(crate) async fn connect(&self, sandbox: &str, port: u16) -> Result<tokio::net::TcpStream, Error> {
        let sandbox = self.sandbox(sandbox)?;
        // The record is locked while it is written.
        let record = isopod_files::blocking::run(|| sandbox.record.lock().clone());
        if !record.ready {
            return Err(Error::Precondition(format!("sandbox {} is not running", sandbox.id)));
        }
        let netns = record.netns.map(|_| crate::netns::of_shim(record.shim_pid).display().to_string());
        let id = sandbox.id.clone();
        let stream = crate::netns::run_in(netns, move || connect_to_loopback(&id, port)).await?;
        tokio::net::TcpStream::from_std(stream).what(|| "set up the connection".to_owned())
    }

    /// The URL of a session.
    pub(crate) fn session_url(&self, session: Session) -> Result<String, CriError> {
        self.streaming()?
            .url(session)
            .ok_or_else(|| CriError::resource_exhausted("too many pending streaming requests"))
    }
}

fn connect_to_loopback(sandbox: &str, port: u16) -> Result<std::net::TcpStream, Error> {
    let connect = |ip: IpAddr| {
        let address = SocketAddr::new(ip, port);
        std::net::TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
            .map_err(|e| format!("dial tcp {address}: connect: {}", reason(&e)))
    };
    // The process in the pod may listen on only one IP family.
    let stream = connect(Ipv4Addr::LOCALHOST.into())
        .or_else(|v4| connect(Ipv6Addr::LOCALHOST.into()).map_err(|v6| refusal(sandbox, port, &v4, &v6)))?;
    stream.set_nonblocking(true).what(|| "set up the connection".to_owned())?;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// The error that kubectl shows for an unreachable port, in containerd's format.
fn refusal(sandbox: &str, port: u16, v4: &str, v6: &str) -> Error {
    let tried = format!("IPv4: {v4}, IPv6: {v6}");
    Error::Precondition(format!(
        "failed to connect to localhost:{port} inside namespace {sandbox:?}, {tried}"
    ))
}

/// The OS error text as other runtimes print it, such as `connection refused`.
fn reason(error: &std::io::Error) -> String {
    match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_ascii_lowercase(),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tokio::io::AsyncReadExt;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn output_is_copied_until_its_pipe_closes_however_slow_both_sides_are() {
        let (receiver, output) = output_pipe().unwrap();
        let mut output = std::fs::File::from(output);
        let (to_client, mut client) = tokio::io::duplex(1000);
        let copied = tokio::spawn(copy_out(receiver, Some(Box::new(to_client))));
        tokio::time::sleep(HOUR).await;
        output.write_all(&[b'x'; 60_000]).unwrap();
        drop(output);
        tokio::time::sleep(HOUR).await;
        let mut seen = Vec::new();
        client.read_to_end(&mut seen).await.unwrap();
        assert_eq!(seen.len(), 60_000);
        copied.await.unwrap();
    }

    #[tokio::test]
    async fn a_terminal_that_a_child_holds_open_ends_after_the_output_of_its_process() {
        let pair = nix::pty::openpty(None, None).unwrap();
        let terminal = Terminal::new(pair.master).unwrap();
        nix::unistd::write(&pair.slave, b"last").unwrap();
        let (exited, mut buffer) = (CancellationToken::new(), [0; 16]);
        exited.cancel();
        assert_eq!(terminal.read(&mut buffer, &exited).await, 4);
        assert_eq!(terminal.read(&mut buffer, &exited).await, 0);
    }
}
