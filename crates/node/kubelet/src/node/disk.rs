//! Checks that the kubelet's directory accepts writes, so that a node on which new pods would fail or hang says so.
//!
//! An idle node writes nothing, to spare SD cards: it makes only calls that a read-only or frozen file system refuses or
//! blocks. After any change of a pod, and while the disk is faulty, it writes and syncs a block. Upstream has no such check.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::kubelet::Kubelet;

const INTERVAL: Duration = Duration::from_secs(10);
/// After this long, a check is reported. The node stays Ready, since its pods may still serve.
const STALL_MIN: Duration = Duration::from_secs(20);
/// How much longer until it is not Ready: together as long as upstream waits for its runtime.
const STALL_MAX: Duration = Duration::from_secs(160);

/// The reason of the `Ready` condition while the disk is faulty.
pub const DISK_FAULT_REASON: &str = "DiskFault";

/// What is wrong with the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    Stalled,
    StalledForMinutes,
    Failed(Errno),
}

impl DiskFault {
    pub(super) fn is_ready(&self) -> bool {
        *self == Self::Stalled
    }

    pub(super) fn message(&self, directory: &Path) -> String {
        match self {
            Self::Stalled | Self::StalledForMinutes => {
                format!("the disk of {} does not answer", directory.display())
            }
            Self::Failed(errno) => {
                format!("the disk of {} rejects writes: {}", directory.display(), errno.desc())
            }
        }
    }
}

fn write_block(directory: &Path) -> io::Result<()> {
    let mut file = std::fs::File::options()
        .write(true)
        .mode(0o600)
        .custom_flags(nix::libc::O_TMPFILE)
        .open(directory)?;
    file.write_all(&[1; 4096]).and_then(|()| file.sync_data())
}

/// The error, if it is the disk's. A lack of space is the eviction manager's business.
fn check(directory: &Path, writes: bool) -> Option<Errno> {
    let code = |result: io::Result<()>| result.err()?.raw_os_error().map(Errno::from_raw);
    let errors = [
        access(directory, AccessFlags::W_OK).err(),
        // The kernel asks for write access to the file system before it looks for the name.
        code(std::fs::remove_dir(directory.join("disk-check"))),
        code(if writes { write_block(directory) } else { Ok(()) }),
    ];
    let faults = [Errno::EROFS, Errno::EIO, Errno::EPERM, Errno::EUCLEAN, Errno::ESTALE, Errno::ENOTCONN];
    errors.into_iter().flatten().find(|errno| faults.contains(errno))
}

/// Keeps [`Kubelet::disk_fault`] current, and notifies `changed`.
pub(crate) async fn run(kubelet: Arc<Kubelet>, changed: Arc<Notify>) {
    let set = |fault: Option<DiskFault>| {
        if std::mem::replace(&mut *kubelet.disk_fault.lock(), fault.clone()) != fault {
            match fault {
                Some(fault) => tracing::warn!("{}", fault.message(&kubelet.config.data_dir)),
                None => tracing::info!("the disk accepts writes again"),
            }
            changed.notify_one();
        }
    };
    let mut pods = kubelet.pods.subscribe();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let writes = pods.borrow_and_update().has_changed() || kubelet.disk_fault.lock().is_some();
        let directory = kubelet.config.data_dir.clone();
        let mut checking = tokio::task::spawn_blocking(move || check(&directory, writes));
        let checked = async {
            for (limit, fault) in [(STALL_MIN, DiskFault::Stalled), (STALL_MAX, DiskFault::StalledForMinutes)]
            {
                match timeout(limit, &mut checking).await {
                    Ok(checked) => return checked,
                    Err(_) => set(Some(fault)),
                }
            }
            checking.await
        };
        set(checked.await.ok().flatten().map(DiskFault::Failed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::{MsFlags, mount, umount};

    #[test]
    fn a_read_only_disk_is_faulty_and_a_full_one_is_not() {
        isopod_testkit::own_process!();
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        mount(Some("disk"), path, Some("tmpfs"), MsFlags::empty(), Some("size=4096")).unwrap();
        std::fs::write(path.join("filler"), [1; 4096]).unwrap();
        assert_eq!([check(path, false), check(path, true)], [None; 2]);
        mount(None::<&str>, path, None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>)
            .unwrap();
        assert_eq!([check(path, false), check(path, true)], [Some(Errno::EROFS); 2]);
        umount(path).unwrap();
    }
}
