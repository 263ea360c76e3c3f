//! Pods' network namespaces: where they are pinned, and running blocking work in them.
//!
//! They are pinned in `/var/run/netns`, as by containerd. CNI plugins that run in a pod, such as Multus, mount only that
//! directory. It is shared with other programs, so only names that derive from this runtime's sandbox IDs are removed.

use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};

use crate::snapshot::unmount;
use isopod_shim::error::{Context, Error};

/// The host's directory of named network namespaces.
const HOST_DIR: &str = "/var/run/netns";

/// Where a sandbox's network namespace is pinned on the host.
pub(crate) fn host_path(sandbox_id: &str) -> PathBuf {
    Path::new(HOST_DIR).join(format!("cni-{sandbox_id}"))
}

/// The network namespace of a running sandbox. Unlike the pinned one, this path cannot be removed by another program,
/// such as `k3s-killall.sh` or `ip -all netns delete`.
pub(crate) fn of_shim(pid: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/ns/net"))
}

/// Creates the host's directory with shared mount propagation, as `ip netns` does, so that pods that mount it see later
/// namespaces too.
pub(crate) fn prepare_host_dir() -> Result<(), Error> {
    std::fs::create_dir_all(HOST_DIR).what(|| format!("create {HOST_DIR}"))?;
    let dir = std::fs::canonicalize(HOST_DIR).what(|| format!("resolve {HOST_DIR}"))?;
    nix::unistd::access(&dir, nix::unistd::AccessFlags::W_OK).what(|| format!("write to {HOST_DIR}"))?;
    let table = isopod_host::mounts::read().what(|| "read the mount table".to_owned())?;
    if isopod_host::mounts::containing(&table, &dir).is_some_and(|mount| mount.is_shared) {
        return Ok(());
    }
    let share =
        || mount(None::<&str>, &dir, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>);
    let shared = match share() {
        // It is not a mount point yet.
        Err(nix::Error::EINVAL) => {
            mount(Some(&dir), &dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
                .and_then(|()| share())
        }
        result => result,
    };
    shared.what(|| format!("make {HOST_DIR} a shared mount"))
}

/// Unmounts and removes a pinned namespace, if there is one.
pub(crate) fn unpin(path: &Path) -> Result<(), Error> {
    if path.symlink_metadata().is_err() {
        return Ok(());
    }
    unmount(path)?;
    std::fs::remove_file(path).what(|| format!("remove {}", path.display()))
}

/// Runs `work` in the network namespace that is pinned at `path`, or in the node's.
pub(crate) async fn run_in<T: Send + 'static>(
    path: Option<String>,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // A thread of its own: one that has entered a namespace must do nothing else afterwards.
    std::thread::Builder::new()
        .name("pod-network".to_owned())
        .stack_size(128 * 1024)
        .spawn(move || drop(sender.send(enter(path.as_deref()).and_then(|()| work()))))
        .what(|| "start a thread".to_owned())?;
    receiver.await.map_err(|_| Error::Shim("the thread in the network namespace exited".to_owned()))?
}

fn enter(path: Option<&str>) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    let file = std::fs::File::open(path).what(|| format!("open {path}"))?;
    setns(file, CloneFlags::CLONE_NEWNET).what(|| format!("enter {path}"))
}
