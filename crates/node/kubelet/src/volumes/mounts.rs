//! Mounting and unmounting below a pod's directory.

use isopod_dir_tree::open_confined;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::dir::Dir;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::Mode;
use nix::sys::statvfs::{FsFlags, statvfs};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::mount_table::{self, resolve, resolve_parent};

/// Mount options that a bind mount can have, with their flags for `mount` and `statvfs`, and the opposite option.
const BIND_OPTIONS: [(&str, MsFlags, FsFlags, &str); 8] = [
    ("ro", MsFlags::MS_RDONLY, FsFlags::ST_RDONLY, "rw"),
    ("nosuid", MsFlags::MS_NOSUID, FsFlags::ST_NOSUID, "suid"),
    ("nodev", MsFlags::MS_NODEV, FsFlags::ST_NODEV, "dev"),
    ("noexec", MsFlags::MS_NOEXEC, FsFlags::ST_NOEXEC, "exec"),
    ("noatime", MsFlags::MS_NOATIME, FsFlags::ST_NOATIME, "atime"),
    ("nodiratime", MsFlags::MS_NODIRATIME, FsFlags::ST_NODIRATIME, "diratime"),
    ("relatime", MsFlags::MS_RELATIME, FsFlags::ST_RELATIME, "norelatime"),
    ("strictatime", MsFlags::MS_STRICTATIME, FsFlags::empty(), "nostrictatime"),
];

/// A tree with more entries is looked up in the mount table.
const WALKED_MAX: usize = 1024;

/// A failed mount or unmount.
#[derive(Debug, thiserror::Error)]
#[error("{what} {path}: {source}")]
pub struct MountError {
    what: &'static str,
    path: PathBuf,
    source: io::Error,
}

fn fail(what: &'static str, path: &Path) -> impl FnOnce(nix::Error) -> MountError {
    let path = path.to_owned();
    move |e| MountError { what, path, source: e.into() }
}

/// Mounts a tmpfs that is never swapped to disk, unless one is there already.
pub(crate) fn tmpfs(path: &Path, size_bytes: Option<u64>) -> Result<(), MountError> {
    if is_mount_point(path) {
        return Ok(());
    }
    let options = size_bytes.map(|size| format!("size={size}")).unwrap_or_default();
    let with = |options: &str| mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options));
    match with(&format!("noswap,{options}")) {
        // The option needs Linux 6.4, and is refused in a user namespace.
        Err(nix::Error::EINVAL) => with(&options),
        result => result,
    }
    .map_err(fail("mount tmpfs on", path))
}

/// Whether a tmpfs can be kept from being swapped. It is tried at `path`, which exists only meanwhile.
pub(crate) fn supports_noswap(path: &Path) -> bool {
    let _ = std::fs::create_dir(path);
    let mounted = mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some("noswap"));
    let _ = umount2(path, MntFlags::MNT_DETACH);
    let _ = std::fs::remove_dir(path);
    mounted != Err(nix::Error::EINVAL)
}

/// Mounts a hugetlbfs with that page size, unless something is mounted already.
pub(crate) fn huge_pages(path: &Path, page_bytes: i64) -> Result<(), MountError> {
    if is_mount_point(path) {
        return Ok(());
    }
    let options = format!("pagesize={page_bytes}");
    mount(Some("nodev"), path, Some("hugetlbfs"), MsFlags::empty(), Some(options.as_str()))
        .map_err(fail("mount hugetlbfs on", path))
}

/// Bind-mounts `from` at `to`, without the mounts below it.
pub(crate) fn bind(from: &Path, to: &Path) -> Result<(), MountError> {
    mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>).map_err(fail("bind to", to))
}

/// Bind-mounts `from` at `to`, so that later mounts below either appear below both.
pub(crate) fn mirror(from: &Path, to: &Path) -> Result<(), MountError> {
    if !is_shared(&resolve(from)) {
        let source = io::Error::other("it is on a private mount");
        return Err(MountError { what: "share mounts of", path: from.to_owned(), source });
    }
    bind(from, to)
}

/// Undoes [`mirror`], and leaves the mounts below the original alone.
pub(crate) fn remove_mirror(path: &Path) -> Result<(), MountError> {
    mount(None::<&str>, path, None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
        .and_then(|()| umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW))
        .map_err(fail("unmount", path))
}

