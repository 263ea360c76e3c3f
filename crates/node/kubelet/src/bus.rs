//! A minimal D-Bus client for the system bus: method calls and signals.
//!
//! Follows the D-Bus specification, version 0.43: authentication by UID, little-endian messages and file descriptor
//! passing. Incoming data is from other processes and is read with limits.
//!
//! File descriptors arrive as integers, and taking ownership of them needs one line of unsafe code.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::time::Duration;

use nix::cmsg_space;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixAddr, recvmsg};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The reply timeout, as in other D-Bus clients.
const REPLY_TIMEOUT: Duration = Duration::from_secs(25);
/// The message size limit. The expected messages have a few dozen bytes.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The most file descriptors received in one read.
const FDS_MAX: usize = 16;
/// The most signals queued while waiting for a reply. The oldest are dropped first.
const SIGNALS_MAX: usize = 64;

const CALL: u8 = 1;
const RETURN: u8 = 2;
const ERROR: u8 = 3;
const SIGNAL: u8 = 4;

/// An argument of a call.
#[derive(Clone, Copy)]
pub(crate) enum Argument<'a> {
    Text(&'a str),
    Number(i32),
    Boolean(bool),
    /// `a(sv)`.
    Properties(&'a [Property]),
    /// An array of structures with this signature, without elements.
    EmptyArray(&'static str),
}

/// The name and value of a property.
pub(crate) type Property = (&'static str, Variant);

/// The value of a property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    Boolean(bool),
    Number(u64),
}

/// An error reply.
#[derive(Debug, thiserror::Error)]
#[error("{member}: {name}: {text}")]
struct CallError {
    member: String,
    name: String,
    text: String,
}

/// Whether a call was answered with the error of this name.
pub(crate) fn is_error(error: &io::Error, name: &str) -> bool {
    error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<CallError>())
        .is_some_and(|reply| reply.name == name)
}

/// The destination of a method call.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) service: &'a str,
    pub(crate) object: &'a str,
    pub(crate) interface: &'a str,
}

/// systemd's manager object.
pub(crate) const SYSTEMD: Target<'_> = Target {
    service: "org.freedesktop.systemd1",
    object: "/org/freedesktop/systemd1",
    interface: "org.freedesktop.systemd1.Manager",
};

/// A received message.
#[derive(Debug, Default)]
pub(crate) struct Message {
    kind: u8,
    reply_to: u32,
    pub(crate) member: String,
    /// Name of an error.
    error: String,
    body: Vec<u8>,
    pub(crate) fds: Vec<OwnedFd>,
}

impl Message {
    /// The `uint32` at an offset in the body.
    pub(crate) fn number(&self, at: usize) -> io::Result<u32> {
        word(&self.body, at)
    }

    /// The consecutive strings or object paths from an offset in the body.
    pub(crate) fn texts(&self, mut at: usize) -> impl Iterator<Item = &str> {
        std::iter::from_fn(move || {
            let length = word(&self.body, at).ok()? as usize;
            let text = self.body.get(at + 4..)?.get(..length)?;
            at = (at + 4 + length + 1).next_multiple_of(4);
            std::str::from_utf8(text).ok()
        })
    }

    /// The value of a variant that holds a `uint64`.
    pub(crate) fn long(&self) -> io::Result<u64> {
        match (self.body.get(..3), self.body.get(8..16).and_then(|bytes| <[u8; 8]>::try_from(bytes).ok())) {
            (Some([1, b't', 0]), Some(bytes)) => Ok(u64::from_le_bytes(bytes)),
            _ => Err(bad("expected a variant with a uint64")),
        }
    }
}

fn bad(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("D-Bus: {what}"))
}

fn word(bytes: &[u8], at: usize) -> io::Result<u32> {
    let word = bytes.get(at..at.saturating_add(4)).and_then(|word| <[u8; 4]>::try_from(word).ok());
    word.map(u32::from_le_bytes).ok_or_else(|| bad("truncated message"))
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes()
}

fn align(out: &mut Vec<u8>, to: usize) {
    out.resize(out.len().next_multiple_of(to), 0);
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    align(out, 4);
    out.extend(length(text.len()));
    out.extend(text.as_bytes());
    out.push(0);
}

