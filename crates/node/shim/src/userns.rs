//! Pod user namespaces (KEP-127): UID and GID mappings, and detection of host support.
//!
//! The kubelet chooses the range. Files keep the owners they would have without a user namespace, because every
//! container mount and the lower layers of the root filesystem are idmapped. Only what a container writes to its root
//! filesystem is owned by its range on disk.
//!
//! The shim creates the namespaces once for all containers of the pod. Changing owners on disk instead would require a
//! copy of each image per pod, and make volumes unusable for other pods.
#![allow(unsafe_code, reason = "a process is made in new namespaces by clone")]

use std::fs::File;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::path::Path;

use isopod_cri::v1::{IdMapping, NamespaceMode, NamespaceOption};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error};
use crate::trees;

/// The host IDs that a pod's IDs 0, 1, 2, … map to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub first: u32,
    pub count: u32,
}

/// The UID and GID mappings of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapping {
    pub uids: Range,
    pub gids: Range,
}

impl Range {
    /// As in containerd, a single range that starts at the pod's root. It must not include the host's root.
    fn parse(list: &[IdMapping], what: &str) -> Result<Self, Error> {
        let [IdMapping { host_id, container_id: 0, length }] = list else {
            return Err(Error::Invalid(format!(
                "{what} of the user namespace must be a single range starting at 0"
            )));
        };
        let range = Self { first: *host_id, count: *length };
        // Images expect IDs up to 65534 ("nobody"), and the highest ID means "none".
        match range.first > 0 && range.count >= 1 << 16 && range.first.checked_add(range.count).is_some() {
            true => Ok(range),
            false => Err(Error::Invalid(format!(
                "{what} of the user namespace: cannot map {} IDs starting at {}",
                range.count, range.first
            ))),
        }
    }

    /// The host ID of an ID in the pod.
    pub fn on_node(self, id: u32) -> Option<u32> {
        (id < self.count).then(|| self.first + id)
    }

    /// The line for `uid_map` and `gid_map`.
    fn line(self) -> String {
        format!("0 {} {}", self.first, self.count)
    }
}

impl Mapping {
    /// The mapping that a sandbox requests; `None` if it uses the host's user namespace.
    pub fn of(modes: &NamespaceOption) -> Result<Option<Self>, Error> {
        match &modes.userns_options {
            Some(options) if options.mode == NamespaceMode::Pod as i32 => Ok(Some(Self {
                uids: Range::parse(&options.uids, "users")?,
                gids: Range::parse(&options.gids, "groups")?,
            })),
            Some(options) if options.mode != NamespaceMode::Node as i32 => {
                Err(Error::invalid("user namespace mode must be POD or NODE"))
            }
            _ => Ok(None),
        }
    }

    /// Whether a mount is idmapped. Its mappings must be the pod's.
    pub fn maps(mapping: Option<&Self>, uids: &[IdMapping], gids: &[IdMapping]) -> Result<bool, Error> {
        if uids.is_empty() && gids.is_empty() {
            return Ok(false);
        }
        let wanted = Self { uids: Range::parse(uids, "users")?, gids: Range::parse(gids, "groups")? };
        match mapping == Some(&wanted) {
            true => Ok(true),
            false => Err(Error::invalid("the ID mappings of a mount must match the pod's user namespace")),
        }
    }
}

/// The user namespace of a running pod.
#[derive(Debug)]
pub struct Users {
    pub mapping: Mapping,
    pub namespace: File,
}

/// An idle process that holds new namespaces until they have been opened or joined.
pub struct Holder {
    pid: Pid,
}

impl Holder {
    /// Creates a user namespace and the namespaces in `more`. It owns them, so the pod's root user is privileged in
    /// them.
    pub fn new(mapping: &Mapping, more: CloneFlags) -> Result<Self, Error> {
        let flags = CloneFlags::CLONE_NEWUSER | more;
        // SAFETY: without a stack, clone is fork. The child makes nothing but system calls, so it does not matter
        // what other threads held at that moment. It sends no signal when it ends.
        let pid = unsafe { libc::syscall(libc::SYS_clone, flags.bits(), 0, 0, 0, 0) };
        if pid == 0 {
            // SAFETY: system calls on numbers, and on no descriptors.
            unsafe {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                loop {
                    libc::poll(std::ptr::null_mut(), 0, -1);
                }
            }
        }
        let pid = nix::Error::result(pid).what(|| "create a user namespace".to_owned())?;
        let holder =
            Self { pid: Pid::from_raw(i32::try_from(pid).expect("the kernel answers a process id")) };
        for (file, range) in [("uid_map", mapping.uids), ("gid_map", mapping.gids)] {
            let path = format!("/proc/{}/{file}", holder.pid);
            std::fs::write(&path, range.line())
                .what(|| format!("write ID mapping {:?} to {file}", range.line()))?;
        }
        Ok(holder)
    }

    /// The user namespace.
    pub fn user_namespace(&self) -> Result<File, Error> {
        File::open(format!("/proc/{}/ns/user", self.pid)).what(|| "open the user namespace".to_owned())
    }

