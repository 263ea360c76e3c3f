//! A netlink socket to the kernel's netfilter subsystems.
//!
//! The kernel processes a request during the send call, so responses are available without waiting. The socket is kept
//! open, because closing it blocks for 8 to 16 ms while the kernel cleans up after the last change.

use isopod_nftables::wire::{self, DUMP_INTERRUPTED, Message};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::sys::socket::{MsgFlags, getsockopt, setsockopt, sockopt};
use std::fmt;
use std::io;
use std::time::Duration;

// linux/netlink.h
const ERROR: u16 = 2;
const DONE: u16 = 3;
const ERROR_TEXT: u16 = 1;

/// Bytes of an answer before its attributes: the error, and the header of the request.
const ERROR_BYTES: usize = 20;

/// Receive buffer; the kernel fills at most 32 KiB a message when listing.
const RECEIVE_BYTES: usize = 65_536;

/// Largest request: 100,000 elements take 5 MB.
const SEND_BYTES_MAX: usize = 64 << 20;

/// What the kernel subtracts from the send buffer to get the largest request.
const SEND_OVERHEAD_BYTES: usize = 32;

/// The wait before each attempt at a dump that concurrent changes interrupt. Changes come in bursts.
const LIST_DELAYS_MS: [u64; 8] = [0, 0, 0, 5, 20, 50, 100, 300];

/// A failed netlink request.
#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    /// Sending or receiving failed.
    #[error("netlink request failed")]
    Io(#[from] io::Error),
    /// The kernel rejected these messages, and thus the whole batch.
    #[error("the kernel rejected the request: {}", .0.first().map(ToString::to_string).unwrap_or_default())]
    Refused(Vec<Refusal>),
}

/// A message that the kernel refused.
#[derive(Debug)]
pub struct Refusal {
    /// The sequence number of the message.
    pub sequence: u32,
    /// The error.
    pub error: io::Error,
    /// The extended error message; often empty.
    text: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { error, text, .. } = self;
        if text.is_empty() { write!(f, "{error}") } else { write!(f, "{error}: {text}") }
    }
}

impl NetlinkError {
    /// Whether every rejected message failed with "not found".
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(all) if all.iter().all(Refusal::is_not_found))
    }
}

impl Refusal {
    /// A rejection without an extended error message.
    #[must_use]
    pub fn new(sequence: u32, error: io::Error) -> Self {
        Self { sequence, error, text: String::new() }
    }

    /// Whether the message failed with "not found".
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.error.kind() == io::ErrorKind::NotFound
    }
}

/// An open socket. Calls may block on other writers of the ruleset, so do not make them on async workers.
#[derive(Debug)]
pub struct Channel {
    socket: Socket,
    buffer: Vec<u8>,
    /// Whether the send buffer is limited by `net.core.wmem_max`.
    is_limited: bool,
    /// Whether an I/O error occurred, after which a leftover response could be mistaken for that of the next request.
    is_broken: bool,
}