/// Appends a header field with a string value: an object path or a name.
fn put_field(out: &mut Vec<u8>, code: u8, text: &str) {
    align(out, 8);
    out.extend([code, 1, if code == 1 { b'o' } else { b's' }, 0]);
    put_text(out, text);
}

fn put_properties(out: &mut Vec<u8>, properties: &[Property]) {
    // Structures are 8-byte aligned, and the padding before the first is not part of the array's length.
    let mut items = Vec::new();
    for (name, value) in properties {
        align(&mut items, 8);
        put_text(&mut items, name);
        match value {
            Variant::Boolean(value) => {
                items.extend([1, b'b', 0]);
                align(&mut items, 4);
                items.extend(u32::from(*value).to_le_bytes());
            }
            Variant::Number(value) => {
                items.extend([1, b't', 0]);
                align(&mut items, 8);
                items.extend(value.to_le_bytes());
            }
        }
    }
    align(out, 4);
    out.extend(length(items.len()));
    align(out, 8);
    out.extend(items);
}

fn encode(serial: u32, to: Target<'_>, member: &str, arguments: &[Argument<'_>]) -> Vec<u8> {
    let (mut body, mut signature) = (Vec::new(), String::new());
    for argument in arguments {
        match argument {
            Argument::Text(text) => {
                put_text(&mut body, text);
                signature.push('s');
            }
            Argument::Number(number) => {
                align(&mut body, 4);
                body.extend(number.to_le_bytes());
                signature.push('i');
            }
            Argument::Boolean(value) => {
                align(&mut body, 4);
                body.extend(u32::from(*value).to_le_bytes());
                signature.push('b');
            }
            Argument::Properties(properties) => {
                put_properties(&mut body, properties);
                signature.push_str("a(sv)");
            }
            Argument::EmptyArray(of) => {
                put_properties(&mut body, &[]);
                signature.push_str(of);
            }
        }
    }
    // The header fields are 8-byte aligned too.
    let mut fields = Vec::new();
    for (code, text) in [(1, to.object), (2, to.interface), (3, member), (6, to.service)] {
        put_field(&mut fields, code, text);
    }
    if !signature.is_empty() {
        align(&mut fields, 8);
        fields.extend([8, 1, b'g', 0, u8::try_from(signature.len()).unwrap_or(u8::MAX)]);
        fields.extend(signature.as_bytes());
        fields.push(0);
    }
    let mut out = vec![b'l', CALL, 0, 1];
    out.extend(length(body.len()));
    out.extend(serial.to_le_bytes());
    out.extend(length(fields.len()));
    out.extend(fields);
    align(&mut out, 8);
    out.extend(body);
    out
}

/// Removes the first complete message, if any, from the buffer, with its file descriptors.
fn decode(buffer: &mut Vec<u8>, fds: &mut Vec<OwnedFd>) -> io::Result<Option<Message>> {
    if buffer.len() < 16 {
        return Ok(None);
    }
    if buffer[0] != b'l' {
        return Err(bad("message is not little-endian"));
    }
    let (body, fields) = (word(buffer, 4)? as usize, word(buffer, 12)? as usize);
    if body > MESSAGE_BYTES_MAX || fields > MESSAGE_BYTES_MAX {
        return Err(bad("a message is too long"));
    }
    let start = (16 + fields).next_multiple_of(8);
    if buffer.len() < start + body {
        return Ok(None);
    }
    let mut message =
        Message { kind: buffer[1], body: buffer[start..start + body].to_vec(), ..Message::default() };
    let mut at = 16;
    while at < 16 + fields {
        at = at.next_multiple_of(8);
        let field = buffer.get(at..at + 4).ok_or_else(|| bad("truncated header field"))?;
        let (code, one, kind) = (field[0], field[1], field[2]);
        if one != 1 {
            return Err(bad("header field of unknown type"));
        }
        at += 4;
        let text = |from: usize, len: usize| {
            let bytes = buffer.get(from..from.saturating_add(len)).ok_or_else(|| bad("truncated string"))?;
            Ok::<_, io::Error>(String::from_utf8_lossy(bytes).into_owned())
        };
        match kind {
            b's' | b'o' => {
                let len = word(buffer, at)? as usize;
                match code {
                    3 => message.member = text(at + 4, len)?,
                    4 => message.error = text(at + 4, len)?,
                    _ => {}
                }
                at += 4 + len + 1;
            }
            b'g' => at += usize::from(*buffer.get(at).ok_or_else(|| bad("truncated header field"))?) + 2,
            b'u' => {
                let number = word(buffer, at)?;
                match code {
                    5 => message.reply_to = number,
                    9 => {
                        let count = fds.len().min(number as usize);
                        message.fds = fds.drain(..count).collect();
                    }
                    _ => {}
                }
                at += 4;
            }
            _ => return Err(bad("header field of unknown type")),
        }
    }
    buffer.drain(..start + body);
    Ok(Some(message))
}

