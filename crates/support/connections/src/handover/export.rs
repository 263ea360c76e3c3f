//! Passes the sockets across `exec`.
//!
//! A manifest in a memfd has one line for each descriptor: its number and its key. An environment variable could not
//! hold those of ten thousand Services. Descriptors are inheritable only between the export and the import, and only
//! where no other thread can fork, so none reaches a shim, a container or a plugin.
#![allow(unsafe_code, reason = "takes ownership of descriptors by their numbers")]

use crate::handover::registry::{REGISTRY, Registry};
use crate::handover::supervisor::Channel;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sched::{CloneFlags, unshare};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

const MANIFEST: &str = "isopod-handover";
/// The key of the channel to the supervisor. Those of sockets have a space.
const SUPERVISOR: &str = "supervisor";
/// The lowest number of an exported descriptor. The next program starts with the usual limit of 1,024, and has to open
/// files before it raises that.
const NUMBER_MIN: RawFd = 128;

/// Inheritable copies of the sockets, which are closed on drop.
#[derive(Debug)]
pub struct Export {
    manifest: OwnedFd,
    _descriptors: Vec<OwnedFd>,
}

impl Export {
    /// Prepares for the calling thread to call `exec`. After that it must execute a program or end the process.
    ///
    /// # Errors
    /// The process is out of descriptors or memory.
    pub fn for_exec() -> io::Result<Self> {
        let registry = REGISTRY.lock();
        // With a descriptor table of its own, this thread's copies are hidden from those that still start processes.
        // A seccomp profile that forbids this also forbids running containers.
        let _ = unshare(CloneFlags::CLONE_FILES);
        Self::new(&registry, registry.supervisor.as_ref().map(AsFd::as_fd))
    }

    pub(crate) fn new(registry: &Registry, supervisor: Option<BorrowedFd<'_>>) -> io::Result<Self> {
        let sockets = registry.entries.iter().map(|(key, entry)| (key.as_str(), entry.descriptor.as_fd()));
        let (mut text, mut descriptors) = (Vec::new(), Vec::new());
        for (key, descriptor) in sockets.chain(supervisor.map(|channel| (SUPERVISOR, channel))) {
            let copy = inheritable(descriptor)?;
            writeln!(text, "{} {key}", copy.as_raw_fd())?;
            descriptors.push(copy);
        }
        let mut manifest = File::from(memfd_create(MANIFEST, MFdFlags::MFD_CLOEXEC)?);
        manifest.write_all(&text)?;
        manifest.rewind()?;
        Ok(Self { manifest: inheritable(manifest.as_fd())?, _descriptors: descriptors })
    }

    /// What the next program must pass to [`import`].
    #[must_use]
    pub fn manifest(&self) -> RawFd {
        self.manifest.as_raw_fd()
    }
}

fn inheritable(descriptor: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let number = fcntl(descriptor, FcntlArg::F_DUPFD(NUMBER_MIN))?;
    // SAFETY: the call has just opened it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Takes over the sockets that the previous program exported.
///
/// # Errors
/// `manifest` is not that of an [`Export`].
///
/// # Safety
/// Nothing in this process may own the inherited descriptors, so this must be called once, at the start of `main`.
pub unsafe fn import(manifest: RawFd) -> io::Result<()> {
    // SAFETY: the caller guarantees it.
    unsafe { import_into(&mut REGISTRY.lock(), manifest) }
}

/// # Safety
/// Nothing may own the manifest or the descriptors that it lists.
unsafe fn import_into(registry: &mut Registry, manifest: RawFd) -> io::Result<()> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid list of inherited sockets");
    // The number may come from an environment that was copied from another process.
    let target = std::fs::read_link(format!("/proc/self/fd/{manifest}"))?;
    if !target.to_string_lossy().starts_with(&format!("/memfd:{MANIFEST}")) {
        return Err(invalid());
    }
    let mut text = String::new();
    // SAFETY: it is open, and nothing else owns it.
    unsafe { File::from_raw_fd(manifest) }.read_to_string(&mut text)?;
    for line in text.lines() {
        let (number, key) = line.split_once(' ').ok_or_else(invalid)?;
        let number = number.parse().ok().filter(|number| *number >= NUMBER_MIN).ok_or_else(invalid)?;
        // SAFETY: the export opened it for this line, and nothing else owns it.
        let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
        fcntl(&descriptor, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        match key {
            SUPERVISOR => registry.supervisor = Some(Channel::new(descriptor)?),
            key => registry.insert_unclaimed(key, descriptor),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    fn is_inheritable(descriptor: &OwnedFd) -> bool {
        fcntl(descriptor, FcntlArg::F_GETFD).unwrap() & FdFlag::FD_CLOEXEC.bits() == 0
    }

    #[test]
    fn imported_socket_keeps_its_datagrams_and_is_close_on_exec() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.send_to(b"query", socket.local_addr().unwrap()).unwrap();
        let (mut old, mut new) = (Registry::new(), Registry::new());
        old.insert_unclaimed("dns udp", socket.into());
        let export = Export::new(&old, None).unwrap();
        assert!(export._descriptors.iter().all(is_inheritable));
        let manifest = export.manifest();
        std::mem::forget(export);
        drop(old);

        // SAFETY: their owner has been forgotten.
        unsafe { import_into(&mut new, manifest) }.unwrap();
        let descriptor = new.entries.remove("dns udp").unwrap().descriptor;
        assert!(!is_inheritable(&descriptor));
        assert_eq!(UdpSocket::from(descriptor).recv(&mut [0; 16]).unwrap(), 5);
    }

    #[test]
    fn import_refuses_a_file_that_is_not_a_manifest() {
        let file = File::open("/dev/null").unwrap();
        // SAFETY: it is refused before it is owned.
        assert!(unsafe { import_into(&mut Registry::new(), file.as_raw_fd()) }.is_err());
        assert!(file.metadata().is_ok());
    }
}