impl Channel {
    pub(crate) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.set_ext_ack(true)?;
        socket.set_cap_ack(true)?;
        // Needs `CAP_NET_ADMIN` in the initial user namespace.
        let is_forced = setsockopt(&socket, sockopt::SndBufForce, &SEND_BYTES_MAX).is_ok();
        let buffer = Vec::with_capacity(RECEIVE_BYTES);
        let mut channel = Self { socket, buffer, is_limited: false, is_broken: false };
        if !is_forced {
            channel.limit(SEND_BYTES_MAX);
        }
        Ok(channel)
    }

    /// Sets the send buffer, as far as an unprivileged process may.
    pub(crate) fn limit(&mut self, bytes: usize) {
        // If even this fails, the default buffer stays.
        let _ = setsockopt(&self.socket, sockopt::SndBuf, &bytes);
        self.is_limited = true;
    }

    pub(crate) fn into_socket(self) -> Socket {
        self.socket
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// The size of the largest request that can be sent.
    pub(crate) fn request_bytes_max(&self) -> usize {
        getsockopt(&self.socket, sockopt::SndBuf)
            .unwrap_or(SEND_BYTES_MAX)
            .saturating_sub(SEND_OVERHEAD_BYTES)
    }

    /// Sends one or more messages, and passes every response except errors and acknowledgements to `each`.
    pub fn ask(&mut self, request: &[u8], mut each: impl FnMut(Message<'_>)) -> Result<(), NetlinkError> {
        let result = self.exchange(request, &mut each);
        self.is_broken |= matches!(result, Err(NetlinkError::Io(_)));
        result
    }

    fn exchange(&mut self, request: &[u8], each: &mut dyn FnMut(Message<'_>)) -> Result<(), NetlinkError> {
        self.socket.send(request, 0)?;
        let (mut answered, mut refused, mut overflow) = (false, Vec::new(), None);
        loop {
            self.buffer.clear();
            match self.socket.recv(&mut self.buffer, MsgFlags::MSG_DONTWAIT.bits()) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // Responses were dropped. If they were errors, the first ones are still queued and say why.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENOBUFS) => overflow = Some(error),
                Err(error) => return Err(error.into()),
            }
            for message in wire::messages(&self.buffer) {
                answered = true;
                match message.kind {
                    ERROR | DONE => refused.extend(refusal(&message)),
                    _ => each(message),
                }
            }
        }
        if let Some(error) = overflow.filter(|_| refused.is_empty()) {
            return Err(error.into());
        }
        match (refused.is_empty(), answered) {
            (true, true) => Ok(()),
            (true, false) => Err(io::Error::other("no netlink response from the kernel").into()),
            (false, _) => Err(NetlinkError::Refused(refused)),
        }
    }

    /// Sends a dump request and parses each response with `read`.
    pub fn list<T, I: IntoIterator<Item = T>>(
        &mut self,
        request: &[u8],
        read: impl Fn(Message<'_>) -> I,
    ) -> Result<Vec<T>, NetlinkError> {
        for delay in LIST_DELAYS_MS {
            #[expect(clippy::disallowed_methods, reason = "a channel is used on blocking threads only")]
            std::thread::sleep(Duration::from_millis(delay));
            let (mut out, mut whole) = (Vec::new(), true);
            self.ask(request, |message| {
                whole &= message.flags & DUMP_INTERRUPTED == 0;
                out.extend(read(message));
            })?;
            if whole {
                return Ok(out);
            }
        }
        Err(io::Error::other("failed to list rules: the ruleset keeps changing").into())
    }
}

/// The error in a response. `None` for an acknowledgement or the end of a dump.
fn refusal(message: &Message<'_>) -> Option<Refusal> {
    let code = i32::from_ne_bytes(message.body.get(..4)?.try_into().ok()?);
    if code == 0 {
        return None;
    }
    let text = message.body.get(ERROR_BYTES..).and_then(|attributes| wire::find(attributes, ERROR_TEXT));
    Some(Refusal {
        sequence: message.sequence,
        error: io::Error::from_raw_os_error(code.saturating_neg()),
        text: String::from_utf8_lossy(text.unwrap_or(&[])).trim_end_matches('\0').to_owned(),
    })
}

/// A socket for async callers, opened when it is first needed.
#[derive(Debug, Default)]
pub struct Netlink(Option<Channel>);

impl Netlink {
    /// Runs `work` on a blocking thread.
    pub async fn with<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Channel) -> Result<T, NetlinkError> + Send + 'static,
    ) -> Result<T, NetlinkError> {
        let kept = self.0.take();
        let task = tokio::task::spawn_blocking(move || {
            let mut channel = match kept.map_or_else(Channel::open, Ok) {
                Ok(channel) => channel,
                Err(error) => return (None, Err(error.into())),
            };
            let result = work(&mut channel);
            ((!channel.is_broken).then_some(channel), result)
        });
        let (channel, result) = task.await.map_err(io::Error::other)?;
        self.0 = channel;
        result
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        // Closing may block.
        if let (Some(channel), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(move || drop(channel));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn netlink_acks_and_errors_are_parsed() {
        let answer = |code: i32, text: &str| {
            let mut body = Vec::from(code.to_ne_bytes());
            body.extend([0; 16]);
            wire::attribute(&mut body, ERROR_TEXT, |out| out.extend(text.as_bytes()));
            body
        };
        let read = |body: &[u8]| {
            let refused = refusal(&Message { kind: ERROR, flags: 0, sequence: 7, port: 0, body });
            refused.map(|r| (r.sequence, r.is_not_found(), r.to_string()))
        };
        assert_eq!(read(&answer(0, "")), None);
        assert_eq!(read(&answer(0, "")[..4]), None);
        assert_eq!(
            read(&answer(-2, "")),
            Some((7, true, "No such file or directory (os error 2)".to_owned()))
        );
        assert_eq!(
            read(&answer(-22, "no such chain\0")),
            Some((7, false, "Invalid argument (os error 22): no such chain".to_owned()))
        );
    }
}