/// Adds mount options to a bind mount. As with `mount -o remount,bind`, those of the file system have no effect.
pub(super) fn restrict(path: &Path, options: &[String]) -> Result<(), MountError> {
    let is_set =
        |on: &str, off: &str| options.iter().rfind(|o| *o == on || *o == off).is_some_and(|o| o == on);
    if !BIND_OPTIONS.iter().any(|(on, _, _, off)| is_set(on, off)) {
        return Ok(());
    }
    // A remount replaces all flags, so those of the source are repeated.
    let inherited = statvfs(path).map_err(fail("read the mount options of", path))?.flags();
    let set = BIND_OPTIONS.iter().filter(|(on, _, flag, off)| is_set(on, off) || inherited.intersects(*flag));
    let flags = set.fold(MsFlags::MS_BIND | MsFlags::MS_REMOUNT, |all, (_, flag, _, _)| all | *flag);
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>).map_err(fail("remount", path))
}

/// Ensures that a directory has shared mount propagation. On most machines the root is already shared; otherwise the
/// directory is bind-mounted onto itself.
pub(crate) fn share(root: &Path) -> Result<(), MountError> {
    let root = &resolve(root);
    if is_shared(root) {
        return Ok(());
    }
    let mounted = below(root);
    if mounted.iter().any(|path| path != root) {
        // Those mounts would be hidden, and keep their directories from being removed.
        let source = io::Error::other("it already contains mount points");
        return Err(MountError { what: "share mounts of", path: root.to_owned(), source });
    }
    if mounted.is_empty() {
        bind(root, root)?;
    }
    mount(None::<&str>, root, None::<&str>, MsFlags::MS_SHARED, None::<&str>)
        .map_err(fail("share mounts of", root))
}

/// Whether the mount that contains a resolved path has shared propagation.
fn is_shared(path: &Path) -> bool {
    mount_table::containing(&mount_table::read(), path).is_some_and(|mount| mount.is_shared)
}

/// Whether the files at a mount point have SELinux labels.
pub(crate) fn has_labels(path: &Path) -> bool {
    mount_table::containing(&mount_table::read(), &resolve_parent(path))
        .is_some_and(|mount| mount.has_option("seclabel"))
}

/// The other mount points that show the directory or file system at a path, which is not followed if it is a symlink.
pub(crate) fn references(path: &Path) -> Vec<PathBuf> {
    mount_table::references(&mount_table::read(), &resolve_parent(path))
}

/// Whether something is mounted at exactly that path.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let is_listed = || {
        let path = resolve_parent(path);
        mount_table::points_below(&path).ok().map(|points| points.contains(&path))
    };
    crosses_into_mount(path).or_else(is_listed).unwrap_or_else(|| is_mount_root(path))
}

/// The only test that needs no free file descriptor. It needs Linux 5.8, and accesses the mounted filesystem.
fn is_mount_root(path: &Path) -> bool {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Asks the kernel, since the table grows with the node's pods. It refuses the step before it accesses the mounted
/// filesystem, which may hang.
fn crosses_into_mount(path: &Path) -> Option<bool> {
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags | OFlag::O_NOFOLLOW).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let (parent, name) = (open(path.parent()?, flags, Mode::empty()).ok()?, path.file_name()?);
    match open_confined(parent, name, how) {
        Ok(_) | Err(nix::Error::ENOENT) => Some(false),
        Err(nix::Error::EXDEV) => Some(true),
        Err(_) => None,
    }
}

/// Mount points at or below a path, resolved, the deepest first. Stacked mounts are listed once each.
pub(crate) fn below(root: &Path) -> Vec<PathBuf> {
    if outermost(root).is_some_and(|points| points.is_empty()) {
        return Vec::new();
    }
    listed_below(root).unwrap_or_default()
}

/// As [`below`], from the mount table. A table that cannot be read must not pass for an empty one before a removal.
fn listed_below(root: &Path) -> Result<Vec<PathBuf>, MountError> {
    let mut out = mount_table::points_below(&resolve_parent(root)).map_err(|source| MountError {
        what: "list the mounts below",
        path: root.to_owned(),
        source,
    })?;
    out.reverse();
    out.sort_by_key(|p| std::cmp::Reverse(p.components().count()));
    Ok(out)
}

