//! Prepares a container's root filesystem from its OCI spec, with the results that runc has.
//!
//! Invariant: nothing that is mounted here appears on the host. Only what the container itself mounts later, in a
//! volume with shared propagation, does.
//!
//! # Why not libcontainer
//!
//! libcontainer 0.7 ignores the propagation option of each mount, so all volumes get that of the root; it fills `/dev`
//! even if that is a volume; and it refuses devices outside `/dev`. Its container builder can neither skip nor replace
//! that step, and repairing the mounts afterwards is too late for the host. So the first process of a container is
//! set up by `create.rs` and `init.rs`. `tests/runtime/rootfs` gives the same specs to runc and compares.
//!
//! # Deliberate differences from runc
//!
//! - A mount point inside a shared volume, such as `/dev/termination-log` in a Bidirectional `/dev`, is not
//!   propagated. runc leaves one more such mount on the host at every start. This needs Linux 5.15.
//! - A bind mount keeps `ro`, `nosuid`, `nodev` and `noexec` of its source. runc clears them when it remounts.
//! - If `/dev` is a volume, devices outside `/dev` are still created. runc skips them silently.
//! - Without a cgroup namespace the host's cgroup v2 mount is bound. Mounting it again would reset options such as
//!   `nsdelegate` for the whole host.
//! - The tmpfs that holds read-only cgroup v1 hierarchies is read-only too: see `cgroups.rs`.
//!
//! Mount events propagate from the node's copy of the root mount into the container, as with runc 1.1.5. runc 1.1.15
//! makes the root mount private instead.

mod cgroups;
mod devices;
mod mounts;
mod options;
mod restricted;
mod root;
mod sources;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::Mode;
use nix::unistd::{chdir, fchdir, pivot_root};
use oci_spec::runtime::{Linux, LinuxNamespaceType, Spec};

use super::mount_namespace::MountNamespace;
use crate::cgroup::Cgroups;
use crate::error::{Context, Error};
use crate::protocol::StagedMount;
use crate::trees::{self, Depth};
pub(super) use root::is_dir;
use root::{Kind, Root};
use sources::Sources;

const NONE: Option<&str> = None;

/// A root filesystem that is being prepared. It holds descriptors of the host's, so it must not outlive the set-up.
pub(super) struct Rootfs<'a> {
    root: Root,
    linux: &'a Linux,
    readonly: bool,
    /// Mounts that become read-only once the mount points in them exist.
    readonly_later: Vec<OwnedFd>,
    propagation: MsFlags,
}

impl AsFd for Rootfs<'_> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }
}

impl<'a> Rootfs<'a> {
    /// Makes the spec's mounts and devices. The calling process must be alone in `namespace`, with umask 0.
    /// `group` is its cgroup.
    pub(super) fn mount(
        spec: &'a Spec,
        namespace: MountNamespace,
        staged: &[StagedMount],
        cgroups: &Cgroups,
        group: &str,
    ) -> Result<Self, Error> {
        let (Some(linux), Some(rootfs)) = (spec.linux(), spec.root()) else {
            return Err(Error::invalid("the OCI spec has no root or no linux section"));
        };
        let propagation = match linux.rootfs_propagation().as_deref() {
            None => MsFlags::MS_SLAVE,
            Some(name) => options::propagation(name)
                .ok_or_else(|| Error::Invalid(format!("unknown rootfsPropagation {name:?}")))?,
        };
        let sources = Sources { namespace, staged, is_root_shared: propagation.contains(MsFlags::MS_SHARED) };
        if sources.namespace.has_node_mounts() {
            // Only clones of mounts that are still peers of the host's can propagate to it.
            let (path, flags) = match sources.is_root_shared {
                true => (rootfs.path().as_path(), MsFlags::MS_PRIVATE),
                false => (Path::new("/"), MsFlags::MS_SLAVE),
            };
            mount(NONE, path, NONE, flags | MsFlags::MS_REC, NONE)
                .what(|| format!("stop mount propagation from {}", path.display()))?;
        }
        let mut root = Root::bind(rootfs.path(), &sources)?;
        let namespaces: Vec<LinuxNamespaceType> =
            linux.namespaces().iter().flatten().map(|namespace| namespace.typ()).collect();
        let mounts = spec.mounts().as_deref().unwrap_or_default();
        let mut readonly_later = Vec::new();
        for wanted in mounts {
            if wanted.typ().as_deref() == Some("cgroup") && !cgroups.is_v2() {
                readonly_later.extend(cgroups::mount_v1(
                    &mut root,
                    &sources,
                    spec,
                    wanted,
                    &cgroups.v1_view(group),
                )?);
            } else {
                mounts::mount(&mut root, &sources, wanted, &namespaces)?;
            }
        }
        let dev_is_volume = mounts.iter().any(|m| m.destination() == Path::new("/dev") && mounts::is_bind(m));
        devices::create(
            &root,
            &sources.namespace,
            linux.devices().as_deref().unwrap_or_default(),
            dev_is_volume,
        )?;
        Ok(Self { root, linux, readonly: rootfs.readonly() == Some(true), readonly_later, propagation })
    }

