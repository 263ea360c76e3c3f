//! Shares the sockets with a child process, the new binary on trial.
//!
//! The child reports every socket that it opens or closes, and waits for the acknowledgement. The supervisor thus holds
//! exactly the child's sockets when that exits or crashes, and never keeps a port that the child has given up.
#![allow(unsafe_code, reason = "takes ownership of the descriptors that it receives")]

use crate::handover::export::Export;
use crate::handover::registry::{REGISTRY, Registry};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, recv, recvmsg, sendmsg,
    socketpair,
};
use parking_lot::Mutex;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::thread::JoinHandle;
use std::time::Duration;

/// The messages of the supervisor. One of the child is a key, with a descriptor to keep or without one to close it.
const ACKNOWLEDGE: u8 = b'A';
const RECALL: u8 = b'R';
/// Far more than the longest key.
const KEY_BYTES_MAX: usize = 4096;
/// How long either end waits for the other.
const REPLY_TIME_MAX: Duration = Duration::from_secs(1);

/// Mirrors the sockets of a child. Drop it once the child has exited.
#[derive(Debug)]
pub struct Supervisor {
    socket: UnixDatagram,
    reader: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Returns the export for the child too. No other process may be started until that is dropped.
    ///
    /// # Errors
    /// The process is out of descriptors or threads.
    pub fn start() -> io::Result<(Self, Export)> {
        let (supervisor, channel) = Self::mirror_into(&REGISTRY)?;
        let export = Export::new(&REGISTRY.lock(), Some(channel.as_fd()))?;
        Ok((supervisor, export))
    }

    fn mirror_into(registry: &'static Mutex<Registry>) -> io::Result<(Self, OwnedFd)> {
        let (own, other) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        let socket = UnixDatagram::from(own);
        socket.set_write_timeout(Some(REPLY_TIME_MAX))?;
        let reports = socket.try_clone()?;
        let reader = std::thread::Builder::new().name("handover".into()).spawn(move || {
            while let Some((key, descriptor)) = receive(&reports) {
                match descriptor {
                    Some(descriptor) => registry.lock().insert_unclaimed(&key, descriptor),
                    None => drop(registry.lock().entries.remove(&key)),
                }
                // The child may have exited.
                let _ = reports.send(&[ACKNOWLEDGE]);
            }
        })?;
        Ok((Self { socket, reader: Some(reader) }, other))
    }

    /// Tells the child that the SIGTERM that follows is for a restart. See [`is_recalled`](crate::handover::is_recalled).
    pub fn recall(&self) {
        // The child may have exited.
        let _ = self.socket.send(&[RECALL]);
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // Reports that have arrived are still read.
        if self.socket.shutdown(Shutdown::Read).is_ok()
            && let Some(reader) = self.reader.take()
        {
            // The panic hook has already reported any panic.
            let _ = reader.join();
        }
    }
}

/// The next report; `None` at the end of the channel.
fn receive(socket: &UnixDatagram) -> Option<(String, Option<OwnedFd>)> {
    let (mut key, mut control) = (vec![0; KEY_BYTES_MAX], nix::cmsg_space!(RawFd));
    let (length, descriptor) = loop {
        let mut buffers = [IoSliceMut::new(&mut key)];
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = match recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags) {
            // The latter is reported once if the child exits with messages unread.
            Err(Errno::EINTR | Errno::ECONNRESET) => continue,
            other => other.ok()?,
        };
        let number = message.cmsgs().into_iter().flatten().find_map(|control| match control {
            ControlMessageOwned::ScmRights(numbers) => numbers.first().copied(),
            _ => None,
        });
        // SAFETY: the call has just opened it.
        break (message.bytes, number.map(|number| unsafe { OwnedFd::from_raw_fd(number) }));
    };
    (length > 0).then(|| (String::from_utf8_lossy(&key[..length]).into_owned(), descriptor))
}

/// The child's end.
pub(crate) struct Channel {
    socket: UnixDatagram,
    is_recalled: bool,
}

impl Channel {
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        let socket = UnixDatagram::from(descriptor);
        socket.set_read_timeout(Some(REPLY_TIME_MAX))?;
        socket.set_write_timeout(Some(REPLY_TIME_MAX))?;
        Ok(Self { socket, is_recalled: false })
    }

    /// Makes the supervisor keep a descriptor or, with `None`, close it.
    pub(crate) fn report(&mut self, key: &str, descriptor: Option<BorrowedFd<'_>>) {
        let numbers = Vec::from_iter(descriptor.map(|descriptor| descriptor.as_raw_fd()));
        let control = Vec::from_iter(descriptor.map(|_| ControlMessage::ScmRights(&numbers)));
        let (socket, buffers) = (self.socket.as_raw_fd(), [IoSlice::new(key.as_bytes())]);
        match sendmsg::<()>(socket, &buffers, &control, MsgFlags::MSG_NOSIGNAL, None) {
            Ok(_) => while self.read(MsgFlags::empty()) == Some(RECALL) {},
            Err(error) => tracing::warn!(socket = key, %error, "failed to report a socket to the supervisor"),
        }
    }

    pub(crate) fn is_recalled(&mut self) -> bool {
        while self.read(MsgFlags::MSG_DONTWAIT).is_some() {}
        self.is_recalled
    }

    fn read(&mut self, flags: MsgFlags) -> Option<u8> {
        let mut message = [0];
        recv(self.socket.as_raw_fd(), &mut message, flags).ok().filter(|length| *length > 0)?;
        self.is_recalled |= message == [RECALL];
        Some(message[0])
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn supervisor_keeps_the_sockets_that_the_child_last_reported() {
        static MIRROR: Mutex<Registry> = Mutex::new(Registry::new());
        let (supervisor, channel) = Supervisor::mirror_into(&MIRROR).unwrap();
        let mut child = Channel::new(channel).unwrap();
        let [kept, closed] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let at = kept.local_addr().unwrap();
        child.report("kept", Some(kept.as_fd()));
        child.report("closed", Some(closed.as_fd()));
        assert!(!child.is_recalled());
        supervisor.recall();
        child.report("closed", None);
        assert!(child.is_recalled());
        // The child exits with a message unread.
        supervisor.recall();
        drop((child, kept, closed));
        drop(supervisor);

        assert_eq!(MIRROR.lock().entries.keys().collect::<Vec<_>>(), ["kept"]);
        TcpStream::connect(at).unwrap();
    }
}