/// The mount points at or below a path that are inside no other, resolved; `None` for a large tree or after an error.
/// Walking a small tree is faster than reading the table of a full node. It enters no mount and follows no symlink.
fn outermost(root: &Path) -> Option<Vec<PathBuf>> {
    let root = resolve_parent(root);
    let above = root.parent()?;
    let start = match open(above, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()) {
        Err(nix::Error::ENOENT) => return Some(Vec::new()),
        opened => opened.ok()?,
    };
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let (mut paths, mut points, mut listed) = (vec![PathBuf::from(root.file_name()?)], Vec::new(), 0);
    while let Some(path) = paths.pop() {
        let mut dir = match open_confined(&start, &path, how) {
            Err(nix::Error::ENOTDIR | nix::Error::ENOENT) => continue,
            Err(nix::Error::EXDEV) => {
                points.push(above.join(path));
                continue;
            }
            opened => opened.and_then(Dir::from_fd).ok()?,
        };
        for entry in dir.iter() {
            let entry = entry.ok().filter(|_| listed < WALKED_MAX)?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                paths.push(path.join(name));
                listed += 1;
            }
        }
    }
    Some(points)
}

/// Unmounts everything at or below a path. Busy mounts are detached lazily.
pub(crate) fn unmount_below(root: &Path) -> Result<(), MountError> {
    // This fails for a mount that is busy or has others below it, and may uncover more.
    let unmount_plainly = |path: &PathBuf| umount2(path, MntFlags::UMOUNT_NOFOLLOW).is_ok();
    loop {
        match outermost(root) {
            Some(points) if points.is_empty() => return Ok(()),
            Some(points) if points.iter().all(unmount_plainly) => {}
            Some(_) | None => break,
        }
    }
    unmount(&listed_below(root)?)?;
    // An unmount does not propagate to a copy that has mounts below it.
    mirrored(&resolve_parent(root)).map_or(Ok(()), |copy| unmount(&listed_below(&copy)?))
}

/// The same place in the [`mirror`] of the pods' directory.
fn mirrored(path: &Path) -> Option<PathBuf> {
    let mirror = Path::new(crate::config::WELL_KNOWN_DIR).join("pods");
    let inode = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let wanted = inode(&mirror).filter(|_| is_mount_point(&mirror))?;
    let pods =
        path.ancestors().skip(1).find(|above| above.ends_with("pods") && inode(above) == Some(wanted))?;
    Some(mirror.join(path.strip_prefix(pods).ok()?))
}

/// Unmounts everything below the directory of a stopped node, so that removing it cannot delete mounted data. The
/// directory itself may be a mount point and stays mounted.
///
/// # Errors
/// An unmount failed.
pub fn unmount_within(directory: &Path) -> Result<(), MountError> {
    unmount_within_except(directory, &[])
}

/// As [`unmount_within`], but the resolved mount points in `kept` stay, and so do those above them.
///
/// # Errors
/// An unmount failed.
pub fn unmount_within_except(directory: &Path, kept: &[PathBuf]) -> Result<(), MountError> {
    let directory = &resolve(directory);
    let mut paths = listed_below(directory)?;
    paths.retain(|path| path != directory && !kept.iter().any(|kept| kept.starts_with(path)));
    unmount(&paths)
}

fn unmount(paths: &[PathBuf]) -> Result<(), MountError> {
    // A bind mount is a peer of its source, so unmounting what is below it would unmount the originals too.
    for path in
        paths.iter().filter(|path| paths.iter().any(|other| other != *path && other.starts_with(path)))
    {
        if path.ancestors().skip(1).any(|above| paths.iter().any(|other| other == above)) {
            continue;
        }
        match mount(None::<&str>, path, None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>) {
            Ok(()) | Err(nix::Error::EINVAL | nix::Error::ENOENT) => {}
            Err(error) => return Err(fail("stop the propagation from", path)(error)),
        }
    }
    for path in paths {
        match umount2(path, MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) | Err(nix::Error::EINVAL | nix::Error::ENOENT) => {}
            Err(_) => umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)
                .map_err(fail("unmount", path))?,
        }
    }
    Ok(())
}