    /// Moves the calling process, which must be single-threaded, into the holder's other namespaces.
    pub fn enter(&self, namespaces: CloneFlags) -> Result<(), Error> {
        let what = || "enter the namespaces of the pod".to_owned();
        // SAFETY: a system call that makes a descriptor.
        let pidfd = unsafe { libc::syscall(libc::SYS_pidfd_open, self.pid.as_raw(), 0) };
        let number = i32::try_from(nix::Error::result(pidfd).what(what)?).unwrap_or(-1);
        // SAFETY: the descriptor was just made for us.
        let pidfd = unsafe { OwnedFd::from_raw_fd(number) };
        setns(pidfd, namespaces).what(what)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = kill(self.pid, Signal::SIGKILL);
        let _ = waitpid(self.pid, Some(WaitPidFlag::__WALL));
    }
}

/// The step at which the probe for user namespace support failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError<'a> {
    /// Only the root user that mounted a filesystem can idmap it.
    #[error("the node itself runs in a user namespace")]
    Nested,
    #[error("failed to create a user namespace: {0}")]
    CreateNamespace(#[source] Error),
    #[error(transparent)]
    OpenNamespace(Error),
    #[error("failed to open {}: {source}", root.display())]
    Open { root: &'a Path, source: std::io::Error },
    #[error("failed to clone the mount at {}: {source}", root.display())]
    CloneMount { root: &'a Path, source: nix::Error },
    #[error("the filesystem of {} does not support idmapped mounts: {source}", root.display())]
    Idmap { root: &'a Path, source: nix::Error },
    #[error("failed to create a tmpfs: {0}")]
    CreateTmpfs(#[source] nix::Error),
    #[error("tmpfs does not support idmapped mounts, which needs Linux 6.3: {0}")]
    IdmapTmpfs(#[source] nix::Error),
}

/// Why pods cannot use user namespaces with images and files stored in `root`, or `None` if they can.
pub fn missing(root: &Path) -> Option<String> {
    probe(root).err().map(|error| error.to_string())
}

fn probe(root: &Path) -> Result<(), ProbeError<'_>> {
    if isopod_host::userns::current().is_some() {
        return Err(ProbeError::Nested);
    }
    // Any range works for this probe.
    let range = Range { first: 1 << 16, count: 1 << 16 };
    let holder = Holder::new(&Mapping { uids: range, gids: range }, CloneFlags::empty())
        .map_err(ProbeError::CreateNamespace)?;
    let userns = holder.user_namespace().map_err(ProbeError::OpenNamespace)?;
    let dir = File::open(root).map_err(|source| ProbeError::Open { root, source })?;
    let tree = trees::clone_tree(&dir).map_err(|source| ProbeError::CloneMount { root, source })?;
    trees::map_ids(&tree, userns.as_fd()).map_err(|source| ProbeError::Idmap { root, source })?;
    let tmpfs = trees::new_filesystem("tmpfs", &[], 0).map_err(ProbeError::CreateTmpfs)?;
    trees::map_ids(&tmpfs, userns.as_fd()).map_err(ProbeError::IdmapTmpfs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_cri::v1::UserNamespace;

    fn range(host_id: u32, container_id: u32, length: u32) -> Vec<IdMapping> {
        vec![IdMapping { host_id, container_id, length }]
    }

    #[test]
    fn id_mappings_are_validated() {
        let of = |mode: NamespaceMode, uids: Vec<IdMapping>| {
            let options = UserNamespace { mode: mode as i32, gids: uids.clone(), uids };
            Mapping::of(&NamespaceOption { userns_options: Some(options), ..NamespaceOption::default() })
        };
        let mapping = of(NamespaceMode::Pod, range(65536, 0, 65536)).unwrap().unwrap();
        assert_eq!((mapping.uids.on_node(0), mapping.gids.on_node(65535)), (Some(65536), Some(131_071)));
        assert_eq!(mapping.uids.on_node(65536), None);
        assert_eq!(of(NamespaceMode::Node, Vec::new()).unwrap(), None);
        assert_eq!(Mapping::of(&NamespaceOption::default()).unwrap(), None);
        let two = [range(65536, 0, 65536), range(131_072, 65536, 65536)].concat();
        for wrong in [
            Vec::new(),
            two,
            range(0, 0, 65536),
            range(65536, 1, 65536),
            range(65536, 0, 9),
            range(u32::MAX - 9, 0, 65536),
        ] {
            assert!(of(NamespaceMode::Pod, wrong.clone()).is_err(), "{wrong:?}");
        }
        assert!(of(NamespaceMode::Target, range(65536, 0, 65536)).is_err());
        let same = range(65536, 0, 65536);
        assert!(Mapping::maps(Some(&mapping), &same, &same).unwrap());
        assert!(!Mapping::maps(Some(&mapping), &[], &[]).unwrap());
        for (known, uids) in [(Some(&mapping), range(131_072, 0, 65536)), (None, same.clone())] {
            assert!(Mapping::maps(known, &uids, &same).is_err());
        }
    }

    /// Needs root, as the runtime does.
    #[test]
    fn user_namespace_support_check_requires_idmapped_mounts() {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        assert_eq!(missing(dir.path()), None);
        let why = missing(Path::new("/proc")).unwrap();
        assert!(why.starts_with("the filesystem of /proc does not support idmapped mounts"), "{why}");
    }
}
