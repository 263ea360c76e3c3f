//! Checks that the kubelet's directories accept writes, so that a node on which new pods would fail or hang says so.
//!
//! An idle node writes nothing, to spare SD cards: it makes only calls that a read-only or frozen file system refuses or
//! blocks. After any change of a pod, and while the disk is faulty, it writes and syncs a block. Upstream has no such check.

use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use isopod_rules::node::REJECTS_WRITES;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::config::Config;
use crate::node::conditions::Conditions;
use crate::pods::Pods;

const INTERVAL: Duration = Duration::from_secs(10);
/// After this long, a check is reported. The node stays Ready, since its pods may still serve.
const STALL_MIN: Duration = Duration::from_secs(20);
/// How much longer until it is not Ready: together as long as upstream waits for its runtime.
const STALL_MAX: Duration = Duration::from_secs(160);

/// What is wrong with a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DiskFault {
    directory: PathBuf,
    /// Whether every pod needs the directory.
    is_essential: bool,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Stalled,
    StalledForMinutes,
    Failed(Errno),
}

impl DiskFault {
    /// A node that is not Ready loses its pods, which only the fault of its own directory justifies.
    pub(super) fn is_ready(&self) -> bool {
        self.cause == Cause::Stalled || !self.is_essential
    }

    /// New pods would hang on a node that is still Ready. DiskPressure keeps the scheduler away, and evicts nothing.
    pub(super) fn keeps_pods_away(&self) -> bool {
        self.cause == Cause::Stalled && self.is_essential
    }

    pub(super) fn message(&self) -> String {
        let directory = self.directory.display();
        match self.cause {
            Cause::Stalled | Cause::StalledForMinutes => format!("the disk of {directory} does not answer"),
            Cause::Failed(errno) => format!("the disk of {directory} {REJECTS_WRITES}: {}", errno.desc()),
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

/// Checks a directory that is on another disk than `own`, the kubelet's. Evictions may not free space there.
fn check_other(directory: &Path, own: &Path, writes: bool) -> Option<Errno> {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
    if Some(device(directory)?) == device(own) {
        return None;
    }
    check(directory, writes).or_else(|| {
        let disk = nix::sys::statvfs::statvfs(directory).ok()?;
        // A file system without a limit reports none.
        let has_no_blocks = disk.blocks() > 0 && disk.blocks_available() == 0;
        let has_no_inodes = disk.files() > 0 && disk.files_available() == 0;
        (has_no_blocks || has_no_inodes).then_some(Errno::ENOSPC)
    })
}

/// Keeps [`Conditions::disk_fault`] current, and notifies `changed`.
pub(crate) async fn run(
    config: Arc<Config>,
    pods: Arc<Pods>,
    conditions: Arc<Conditions>,
    changed: Arc<Notify>,
) {
    let set = |fault: Option<DiskFault>| {
        if std::mem::replace(&mut *conditions.disk_fault.lock(), fault.clone()) != fault {
            match fault {
                Some(fault) => tracing::warn!("{}", fault.message()),
                None => tracing::info!("the disk accepts writes again"),
            }
            changed.notify_one();
        }
    };
    let logs = config.host_paths.as_ref().map_or(&config.pod_log_dir, |paths| &paths.pod_logs);
    let directories =
        [&config.data_dir, &config.runtime_dir, &config.run_dir, logs, &config.local_volume_dir]
            .map(PathBuf::clone);
    let directories = Arc::new(directories);
    let mut pods = pods.subscribe();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let writes = pods.borrow_and_update().has_changed() || conditions.disk_fault.lock().is_some();
        // The index of the directory that is being checked, or whose check has failed.
        let current = Arc::new(AtomicUsize::new(0));
        let fault = |cause| {
            let index = current.load(Ordering::Relaxed);
            DiskFault { directory: directories[index].clone(), is_essential: index == 0, cause }
        };
        let (all, progress) = (directories.clone(), current.clone());
        let mut checking = tokio::task::spawn_blocking(move || {
            check(&all[0], writes).or_else(|| {
                (1..all.len()).find_map(|index| {
                    progress.store(index, Ordering::Relaxed);
                    check_other(&all[index], &all[0], writes)
                })
            })
        });
        let checked = async {
            for (limit, cause) in [(STALL_MIN, Cause::Stalled), (STALL_MAX, Cause::StalledForMinutes)] {
                match timeout(limit, &mut checking).await {
                    Ok(checked) => return checked,
                    Err(_) => set(Some(fault(cause))),
                }
            }
            checking.await
        };
        set(checked.await.ok().flatten().map(|errno| fault(Cause::Failed(errno))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::{MsFlags, mount, umount};

    #[test]
    fn a_read_only_disk_is_faulty_and_a_full_one_unless_eviction_frees_it() {
        isopod_testkit::own_process!();
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        mount(Some("disk"), path, Some("tmpfs"), MsFlags::empty(), Some("size=4096")).unwrap();
        std::fs::write(path.join("filler"), [1; 4096]).unwrap();
        assert_eq!([check(path, false), check(path, true)], [None; 2]);
        let others = [path, Path::new("/")].map(|own| check_other(path, own, false));
        assert_eq!(others, [None, Some(Errno::ENOSPC)]);
        mount(None::<&str>, path, None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>)
            .unwrap();
        assert_eq!([check(path, false), check(path, true)], [Some(Errno::EROFS); 2]);
        umount(path).unwrap();
    }
}