/// Removes a directory tree that holds no mount; refuses if one is left, since it might be the user's data.
pub(crate) fn remove_tree(root: &Path) -> io::Result<()> {
    let mounted = match outermost(root) {
        Some(points) => points,
        None => listed_below(root).map_err(io::Error::other)?,
    };
    if let Some(left) = mounted.first() {
        return Err(io::Error::other(format!("{} is still mounted", left.display())));
    }
    isopod_dir_tree::remove(root)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn mount_is_found_in_a_tree_of_any_size() {
        for files in [0, 2 * WALKED_MAX] {
            let dir = SymlinkedDir::new();
            let (pod, volume) = (dir.at("real/pod"), dir.at("real/pod/volume"));
            (0..files).for_each(|name| fs::write(pod.join(name.to_string()), "").unwrap());
            assert_eq!((outermost(&pod), below(&pod).len()), ((files == 0).then(Vec::new), 0));
            tmpfs(&volume, None).unwrap();
            let found = (below(&pod), crosses_into_mount(&volume), remove_tree(&pod).is_err());
            unmount_below(&pod).unwrap();
            assert_eq!(found, (vec![resolve(&volume)], Some(true), true));
        }
    }

    #[test]
    fn mounts_without_submounts_are_unmounted_without_the_mount_table() {
        let dir = SymlinkedDir::new();
        let (pod, volume, file) = (dir.at("real/pod"), dir.at("real/pod/volume"), dir.at("real/pod/file"));
        let outside = dir.at("real/outside");
        fs::create_dir(&outside).unwrap();
        fs::write(&file, "").unwrap();
        symlink(&outside, pod.join("link")).unwrap();
        let left = without_mount_table(move || {
            for path in [&volume, &volume, &outside] {
                mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
            }
            bind(&file, &file).unwrap();
            unmount_below(&pod).unwrap();
            [volume, file, outside].map(|path| is_mount_point(&path))
        });
        assert_eq!(left, [false, false, true]);
    }

    #[test]
    fn a_mount_is_found_while_file_descriptors_are_used_up() {
        let dir = SymlinkedDir::new();
        let (pod, volume) = (dir.at("real/pod"), dir.at("real/pod/volume"));
        let found = without_mount_table(|| {
            bind(&volume, &volume).unwrap();
            // The other tests' threads keep their table of descriptors.
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_FILES).unwrap();
            let file = fs::File::open(&pod).unwrap();
            let _copies: Vec<_> = std::iter::from_fn(|| file.try_clone().ok()).collect();
            (crosses_into_mount(&volume), is_mount_point(&volume), is_mount_point(&pod))
        });
        assert_eq!(found, (None, true, false));
    }

    #[test]
    fn an_unreadable_mount_table_does_not_pass_for_an_empty_one() {
        let dir = SymlinkedDir::new();
        let (pod, volume, data) = (dir.at("real/pod"), dir.at("real/pod/volume"), dir.at("real/data"));
        fs::create_dir_all(data.join("nested")).unwrap();
        let refused = without_mount_table(|| {
            bind(&data, &volume).unwrap();
            assert!(remove_tree(&volume).is_err() && data.join("nested").exists());
            tmpfs(&volume.join("nested"), None).unwrap();
            [unmount_below(&pod).is_err(), unmount_within(&pod).is_err()]
        });
        assert_eq!(refused, [true, true]);
    }

    /// Runs `test` on a thread with its own mount namespace, in which `/proc` is empty.
    fn without_mount_table<T: Send>(test: impl FnOnce() -> T + Send) -> T {
        let in_own_namespace = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
            mount(Some("tmpfs"), "/proc", Some("tmpfs"), MsFlags::empty(), none).unwrap();
            test()
        };
        std::thread::scope(|scope| scope.spawn(in_own_namespace).join()).unwrap()
    }

    /// A directory `real` and a symlink `link` to it.
    struct SymlinkedDir(tempfile::TempDir);

    impl SymlinkedDir {
        fn new() -> Self {
            let tmp = tempfile::tempdir().unwrap();
            fs::create_dir_all(tmp.path().join("real/pod/volume")).unwrap();
            symlink("real", tmp.path().join("link")).unwrap();
            Self(tmp)
        }

        fn at(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }
    }

    impl Drop for SymlinkedDir {
        fn drop(&mut self) {
            let _ = unmount_within(self.0.path());
        }
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn mounts_are_found_through_a_symlinked_root() {
        let dir = SymlinkedDir::new();
        let volume = dir.at("link/pod/volume");
        for _ in 0..2 {
            tmpfs(&volume, None).unwrap();
        }
        assert_eq!(below(&dir.at("real")).len(), 1);
        assert!(remove_tree(&dir.at("link/pod")).is_err());
        // Mounts that are stacked already are all undone.
        mount(Some("tmpfs"), &volume, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        unmount_below(&dir.at("link/pod")).unwrap();
        assert!(below(&dir.at("real")).is_empty());

        tmpfs(&volume, None).unwrap();
        unmount_below(&dir.at("link")).unwrap();
        assert!(is_mount_point(&volume), "a symlink in the place of a mount point is not followed");
        unmount_within(&dir.at("link")).unwrap();
        remove_tree(&dir.at("link/pod")).unwrap();
    }

    #[test]
    fn a_symlinked_root_is_shared_once() {
        let dir = SymlinkedDir::new();
        // A private mount, whatever the propagation of the host's root is.
        let private = dir.at("real/pod");
        tmpfs(&private, None).unwrap();
        mount(None::<&str>, &private, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        fs::create_dir(private.join("root")).unwrap();
        symlink(private.join("root"), dir.at("root")).unwrap();
        for _ in 0..2 {
            share(&dir.at("root")).unwrap();
        }
        assert_eq!(below(&private.join("root")).len(), 1);
        assert!(is_shared(&resolve(&dir.at("root"))));
    }

    #[test]
    fn unmounting_a_bind_mount_leaves_the_mounts_of_its_source() {
        let dir = SymlinkedDir::new();
        // A peer group of its own, whatever the propagation of the host's root is.
        let host = dir.at("real/pod");
        tmpfs(&host, None).unwrap();
        for flags in [MsFlags::MS_PRIVATE, MsFlags::MS_SHARED] {
            mount(None::<&str>, &host, None::<&str>, flags, None::<&str>).unwrap();
        }
        for path in ["source/early", "source/late", "target"] {
            fs::create_dir_all(host.join(path)).unwrap();
        }
        tmpfs(&host.join("source/early"), None).unwrap();
        bind(&host.join("source"), &host.join("target")).unwrap();
        tmpfs(&host.join("source/late"), None).unwrap();
        assert!(!is_mount_point(&host.join("target/early")) && is_mount_point(&host.join("target/late")));
        unmount_below(&host.join("target")).unwrap();
        assert_eq!((below(&host.join("target")).len(), below(&host.join("source")).len()), (0, 2));
    }

    #[test]
    fn bind_mount_options_add_to_the_flags_of_the_source() {
        let dir = SymlinkedDir::new();
        let (source, target) = (dir.at("real/pod/volume"), dir.at("real/target"));
        fs::create_dir(&target).unwrap();
        mount(Some("tmpfs"), &source, Some("tmpfs"), MsFlags::MS_NODEV, None::<&str>).unwrap();
        bind(&source, &target).unwrap();
        restrict(&target, &["ro", "noexec", "nosuid", "suid", "discard"].map(str::to_owned)).unwrap();
        let flags = |path: &Path| statvfs(path).unwrap().flags() - FsFlags::ST_RELATIME;
        assert_eq!(flags(&target), FsFlags::ST_RDONLY | FsFlags::ST_NOEXEC | FsFlags::ST_NODEV);
        assert_eq!(flags(&source), FsFlags::ST_NODEV);
    }

    #[test]
    fn a_tmpfs_is_not_swapped_where_the_kernel_can_prevent_it() {
        let dir = SymlinkedDir::new();
        let volume = resolve(&dir.at("real/pod/volume"));
        let can = mount(Some("tmpfs"), &volume, Some("tmpfs"), MsFlags::empty(), Some("noswap")).is_ok();
        unmount_below(&volume).unwrap();
        assert_eq!((supports_noswap(&volume.join("test")), volume.join("test").exists()), (can, false));
        tmpfs(&volume, None).unwrap();
        let table = fs::read_to_string("/proc/self/mounts").unwrap();
        let line = table.lines().find(|line| line.contains(volume.to_str().unwrap())).unwrap();
        assert!(line.contains("noswap") == can && !line.contains("nosuid"), "{line}");
    }
}
