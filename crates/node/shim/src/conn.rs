//! A non-blocking connection from a server: reads requests and queues responses.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

use super::protocol::{Reply, Request, decode, encode, receive, send};

/// Limit on queued replies per connection. A server reads continuously, so one that falls this far behind is gone.
const QUEUE_MAX: usize = 4096;

/// A connection.
pub(crate) struct Conn {
    pub(crate) socket: UnixStream,
    input: Vec<u8>,
    /// Received file descriptors that belong to the next request.
    fds: Vec<OwnedFd>,
    output: VecDeque<(Vec<u8>, Vec<OwnedFd>)>,
    /// Whether it receives every container state change.
    pub(crate) watcher: bool,
    /// A process to kill when this connection closes.
    pub(crate) kill_on_close: Option<i32>,
    /// Whether its last reply is queued.
    pub(crate) answered: bool,
    closed: bool,
}

impl Conn {
    pub(crate) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            input: Vec::new(),
            fds: Vec::new(),
            output: VecDeque::new(),
            watcher: false,
            kill_on_close: None,
            answered: false,
            closed: false,
        })
    }

    /// Reads the available bytes, and returns a request with its descriptors once it is complete.
    pub(crate) fn read(&mut self) -> Option<(Request, Vec<OwnedFd>)> {
        match receive(self.socket.as_raw_fd(), &mut self.input, &mut self.fds) {
            Ok(0) => self.closed = true,
            Ok(_) | Err(nix::Error::EAGAIN | nix::Error::EINTR) => {}
            Err(_) => self.closed = true,
        }
        match decode(&mut self.input) {
            Ok(Some(request)) => Some((request, std::mem::take(&mut self.fds))),
            Ok(None) => None,
            Err(e) => {
                log!("bad request: {e}");
                self.closed = true;
                None
            }
        }
    }

    /// Queues a reply, and sends as much as the socket accepts.
    pub(crate) fn reply(&mut self, reply: &Reply, fds: Vec<OwnedFd>) {
        if self.output.len() >= QUEUE_MAX {
            self.closed = true;
            return;
        }
        self.output.push_back((encode(reply), fds));
        self.write();
    }

    /// Sends as much as the socket accepts.
    pub(crate) fn write(&mut self) {
        while let Some((bytes, fds)) = self.output.front_mut() {
            let raw: Vec<_> = fds.iter().map(AsRawFd::as_raw_fd).collect();
            match send(self.socket.as_raw_fd(), bytes, &raw) {
                Ok(n) => {
                    fds.clear();
                    bytes.drain(..n);
                    if bytes.is_empty() {
                        self.output.pop_front();
                    }
                }
                Err(nix::Error::EAGAIN) => return,
                Err(nix::Error::EINTR) => {}
                Err(_) => {
                    self.closed = true;
                    return;
                }
            }
        }
    }

    pub(crate) fn wants_write(&self) -> bool {
        !self.output.is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed || (self.answered && self.output.is_empty())
    }
}
