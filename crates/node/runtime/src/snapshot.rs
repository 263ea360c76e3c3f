//! Root filesystems: an overlayfs mount of the image's layers and the container's writable directory, or a
//! [copy](native) of the layers.
//!
//! A container's directory shows which of the two it has, so containers outlive a change of the snapshotter.

mod native;

use isopod_dir_tree::open_confined;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag};
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use nix::unistd::{Gid, Uid, fchdir, fchownat};

use crate::images::{ImageRecord, ImageStore, Usage};
use crate::layer_format::LayerFormat;
use crate::selinux::{Labels, mount_option, relabel};
use crate::snapshotter::{Snapshotter, VOLATILE, mount_writable};
use isopod_shim::error::{Context, Error};
use isopod_shim::trees::{self, Depth};
use isopod_shim::userns::{Mapping, Users};
pub(crate) use native::CopyTime;

/// The kernel takes mount options in one page.
const OPTIONS_BYTES_MAX: usize = 4095 - VOLATILE.len();

/// The directories of a container's root file system.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    dir: PathBuf,
}

impl Snapshot {
    /// The snapshot in the container's directory.
    pub(crate) fn new(container_dir: &Path) -> Self {
        Self { dir: container_dir.to_owned() }
    }

    /// Where the root file system is mounted.
    pub(crate) fn rootfs(&self) -> PathBuf {
        self.dir.join("rootfs")
    }

    /// The container's writable layer, with overlayfs.
    pub(crate) fn upper(&self) -> PathBuf {
        self.dir.join("upper")
    }

    /// When the root filesystem was copied; `None` with overlayfs.
    pub(crate) fn copy_time(&self) -> Option<CopyTime> {
        CopyTime::read(&self.dir)
    }

    /// Disk usage of what the container has written; zero if it cannot be read.
    pub(crate) fn usage(&self) -> Usage {
        let held = match self.copy_time() {
            Some(copied) => isopod_dir_tree::held_if(&self.rootfs(), |found| copied.is_changed(found)),
            None => isopod_dir_tree::held(&self.upper()),
        };
        let held = held.unwrap_or_default();
        Usage { bytes: held.bytes.unsigned_abs(), inodes: held.files.unsigned_abs() }
    }

    /// Creates and mounts the root filesystem. It cannot be mounted a second time.
    pub(crate) fn mount(
        &self,
        store: &Layers<'_>,
        image: &ImageRecord,
        labels: Option<&Labels>,
    ) -> Result<(), Error> {
        let rootfs = self.rootfs();
        if store.copies {
            store.copy(image, &rootfs, labels)?;
            CopyTime::record(&self.dir)?;
            return bind(&rootfs, &rootfs, MsFlags::empty());
        }
        for dir in [&rootfs, &self.dir.join("work")] {
            std::fs::create_dir_all(dir).what(|| format!("create {}", dir.display()))?;
        }
        store.make_root(&self.upper())?;
        overlay(store, &store.images.layer_dirs(image)?, Some(&self.dir), &rootfs, labels)
    }

    /// Unmounts; succeeds if nothing is mounted.
    pub(crate) fn unmount(&self) -> Result<(), Error> {
        unmount(&self.rootfs())
    }
}

/// The image store's layer directories, with the ownership that a container should see.
#[derive(Debug)]
pub(crate) struct Layers<'a> {
    images: &'a ImageStore,
    format: LayerFormat,
    /// Whether the snapshotter is the native one.
    copies: bool,
    mapping: Option<Mapping>,
    root: File,
    mounted_at: Option<PathBuf>,
}

impl<'a> Layers<'a> {
    /// Opens the directory of all layers. For overlayfs with a user namespace, it is idmapped by a single mount,
    /// attached at the given path until this value is dropped, since overlayfs rejects detached mounts. Overlays
    /// created from it stay valid afterwards.
    pub(crate) fn open(
        images: &'a ImageStore,
        snapshotter: Snapshotter,
        mapped: Option<(&Users, PathBuf)>,
    ) -> Result<Self, Error> {
        let (root, format) = (images.layers_root(), images.format()?);
        let (copies, mapping) = (snapshotter.copies(format), mapped.as_ref().map(|(users, _)| users.mapping));
        // overlayfs needs a lower layer even for an image without layers.
        let empty = root.join("0");
        std::fs::create_dir_all(&empty).what(|| format!("create {}", empty.display()))?;
        let on_disk = File::open(&root).what(|| format!("open {}", root.display()))?;
        let Some((users, target)) = mapped.filter(|_| !copies) else {
            return Ok(Self { images, format, copies, mapping, root: on_disk, mounted_at: None });
        };
        let what = || format!("create an idmapped mount of {}", root.display());
        let tree = trees::clone_tree(&on_disk).what(what)?;
        trees::map_ids(&tree, users.namespace.as_fd()).what(what)?;
        std::fs::create_dir_all(&target).what(|| format!("create {}", target.display()))?;
        trees::attach(&tree, &target).what(|| format!("mount {}", target.display()))?;
        Ok(Self { images, format, copies, mapping, root: tree.into(), mounted_at: Some(target) })
    }