    /// Makes it the root of the mount namespace, and detaches the old root.
    pub(super) fn pivot(&self) -> Result<(), Error> {
        let what = || "pivot_root".to_owned();
        let old =
            open("/", OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty()).what(what)?;
        fchdir(&self.root).what(what)?;
        pivot_root(".", ".").what(what)?;
        fchdir(old).what(what)?;
        // Unmounting peers of the host's mounts would unmount those too.
        mount(NONE, ".", NONE, MsFlags::MS_SLAVE | MsFlags::MS_REC, NONE).what(what)?;
        umount2(".", MntFlags::MNT_DETACH).what(what)?;
        chdir("/").what(what)
    }

    /// Creates the working directory, which may be inside a volume.
    pub(super) fn create_working_dir(&self, path: &Path) -> Result<(), Error> {
        match self.root.create(path, Kind::Directory) {
            // A network filesystem may deny root the access that it grants the container's user.
            Ok(_) | Err(nix::Error::EACCES) => Ok(()),
            Err(e) => Err(e).what(|| format!("create the working directory {}", path.display())),
        }
    }

    /// Mounts the container's terminal at `/dev/console`.
    pub(super) fn bind_console(&self, terminal: &OwnedFd) -> Result<(), Error> {
        let what = || "mount /dev/console".to_owned();
        let target = self.root.create(Path::new("/dev/console"), Kind::File).what(what)?;
        self.root.bind_at(terminal, &target).what(what)
    }

    /// Applies what the spec makes read-only or masks, and then the propagation of the root.
    pub(super) fn finish(self) -> Result<(), Error> {
        if self.readonly {
            trees::set_attributes(&self.root, libc::MOUNT_ATTR_RDONLY, Depth::Top)
                .what(|| "make the root filesystem read-only".to_owned())?;
        }
        for tree in &self.readonly_later {
            trees::set_attributes(tree, libc::MOUNT_ATTR_RDONLY, Depth::Top)
                .what(|| "make the cgroup directory read-only".to_owned())?;
        }
        for path in self.linux.readonly_paths().iter().flatten() {
            self.make_readonly(Path::new(path)).what(|| format!("make {path} read-only"))?;
        }
        let masked = self.linux.masked_paths().as_deref().unwrap_or_default();
        if !masked.is_empty() {
            let null = super::process::find_null()?;
            for path in masked {
                self.mask(Path::new(path), &null).what(|| format!("mask {path}"))?;
            }
        }
        // Mounts that are private or slaves get peer groups of their own by this, not the host's.
        if !self.propagation.contains(MsFlags::MS_SLAVE) {
            mount(NONE, "/", NONE, self.propagation, NONE).what(|| "set rootfsPropagation".to_owned())?;
        }
        Ok(())
    }

    fn make_readonly(&self, path: &Path) -> nix::Result<()> {
        let Some(target) = self.root.find(path)? else { return Ok(()) };
        let tree = trees::clone_tree(&target)?;
        trees::set_propagation(&tree, MsFlags::MS_SLAVE | MsFlags::MS_REC)?;
        trees::set_attributes(&tree, libc::MOUNT_ATTR_RDONLY, Depth::Top)?;
        self.root.attach(&tree, &target)
    }

    fn mask(&self, path: &Path, null: &OwnedFd) -> nix::Result<()> {
        let Some(target) = self.root.find(path)? else { return Ok(()) };
        if !is_dir(&target)? {
            return self.root.bind_at(null, &target);
        }
        let empty = trees::new_filesystem("tmpfs", &["source=tmpfs", "ro"], libc::MOUNT_ATTR_RDONLY)?;
        self.root.attach(&empty, &target)
    }
}
