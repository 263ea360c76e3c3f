//! The lock that is held while a cluster has processes or cgroups.
//!
//! It is a POSIX record lock, because the kernel tells who holds one and children do not inherit it. There is no PID
//! file that could be stale after a crash or a reboot.

use crate::error::Context;
use crate::{ClusterDir, Error, Result};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::unistd::Pid;
use std::fs::File;
use std::path::PathBuf;

/// The lock, held by this process. Opening and closing the file a second time would release it.
pub(crate) struct RunLock {
    _file: File,
}

impl RunLock {
    /// For the monitor. Fails with [`Error::Running`] if another process holds the lock.
    pub(crate) fn acquire(cluster: &ClusterDir) -> Result<Self> {
        Self::set(cluster, libc::F_WRLCK)
    }

    /// Keeps a monitor from acquiring the lock, without being taken for its [holder](Self::holder).
    pub(crate) fn block(cluster: &ClusterDir) -> Result<Self> {
        Self::set(cluster, libc::F_RDLCK)
    }

    fn set(cluster: &ClusterDir, kind: libc::c_int) -> Result<Self> {
        let path = path(cluster);
        let file =
            File::options().create(true).read(true).append(true).open(&path).failed_on("open", &path)?;
        match fcntl(&file, FcntlArg::F_SETLK(&whole_file(kind))) {
            Err(Errno::EAGAIN | Errno::EACCES) => Err(Error::Running(cluster.name().clone())),
            locked => locked.map(|_| Self { _file: file }).failed_on("lock", &path),
        }
    }

    /// The monitor that holds the lock. Its PID is 0 if it is outside this PID namespace.
    pub(crate) fn holder(cluster: &ClusterDir) -> Option<Pid> {
        let mut lock = whole_file(libc::F_RDLCK);
        fcntl(File::open(path(cluster)).ok()?, FcntlArg::F_GETLK(&mut lock)).ok()?;
        (lock.l_type != libc::F_UNLCK as libc::c_short).then(|| Pid::from_raw(lock.l_pid))
    }
}

fn path(cluster: &ClusterDir) -> PathBuf {
    cluster.path().join("supervisor.lock")
}

fn whole_file(kind: libc::c_int) -> libc::flock {
    let (l_type, l_whence) = (kind as libc::c_short, libc::SEEK_SET as libc::c_short);
    libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 }
}
