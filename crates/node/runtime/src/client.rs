//! The client that the server uses to call shims.
//!
//! A call has a deadline, since a shim can be stopped, or be stuck writing a log. Only what follows a process for its whole
//! life has none.
//!
//! A connection is registered with the async runtime after its request is sent, and only for reading. Otherwise the shim
//! would wake a thread of the server by accepting the connection and by reading from it.
//!
//! A shim that does not answer cannot keep its node from starting.
#![allow(unsafe_code, reason = "registering a descriptor")]

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::shim_process::ask_to_listen;
use isopod_shim::error::{Context, Error};
use isopod_shim::protocol::{Call, Exec, Exit, Reply, Request, Start, State, Streams, VERSION};
use isopod_shim::protocol::{SETUP, SOCKET, START_TIMEOUT, decode, encode, receive, send};

/// The deadline of a call that starts no process. The longest is the shutdown, in which a shim waits 5 s for its children.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a shim may take to create its socket again.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(3);

/// A client for one shim, identified by the directory of its socket.
#[derive(Debug, Clone)]
pub(crate) struct ShimClient {
    dir: PathBuf,
}

/// A connection on which a shim's replies arrive.
#[derive(Debug)]
pub(crate) struct Replies {
    socket: AsyncFd<OwnedFd>,
    buffer: Vec<u8>,
    /// File descriptors received with the replies.
    pub(crate) fds: Vec<OwnedFd>,
}

impl ShimClient {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Whether the shim was launched and is neither ready nor has exited. It then still creates files and mounts, and
    /// cannot be told to stop.
    pub(crate) fn is_starting(&self) -> bool {
        let file = std::fs::File::open(self.dir.join(SETUP));
        file.is_ok_and(|file| matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
    }

    /// A cleaner of old files may have deleted the socket.
    async fn connect(&self, address: &Path) -> std::io::Result<OwnedFd> {
        let is_missing = |result: &std::io::Result<_>| {
            result.as_ref().is_err_and(|e| e.kind() == std::io::ErrorKind::NotFound)
        };
        let mut connected = dial(address);
        let ask = |dir: PathBuf| isopod_files::blocking::future(async move { ask_to_listen(&dir) });
        if is_missing(&connected) && ask(self.dir.clone()).await {
            tracing::warn!(dir = %self.dir.display(), "asking a shim to create its deleted socket again");
            let deadline = tokio::time::Instant::now() + LISTEN_TIMEOUT;
            // The socket refuses connections between its creation and the call to listen.
            while connected.is_err() && tokio::time::Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(10)).await;
                connected = dial(address);
            }
        }
        connected
    }

    async fn request(&self, call: Call, fds: &[RawFd]) -> Result<Replies, Error> {
        let what = || format!("reach the shim in {}", self.dir.display());
        let (mut address, mut _dir) = (self.dir.join(SOCKET), None);
        if UnixAddr::new(&address).is_err() {
            // Going through a file descriptor keeps the socket address short, however long the state directory's path is.
            let path = self.dir.clone();
            let dir = isopod_files::blocking::future(async { std::fs::File::open(path) }).await.what(what)?;
            address = format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()).into();
            _dir = Some(dir);
        }
        let socket = self.connect(&address).await.what(what)?;
        let bytes = encode(&Request { version: VERSION, call });
        let mut sent = 0;
        while sent < bytes.len() {
            match send(socket.as_raw_fd(), &bytes[sent..], if sent == 0 { fds } else { &[] }) {
                Err(nix::Error::EAGAIN) => {
                    drop(
                        register(socket.as_fd(), Interest::WRITABLE)
                            .what(what)?
                            .writable()
                            .await
                            .what(what)?,
                    );
                }
                count => sent += count.what(what)?,
            }
        }
        Ok(Replies {
            socket: register(socket, Interest::READABLE).what(what)?,
            buffer: Vec::new(),
            fds: Vec::new(),
        })
    }

    /// Sends a request, and waits for its first reply.
    async fn first_reply(&self, call: Call, fds: &[RawFd]) -> Result<(Reply, Replies), Error> {
        let limit = if matches!(call, Call::Start(_) | Call::Exec(_)) { START_TIMEOUT } else { CALL_TIMEOUT };
        let exchange = async {
            let mut replies = self.request(call, fds).await?;
            Ok((replies.next().await?.checked()?, replies))
        };
        let timed_out =
            |_| Error::Timeout(format!("the shim in {} did not answer within {limit:?}", self.dir.display()));
        tokio::time::timeout(limit, exchange).await.map_err(timed_out)?
    }

    /// Sends a request that has a single reply.
    async fn call(&self, call: Call) -> Result<Reply, Error> {
        Ok(self.first_reply(call, &[]).await?.0)
    }

    /// Streams the state of all containers, and then every change.
    pub(crate) async fn watch(&self) -> Result<Replies, Error> {
        self.request(Call::Watch, &[]).await
    }

    /// The state of all containers that have been started. The caller decides how long to wait.
    pub(crate) async fn containers(&self) -> Result<Vec<State>, Error> {
        let (mut replies, mut states) = (self.watch().await?, Vec::new());
        loop {
            match replies.next().await? {
                Reply::Synced => return Ok(states),
                Reply::State(state) => states.push(state),
                _ => {}
            }
        }
    }

    /// Starts a container, and returns its PID and start time.
    pub(crate) async fn start(&self, start: Start) -> Result<(i32, i64), Error> {
        match self.call(Call::Start(start)).await? {
            Reply::Started { pid, at_nanos } => Ok((pid, at_nanos)),
            other => Err(unexpected(&other)),
        }
    }

    /// Signals a container.
    pub(crate) async fn signal(&self, id: &str, signal: i32, all: bool) -> Result<(), Error> {
        self.call(Call::Signal { id: id.to_owned(), signal, all }).await.map(drop)
    }

    /// Reopens a container's log file.
    pub(crate) async fn reopen_log(&self, id: &str) -> Result<(), Error> {
        self.call(Call::ReopenLog { id: id.to_owned() }).await.map(drop)
    }

    /// Removes an exited container from the shim.
    pub(crate) async fn remove(&self, id: &str) -> Result<(), Error> {
        self.call(Call::Remove { id: id.to_owned() }).await.map(drop)
    }

    /// Stops the shim and all processes in the sandbox.
    pub(crate) async fn shutdown(&self) -> Result<(), Error> {
        self.call(Call::Shutdown).await.map(drop)
    }

    /// Runs a process with `fds` as its stdio. With a TTY, the reply carries the terminal's descriptor.
    pub(crate) async fn exec(&self, exec: Exec, fds: &[RawFd]) -> Result<Replies, Error> {
        match self.first_reply(Call::Exec(exec), fds).await? {
            (Reply::Started { .. }, replies) => Ok(replies),
            (other, _) => Err(unexpected(&other)),
        }
    }

    /// Runs a process to its end. With `only_exit`, the caller must have a deadline.
    pub(crate) async fn run(&self, exec: Exec, fds: &[RawFd]) -> Result<Exit, Error> {
        let mut replies = match exec.only_exit {
            true => self.request(Call::Exec(exec), fds).await?,
            false => self.exec(exec, fds).await?,
        };
        replies.exited().await
    }

    /// Attaches to a container. The reply carries a descriptor for its stdin.
    pub(crate) async fn attach(&self, streams: Streams, fds: &[RawFd]) -> Result<Replies, Error> {
        match self.first_reply(Call::Attach(streams), fds).await? {
            (Reply::Attached, replies) => Ok(replies),
            (other, _) => Err(unexpected(&other)),
        }
    }
}