    /// Creates `target` and mounts an image there, read-only.
    pub(crate) fn mount_read_only(
        &self,
        image: &ImageRecord,
        target: &Path,
        labels: Option<&Labels>,
    ) -> Result<(), Error> {
        if self.copies {
            self.copy(image, target, labels)?;
            return bind(target, target, MsFlags::MS_RDONLY);
        }
        std::fs::create_dir_all(target).what(|| format!("create {}", target.display()))?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(self.images.layers_root().join("0"), mode)
            .what(|| "set the mode of the root".to_owned())?;
        overlay(self, &self.images.layer_dirs(image)?, None, target, labels)
    }

    /// Creates `target` as a copy of an image.
    fn copy(&self, image: &ImageRecord, target: &Path, labels: Option<&Labels>) -> Result<(), Error> {
        self.make_root(target)?;
        let layers = self.images.layer_dirs(image)?;
        native::copy(self.images.merged(&layers, self.format), target, self.mapping.as_ref())?;
        // Nothing protects the image from removal until the container has a record, and the copy could be incomplete.
        if self.images.find(&image.id)?.is_none() || self.images.layer_dirs(image)? != layers {
            return Err(Error::NotFound(format!("image {} was removed while it was copied", image.id)));
        }
        labels.map_or(Ok(()), |labels| relabel(target, &labels.files))
    }

    /// Creates the root directory of a filesystem, owned by the pod's root user.
    fn make_root(&self, dir: &Path) -> Result<(), Error> {
        std::fs::create_dir_all(dir).what(|| format!("create {}", dir.display()))?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(dir, mode).what(|| "set the mode of the root".to_owned())?;
        let Some(mapping) = self.mapping else { return Ok(()) };
        std::os::unix::fs::chown(dir, Some(mapping.uids.first), Some(mapping.gids.first))
            .what(|| "set the owner of the root".to_owned())
    }

    /// The directory of a layer. Through a descriptor its path is a few bytes however long the data directory's is.
    fn path(&self, layer: u64) -> String {
        format!("/proc/self/fd/{}/{layer}", self.root.as_raw_fd())
    }
}

impl Drop for Layers<'_> {
    fn drop(&mut self) {
        if let Some(target) = &self.mounted_at {
            // What is left is unmounted and removed with the container.
            let _ = unmount(target);
        }
    }
}

/// Mounts layers at `target`, writable if there is a directory with `upper` and `work`.
fn overlay(
    store: &Layers<'_>,
    layers: &[u64],
    writable: Option<&Path>,
    target: &Path,
    labels: Option<&Labels>,
) -> Result<(), Error> {
    let what = || format!("mount the root filesystem at {}", target.display());
    // The root has the mode and owner of the top layer, which must not be the image's.
    let empty = (layers.is_empty() || writable.is_none()).then_some(0);
    let lower: Vec<u64> = empty.into_iter().chain(layers.iter().copied()).collect();
    if let Some(labels) = labels {
        // Access to mapped executables is checked against their label in the layer.
        for layer in &lower {
            relabel(Path::new(&store.path(*layer)), &labels.layers)?;
        }
    }
    let mut upper = String::new();
    let dir = match writable {
        Some(dir) => Some(File::open(dir).what(what)?),
        None => None,
    };
    if let Some(dir) = &dir {
        let number = dir.as_raw_fd();
        upper = format!(",upperdir=/proc/self/fd/{number}/upper,workdir=/proc/self/fd/{number}/work");
    } else if let [only] = lower.as_slice() {
        // Without an upper directory overlayfs needs two layers, so an image without any is bind-mounted.
        return bind(Path::new(&store.path(*only)), target, MsFlags::MS_RDONLY);
    }
    let options = |paths: Vec<String>| {
        format!("lowerdir={}{upper}{}{}", paths.join(":"), store.format.mount_option(), mount_option(labels))
    };
    let mount_at = |target: &Path, options: &str| match writable {
        Some(_) => mount_writable(target, options),
        None => mount(Some("overlay"), target, Some("overlay"), MsFlags::empty(), Some(options)),
    };
    let absolute = options(lower.iter().map(|layer| store.path(*layer)).collect());
    if absolute.len() <= OPTIONS_BYTES_MAX {
        return mount_at(target, &absolute).what(what);
    }
    // As in containerd, relative paths make room for more layers.
    let relative = options(lower.iter().map(u64::to_string).collect());
    if relative.len() > OPTIONS_BYTES_MAX {
        return Err(Error::TooLarge(format!("{}: the image has too many layers", what())));
    }
    let full_target = std::path::absolute(target).what(what)?;
    in_directory(&store.root, || mount_at(&full_target, &relative)).what(what)
}

/// Calls `work` on a new thread whose working directory is `dir`. The rest of the process keeps its own.
fn in_directory(dir: &File, work: impl FnOnce() -> nix::Result<()> + Send) -> std::io::Result<()> {
    let enter = || unshare(CloneFlags::CLONE_FS).and_then(|()| fchdir(dir)).and_then(|()| work());
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, enter)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(std::io::Error::from)
    })
}

