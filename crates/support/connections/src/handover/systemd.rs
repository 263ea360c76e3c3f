//! Keeps the sockets in systemd's file descriptor store while the service is restarted.
//!
//! They are there only between two processes. Were they there all the time, a server that crashes in a loop would leave
//! its clients waiting, where a refusal sends them to another server.
#![allow(unsafe_code, reason = "takes ownership of descriptors by their numbers")]

use crate::handover::PROTOCOL;
use crate::handover::registry::{REGISTRY, Registry};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use std::ffi::OsStr;
use std::io::{self, IoSlice, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

/// The number of the first descriptor that systemd passes.
const FIRST_NUMBER: RawFd = 3;
/// The next process gets all names in one environment variable, and cannot be started if that exceeds 128 KiB.
const NAMES_BYTES_MAX: usize = 100_000;
/// How long systemd may take to read a message.
const REPLY_TIME_MAX: Duration = Duration::from_secs(2);

/// The connection to the service manager's `NOTIFY_SOCKET`.
#[derive(Debug)]
pub struct Notifier {
    socket: UnixDatagram,
    address: UnixAddr,
}

impl Notifier {
    /// A name that starts with `@` is an abstract socket.
    ///
    /// # Errors
    /// The name is too long, or the process is out of descriptors.
    pub fn new(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => UnixAddr::new_abstract(name)?,
            None => UnixAddr::new(name)?,
        };
        Ok(Self { socket: UnixDatagram::unbound()?, address })
    }

    /// Sends a state, such as `READY=1`.
    ///
    /// # Errors
    /// The service manager does not listen.
    pub fn send(&self, state: &str) -> io::Result<()> {
        self.send_with(state, None)
    }

    fn send_with(&self, state: &str, descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let numbers = Vec::from_iter(descriptor.map(|descriptor| descriptor.as_raw_fd()));
        let control = Vec::from_iter(descriptor.map(|_| ControlMessage::ScmRights(&numbers)));
        let buffers = [IoSlice::new(state.as_bytes())];
        sendmsg(self.socket.as_raw_fd(), &buffers, &control, MsgFlags::MSG_NOSIGNAL, Some(&self.address))?;
        Ok(())
    }

    /// Waits until systemd has handled all messages, which it shows by closing the descriptor of the last.
    fn barrier(&self) -> io::Result<()> {
        let (mut own, other) = UnixStream::pair()?;
        self.send_with("BARRIER=1", Some(other.as_fd()))?;
        drop(other);
        own.set_read_timeout(Some(REPLY_TIME_MAX))?;
        own.read_to_end(&mut Vec::new()).map(drop)
    }

    /// Stores the sockets for the next process of the service. Those that do not fit close when this one exits.
    ///
    /// # Errors
    /// The service manager does not listen.
    pub fn store_sockets(&self) -> io::Result<()> {
        let mut bytes = 0;
        for (key, entry) in &REGISTRY.lock().entries {
            let name = name_of(key);
            bytes += name.len() + 1;
            if bytes > NAMES_BYTES_MAX {
                break;
            }
            self.send_with(&format!("FDSTORE=1\nFDPOLL=0\nFDNAME={name}"), Some(entry.descriptor.as_fd()))?;
        }
        self.barrier()
    }

    /// Takes over the stored sockets among the descriptors that `LISTEN_FDNAMES` names, and makes systemd close its
    /// copies.
    ///
    /// # Errors
    /// The service manager does not listen.
    ///
    /// # Safety
    /// `names` must be meant for this process, and nothing in it may own the inherited descriptors.
    pub unsafe fn take_sockets(&self, names: &str) -> io::Result<()> {
        // SAFETY: the caller guarantees it.
        let taken = unsafe { take_into(&mut REGISTRY.lock(), FIRST_NUMBER, names) }?;
        for name in taken {
            self.send(&format!("FDSTOREREMOVE=1\nFDNAME={name}"))?;
        }
        self.barrier()
    }
}

/// Colons separate the names.
fn name_of(key: &str) -> String {
    format!("{PROTOCOL} {}", key.replace('%', "%25").replace(':', "%3A"))
}

fn key_of(name: &str) -> Option<String> {
    Some(name.strip_prefix(PROTOCOL)?.strip_prefix(' ')?.replace("%3A", ":").replace("%25", "%"))
}

/// Returns the names of the descriptors that it took.
///
/// # Safety
/// The descriptors from `first` on that have our names must be open, and nothing may own them.
unsafe fn take_into<'a>(registry: &mut Registry, first: RawFd, names: &'a str) -> io::Result<Vec<&'a str>> {
    let mut taken = Vec::new();
    for (number, name) in (first..).zip(names.split(':')) {
        let Some(key) = key_of(name) else { continue };
        // SAFETY: the caller guarantees it.
        let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
        fcntl(&descriptor, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        registry.insert_unclaimed(&key, descriptor);
        taken.push(name);
    }
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::os::fd::IntoRawFd;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    #[test]
    fn a_notification_reaches_a_path_and_an_abstract_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let name = format!("isopod-test-{}", std::process::id());
        for (socket, name) in [
            (UnixDatagram::bind(&path), path.clone().into_os_string()),
            (
                UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()),
                format!("@{name}").into(),
            ),
        ] {
            Notifier::new(&name).unwrap().send("READY=1").unwrap();
            let mut text = [0; 16];
            let length = socket.unwrap().recv(&mut text).unwrap();
            assert_eq!(&text[..length], b"READY=1");
        }
    }

    #[test]
    fn a_stored_socket_gets_its_key_back_and_other_descriptors_are_left_alone() {
        let (key, mut registry) = ("dns tcp [fe80::1%3A]:53", Registry::new());
        let number = TcpListener::bind("127.0.0.1:0").unwrap().into_raw_fd();
        let names = format!("other.socket:{}:stored", name_of(key));
        // SAFETY: its owner has given it up.
        let taken = unsafe { take_into(&mut registry, number - 1, &names) }.unwrap();
        assert_eq!(taken, [name_of(key)]);
        assert_eq!(registry.entries.keys().collect::<Vec<_>>(), [key]);
        assert_eq!(registry.entries[key].descriptor.as_raw_fd(), number);
    }
}