/// Never waits: a Unix socket connects at once or fails.
fn dial(address: &Path) -> std::io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    connect(socket.as_raw_fd(), &UnixAddr::new(address)?)?;
    Ok(socket)
}

fn register<T: AsFd + AsRawFd>(socket: T, interest: Interest) -> std::io::Result<AsyncFd<T>> {
    // SAFETY: the descriptor is owned or borrowed, so it stays open and the same for as long as it is registered.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

fn unexpected(reply: &Reply) -> Error {
    Error::Shim(format!("unexpected response from the shim: {reply:?}"))
}

impl Replies {
    /// The next reply. An error means that the shim is gone.
    pub(crate) async fn next(&mut self) -> Result<Reply, Error> {
        let gone = |e: std::io::Error| Error::Shim(format!("lost connection to the shim: {e}"));
        loop {
            if let Some(reply) = decode(&mut self.buffer).map_err(gone)? {
                return Ok(reply);
            }
            let Self { socket, buffer, fds } = self;
            let n = socket
                .async_io(Interest::READABLE, |socket| {
                    receive(socket.as_raw_fd(), buffer, fds).map_err(std::io::Error::from)
                })
                .await
                .map_err(gone)?;
            if n == 0 {
                return Err(gone(std::io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Waits for the process to exit.
    pub(crate) async fn exited(&mut self) -> Result<Exit, Error> {
        loop {
            match self.next().await?.checked()? {
                Reply::Exited(exit) => return Ok(exit),
                Reply::Done | Reply::Attached | Reply::Started { .. } => {}
                other => return Err(unexpected(&other)),
            }
        }
    }
}

/// Runs blocking work off the event loop.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(e) => Err(Error::Shim(format!("blocking task failed: {e}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_request_reaches_a_shim_at_a_long_path() {
        let root = tempfile::tempdir().unwrap();
        let (short, long) = (root.path().join("s"), root.path().join("s".repeat(200)));
        std::fs::create_dir(&short).unwrap();
        let listener = tokio::net::UnixListener::bind(short.join(SOCKET)).unwrap();
        std::fs::rename(&short, &long).unwrap();
        // More than the buffer of a socket holds.
        let id = "x".repeat(2 << 20);
        let serve = async {
            use tokio::io::{AsyncReadExt, AsyncWriteExt};
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut bytes = Vec::new();
            while decode::<Request>(&mut bytes).unwrap().is_none() {
                assert_ne!(socket.read_buf(&mut bytes).await.unwrap(), 0);
            }
            socket.write_all(&encode(&Reply::Done)).await.unwrap();
        };
        let shim = ShimClient::new(&long);
        tokio::join!(shim.remove(&id), serve).0.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn calls_to_a_shim_that_does_not_answer_time_out() {
        let dir = tempfile::tempdir().unwrap();
        let _silent = std::os::unix::net::UnixListener::bind(dir.path().join(SOCKET)).unwrap();
        let shim = ShimClient::new(dir.path());
        for outcome in [
            shim.signal("a", 9, true).await,
            shim.reopen_log("a").await,
            shim.remove("a").await,
            shim.shutdown().await,
        ] {
            assert!(matches!(outcome, Err(Error::Timeout(_))), "{outcome:?}");
        }
    }
}
