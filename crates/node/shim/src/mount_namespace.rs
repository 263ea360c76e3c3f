//! Creates mount namespaces at a cost that does not depend on the number of the node's mounts.
//!
//! A new mount namespace is a copy of the caller's, and a full node has thousands of mounts, which `pivot_root` would
//! then unmount again. So the shims' parent creates a template once: a namespace whose root is an empty, read-only
//! tmpfs. A process copies that, and visits the node's namespace to clone each mount that it needs, since the kernel
//! clones only mounts of the caller's namespace. A clone is a peer of its source, as a copy would be.
//!
//! Invariants: nothing is mounted or unmounted during a visit, and the template keeps no filesystem of the node busy.
//!
//! The node's namespace is copied if there is no template, and for a container with hooks, which expect the node's files
//! in its namespace.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

use nix::fcntl::{OFlag, openat};
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{chdir, pivot_root};

use super::create::in_child;
use super::protocol::{receive, send};
use crate::error::{Context, Error};
use crate::trees::{self, Depth};

/// The only directory of the template.
const MOUNT_POINT: &str = "/root";

/// The template, or why it could not be created. Forks inherit it. Unset in a shim that has no parent.
static TEMPLATE: OnceLock<Result<OwnedFd, String>> = OnceLock::new();

/// Which namespace a new one is a copy of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The template, if there is one.
    Template,
    /// The caller's.
    Current,
}

/// The mount namespace that the calling process has created. It leads to the node's, so it must not outlive the set-up.
pub(super) struct MountNamespace(Option<Namespaces>);

/// What a copy of the template needs to reach the node's mounts.
struct Namespaces {
    node: OwnedFd,
    own: OwnedFd,
}

impl MountNamespace {
    /// Moves the calling process, which must have one thread, to a new namespace.
    pub(super) fn create(origin: Origin) -> Result<Self, Error> {
        let what = || "create a mount namespace".to_owned();
        let template = TEMPLATE.get().filter(|_| origin == Origin::Template).and_then(|template| {
            template.as_ref().inspect_err(|e| log!("copying all mounts of the node: {e}")).ok()
        });
        let Some(template) = template else {
            return unshare(CloneFlags::CLONE_NEWNS).map(|()| Self(None)).what(what);
        };
        let process = File::open("/proc/self").what(what)?;
        let node = current(&process).what(what)?;
        enter(template).and_then(|()| unshare(CloneFlags::CLONE_NEWNS)).what(what)?;
        let own = current(&process).what(what)?;
        Ok(Self(Some(Namespaces { node, own })))
    }

    /// Whether it has copies of the node's mounts, which are still peers of those.
    pub(super) fn has_node_mounts(&self) -> bool {
        self.0.is_none()
    }

    /// Where to mount a new root: at this directory of the node, if the namespace has it.
    pub(super) fn mount_point<'a>(&self, on_node: &'a Path) -> &'a Path {
        if self.has_node_mounts() { on_node } else { Path::new(MOUNT_POINT) }
    }

    /// Calls `open` where the node's paths are valid. It may open files and create detached mounts. After an error of
    /// this function the process may be in the node's namespace, and must exit.
    pub(super) fn on_node<T>(&self, open: impl FnOnce() -> T) -> nix::Result<T> {
        let Some(Namespaces { node, own }) = &self.0 else { return Ok(open()) };
        enter(node)?;
        let opened = open();
        enter(own).map(|()| opened)
    }

    /// As [`Self::on_node`], in a copy of the node's namespace. That is slow, but the copy lacks pinned mount
    /// namespaces, such as snapd's in `/run`. A clone that has one cannot be attached in a newer namespace: ELOOP.
    pub(super) fn on_node_copy<T>(&self, open: impl FnOnce() -> T) -> nix::Result<T> {
        if self.has_node_mounts() {
            return Ok(open());
        }
        self.on_node(|| unshare(CloneFlags::CLONE_NEWNS).map(|()| open()))?
    }
}

fn current(process: &File) -> nix::Result<OwnedFd> {
    openat(process, "ns/mnt", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())
}

/// Also changes the root and the working directory to the namespace's root.
fn enter(namespace: &OwnedFd) -> nix::Result<()> {
    setns(namespace, CloneFlags::CLONE_NEWNS)
}

/// Makes a mount the root of the namespace, and detaches all others, which must not propagate.
pub(super) fn change_root(new: &Path) -> Result<(), Error> {
    chdir(new)
        .and_then(|()| pivot_root(".", "."))
        .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
        .and_then(|()| chdir("/"))
        .what(|| format!("change root to {}", new.display()))
}

/// Creates the template for this process and its forks. The process must have one thread.
pub(super) fn create_template() {
    TEMPLATE.get_or_init(|| {
        let (reports, child) = in_child(send_template).map_err(|e| format!("failed to fork: {e}"))?;
        let (mut report, mut fds) = (Vec::new(), Vec::new());
        let _ = receive(reports.as_raw_fd(), &mut report, &mut fds);
        let _ = nix::sys::wait::waitpid(child, None);
        fds.pop().ok_or_else(|| String::from_utf8_lossy(&report).into_owned())
    });
}

fn send_template(to: &OwnedFd) -> Result<(), Error> {
    let process = File::open("/proc/self").what(|| "open /proc/self".to_owned())?;
    let root = || std::fs::metadata("/").map(|found| (found.dev(), found.ino())).what(|| "stat /".to_owned());
    let before = root()?;
    current(&process).and_then(|node| enter(&node)).what(|| "enter the node's mount namespace".to_owned())?;
    // A visit would resolve paths outside of a chroot.
    if root()? != before {
        return Err(Error::invalid("the root directory is not that of the mount namespace"));
    }
    // Any directory would do, and this one exists.
    let place = Path::new("/proc");
    let create = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        let empty = trees::new_filesystem("tmpfs", &["source=isopod", "mode=555"], 0)?;
        mkdirat(&empty, MOUNT_POINT.trim_start_matches('/'), Mode::from_bits_truncate(0o555))?;
        trees::set_attributes(&empty, libc::MOUNT_ATTR_RDONLY, Depth::Top)?;
        trees::attach(&empty, place)?;
        current(&process)
    };
    let template = create().what(|| "create the template of mount namespaces".to_owned())?;
    change_root(place)?;
    send(to.as_raw_fd(), b"template", &[template.as_raw_fd()])
        .map(drop)
        .what(|| "send the template".to_owned())
}