/// A connection to a bus.
pub(crate) struct Bus {
    stream: UnixStream,
    buffer: Vec<u8>,
    fds: Vec<OwnedFd>,
    serial: u32,
    signals: VecDeque<Message>,
}

impl Bus {
    /// Connects as the user that this process runs as.
    pub(crate) async fn connect(path: &Path) -> io::Result<Self> {
        let mut bus = Self::connect_peer(path).await?;
        bus.daemon("Hello", &[]).await?;
        Ok(bus)
    }

    /// Connects directly to a service, without a bus daemon in between.
    pub(crate) async fn connect_peer(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path).await?;
        let mut bus =
            Self { stream, buffer: Vec::new(), fds: Vec::new(), serial: 0, signals: VecDeque::new() };
        let uid: String =
            nix::unistd::geteuid().to_string().bytes().map(|digit| format!("{digit:02x}")).collect();
        // In one write, as sd-bus does: systemd overlooks a message that arrives together with `BEGIN`.
        let greeting = format!("\0AUTH EXTERNAL {uid}\r\nNEGOTIATE_UNIX_FD\r\nBEGIN\r\n");
        bus.stream.write_all(greeting.as_bytes()).await?;
        bus.expect("OK").await?;
        bus.expect("AGREE_UNIX_FD").await?;
        Ok(bus)
    }

    async fn expect(&mut self, word: &str) -> io::Result<()> {
        let line = async {
            loop {
                if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                    return Ok(self.buffer.drain(..end + 2).collect::<Vec<u8>>());
                }
                if self.buffer.len() > 4096 {
                    return Err(bad("unterminated line"));
                }
                self.fill().await?;
            }
        };
        let line = tokio::time::timeout(REPLY_TIMEOUT, line).await??;
        let text = String::from_utf8_lossy(&line);
        if text.split_whitespace().next() == Some(word) { Ok(()) } else { Err(bad(&format!("{text:?}"))) }
    }

    /// Calls the bus itself.
    async fn daemon(&mut self, member: &str, arguments: &[Argument<'_>]) -> io::Result<Message> {
        let name = "org.freedesktop.DBus";
        let to = Target { service: name, object: "/org/freedesktop/DBus", interface: name };
        self.call(to, member, arguments).await
    }

    /// Subscribes to the signals that match the rule.
    pub(crate) async fn listen(&mut self, rule: &str) -> io::Result<()> {
        self.daemon("AddMatch", &[Argument::Text(rule)]).await.map(drop)
    }

    /// Calls a method and waits for the reply.
    pub(crate) async fn call(
        &mut self,
        to: Target<'_>,
        member: &str,
        arguments: &[Argument<'_>],
    ) -> io::Result<Message> {
        self.serial += 1;
        let serial = self.serial;
        self.stream.write_all(&encode(serial, to, member, arguments)).await?;
        let answer = async {
            loop {
                let message = self.receive().await?;
                match message.kind {
                    RETURN if message.reply_to == serial => return Ok(message),
                    ERROR if message.reply_to == serial => {
                        let text = message.texts(0).next().unwrap_or_default().to_owned();
                        let (member, name) = (member.to_owned(), message.error);
                        return Err(io::Error::other(CallError { member, name, text }));
                    }
                    SIGNAL => {
                        if self.signals.len() == SIGNALS_MAX {
                            self.signals.pop_front();
                        }
                        self.signals.push_back(message);
                    }
                    _ => {}
                }
            }
        };
        tokio::time::timeout(REPLY_TIMEOUT, answer).await?
    }

    /// Waits for the next signal.
    pub(crate) async fn signal(&mut self) -> io::Result<Message> {
        loop {
            if let Some(signal) = self.signals.pop_front() {
                return Ok(signal);
            }
            let message = self.receive().await?;
            if message.kind == SIGNAL {
                return Ok(message);
            }
        }
    }

    async fn receive(&mut self) -> io::Result<Message> {
        loop {
            if let Some(message) = decode(&mut self.buffer, &mut self.fds)? {
                return Ok(message);
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> io::Result<()> {
        let socket = self.stream.as_raw_fd();
        let (buffer, fds) = (&mut self.buffer, &mut self.fds);
        let read = || read(socket, buffer, fds);
        match self.stream.async_io(Interest::READABLE, read).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

fn read(socket: RawFd, buffer: &mut Vec<u8>, fds: &mut Vec<OwnedFd>) -> io::Result<usize> {
    let mut chunk = [0u8; 4096];
    let mut control = cmsg_space!([RawFd; FDS_MAX]);
    let mut slices = [IoSliceMut::new(&mut chunk)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC | MsgFlags::MSG_DONTWAIT;
    let message = recvmsg::<UnixAddr>(socket, &mut slices, Some(&mut control), flags)?;
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(rights) = control {
            fds.extend(rights.into_iter().map(own));
        }
    }
    let count = message.bytes;
    buffer.extend_from_slice(&chunk[..count]);
    Ok(count)
}

#[allow(unsafe_code, reason = "descriptors arrive as numbers")]
fn own(fd: RawFd) -> OwnedFd {
    // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dbus_messages_encode_and_decode_as_specified() {
        let to = Target { service: "a.b", object: "/a", interface: "a.b.C" };
        let mut bytes = encode(7, to, "Do", &[Argument::Text("x"), Argument::Number(1)]);
        assert_eq!(bytes[..12], [b'l', 1, 0, 1, 12, 0, 0, 0, 7, 0, 0, 0]);
        assert_eq!(bytes[bytes.len() - 12..], [1, 0, 0, 0, b'x', 0, 0, 0, 1, 0, 0, 0]);
        assert_eq!(bytes.len() % 8, 4);
        let whole = bytes.clone();
        for end in 0..whole.len() {
            assert!(decode(&mut whole[..end].to_vec(), &mut Vec::new()).unwrap().is_none(), "{end}");
        }
        let message = decode(&mut bytes, &mut Vec::new()).unwrap().unwrap();
        assert_eq!((message.kind, message.member.as_str(), message.number(8).unwrap()), (CALL, "Do", 1));
        assert!(bytes.is_empty() && message.number(9).is_err() && message.long().is_err());
    }

    #[test]
    fn properties_are_aligned() {
        let mut body = vec![0; 8];
        put_properties(&mut body, &[("A", Variant::Boolean(true)), ("B", Variant::Number(7))]);
        assert_eq!(body[8..16], [40, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(body[16..32], [1, 0, 0, 0, b'A', 0, 1, b'b', 0, 0, 0, 0, 1, 0, 0, 0]);
        assert_eq!(body[48..], [7, 0, 0, 0, 0, 0, 0, 0]);
        let mut message = Message::default();
        for text in ["/job/1", "a.slice"] {
            put_text(&mut message.body, text);
        }
        assert_eq!(message.texts(0).collect::<Vec<_>>(), ["/job/1", "a.slice"]);
    }

    #[test]
    fn garbage_is_refused() {
        let mut long = vec![b'l', 2, 0, 1];
        long.extend([0xff; 12]);
        for garbage in [
            vec![b'B'; 16],
            long,
            vec![b'l', 2, 0, 1, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 1, 9, 0, 0, 0, 0, 0, 0],
        ] {
            assert!(decode(&mut garbage.clone(), &mut Vec::new()).is_err(), "{garbage:?}");
        }
    }
}