/// Bind-mounts a directory with no flags but `flags`, so that `noexec` or `nosuid` on the data directory does not
/// affect it, as it would not affect an overlay.
fn bind(source: &Path, target: &Path, flags: MsFlags) -> Result<(), Error> {
    const NONE: Option<&str> = None;
    let what = || format!("mount the root filesystem at {}", target.display());
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE).what(what)?;
    // As a peer of the data directory's mount, it would propagate its submounts to the source.
    mount(NONE, target, NONE, MsFlags::MS_PRIVATE, NONE).what(what)?;
    match mount(NONE, target, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags, NONE) {
        // In a user namespace, the flags of the host's mounts can be added to but not cleared.
        Err(nix::Error::EPERM) if flags.contains(MsFlags::MS_RDONLY) => {
            trees::set_attributes(&File::open(target).what(what)?, libc::MOUNT_ATTR_RDONLY, Depth::Top)
                .what(what)
        }
        Err(nix::Error::EPERM) => Ok(()),
        other => other.what(what),
    }
}

/// Unmounts everything at `target`; succeeds if nothing is mounted or it does not exist.
pub(crate) fn unmount(target: &Path) -> Result<(), Error> {
    loop {
        match umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(nix::Error::EINVAL | nix::Error::ENOENT) => return Ok(()),
            Err(e) => return Err(e).what(|| format!("unmount {}", target.display())),
        }
    }
}

/// Creates a directory below `root`, resolving symlinks as if `root` were `/`. New directories are owned by the pod's
/// root user.
pub(crate) fn make_dir_inside(root: &Path, path: &str, users: Option<&Users>) -> Result<(), Error> {
    let what = || format!("create directory {path:?} in the container");
    let root_fd = OwnedFd::from(File::open(root).what(what)?);
    let mut dir = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(part) => {
                let parent = open_inside(root_fd.as_fd(), &dir).what(what)?;
                match nix::sys::stat::mkdirat(&parent, part, Mode::from_bits_truncate(0o755)) {
                    Ok(()) => {
                        if let Some(users) = users {
                            chown_to_pod_root(&parent, Path::new(part), &users.mapping).what(what)?;
                        }
                        dir.push(part);
                    }
                    Err(nix::Error::EEXIST) => dir.push(part),
                    Err(e) => return Err(e).what(what),
                }
            }
            Component::ParentDir => drop(dir.pop()),
            _ => {}
        }
    }
    Ok(())
}

/// Makes the pod's root user the owner of a new directory. No container runs yet that could replace it.
fn chown_to_pod_root(parent: &OwnedFd, name: &Path, mapping: &Mapping) -> nix::Result<()> {
    let (uid, gid) = (Uid::from_raw(mapping.uids.first), Gid::from_raw(mapping.gids.first));
    fchownat(parent, name, Some(uid), Some(gid), AtFlags::AT_SYMLINK_NOFOLLOW)
}

/// A directory below `root`, whose symbolic links are followed as if `root` were `/`.
pub(crate) fn open_inside(root: BorrowedFd<'_>, path: &Path) -> nix::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    open_confined(root, path, how)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::LAYERS_MAX;

    #[test]
    fn an_image_with_the_most_layers_is_mounted() {
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let at = |name: &str| tmp.path().join(name);
        let images = ImageStore::open(&at("store")).unwrap();
        // Names grow with each layer that a store has ever unpacked.
        let numbers: Vec<u64> = (10_u64.pow(13)..).take(LAYERS_MAX).collect();
        for name in numbers.iter().map(u64::to_string) {
            std::fs::create_dir_all(images.layers_root().join(&name).join(&name)).unwrap();
        }
        for name in ["upper", "work", "rootfs"] {
            std::fs::create_dir(at(name)).unwrap();
        }
        let layers = Layers::open(&images, Snapshotter::Overlayfs, None).unwrap();
        let before = std::env::current_dir().unwrap();
        for writable in [None, Some(tmp.path())] {
            overlay(&layers, &numbers, writable, &at("rootfs"), None).unwrap();
            let count = std::fs::read_dir(at("rootfs")).map(Iterator::count);
            unmount(&at("rootfs")).unwrap();
            assert_eq!(count.unwrap(), LAYERS_MAX);
        }
        assert_eq!(std::env::current_dir().unwrap(), before);
    }

    #[test]
    fn an_image_volume_has_a_readable_root_whatever_its_layer_says() {
        use std::os::unix::fs::{MetadataExt, PermissionsExt};
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let (images, target) =
            (ImageStore::open(&tmp.path().join("store")).unwrap(), tmp.path().join("volume"));
        let layer = images.layers_root().join("1");
        [&layer.join("model"), &target].map(std::fs::create_dir_all).into_iter().for_each(Result::unwrap);
        std::fs::set_permissions(&layer, PermissionsExt::from_mode(0o700)).unwrap();
        overlay(&Layers::open(&images, Snapshotter::Overlayfs, None).unwrap(), &[1], None, &target, None)
            .unwrap();
        let found = (target.metadata().map(|root| root.mode() & 0o777), target.join("model").exists());
        unmount(&target).unwrap();
        assert_eq!((found.0.unwrap(), found.1), (0o755, true));
    }
}
