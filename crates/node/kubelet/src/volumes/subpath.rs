//! `subPath` mounts, pinned by a file descriptor from lookup to bind mount.
//!
//! The container may write the volume, so every step uses descriptors: the file opened by [`inside`] is bound through
//! `/proc/self/fd`.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, SFlag, fchmod, fstat, mkdirat};

use super::{Error, inside, mounts};
use crate::blocking;

/// A `subPath` mount of a container.
pub(crate) struct SubPathMount {
    pub(crate) volume: PathBuf,
    pub(crate) sub_path: String,
    /// Where it is to be bound.
    pub(crate) target: PathBuf,
    /// The volume mount, for error messages.
    pub(crate) mount: String,
}

/// Bind-mounts the sub-paths to their targets.
///
/// # Errors
/// A sub-path is invalid or cannot be mounted. Messages match upstream's.
pub(crate) async fn bind_all(parts: Vec<SubPathMount>) -> Result<(), Error> {
    if parts.is_empty() {
        return Ok(());
    }
    blocking::run(move || {
        parts.iter().try_for_each(|p| {
            bind(&p.volume, &p.sub_path, &p.target).map_err(|error| {
                // The cause may reveal what exists on the host, so it is only logged.
                tracing::warn!(target = %p.target.display(), %error, "failed to prepare subPath");
                Error::PrepareSubPath(p.mount.clone())
            })
        })
    })
    .await
}

/// Rejects sub-paths that are absolute or contain `..`.
pub(crate) fn check(sub_path: &str) -> Result<(), Error> {
    let path = Path::new(sub_path);
    if path.is_absolute() {
        return Err(Error::AbsoluteSubPath(sub_path.to_owned()));
    }
    let leads_up = path.components().any(|part| part == Component::ParentDir);
    if leads_up { Err(Error::SubPathWithParent(sub_path.to_owned())) } else { Ok(()) }
}

/// Bind-mounts `volume/sub_path` at `target`. Missing directories get the volume's mode, as upstream, so that they are
/// writable by the same users.
fn bind(volume: &Path, sub_path: &str, target: &Path) -> io::Result<()> {
    check(sub_path).map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
    if mounts::is_mount_point(target) {
        mounts::unmount_below(target).map_err(io::Error::other)?;
    }
    let found = open(volume, sub_path)?;
    let is_dir = SFlag::from_bits_truncate(fstat(&found)?.st_mode) & SFlag::S_IFMT == SFlag::S_IFDIR;
    // The container's previous instance may have found another type of file.
    if fs::symlink_metadata(target).is_ok_and(|old| old.is_dir() != is_dir) {
        if is_dir { fs::remove_file(target) } else { fs::remove_dir(target) }?;
    }
    if let Some(parent) = target.parent() {
        fs::create_dir_all(parent)?;
    }
    if is_dir {
        fs::create_dir_all(target)?;
    } else {
        drop(fs::OpenOptions::new().create(true).truncate(false).write(true).open(target)?);
    }
    let by_fd = PathBuf::from(format!("/proc/self/fd/{}", found.as_raw_fd()));
    mounts::bind(&by_fd, target).map_err(io::Error::other)
}

/// Opens the sub-path inside the volume, creating missing directories.
fn open(volume: &Path, sub_path: &str) -> io::Result<OwnedFd> {
    // Opening a FIFO would block.
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let root = nix::fcntl::open(volume, flags, Mode::empty())?;
    match open_or_create(&root, Path::new(sub_path)) {
        Err(nix::Error::EXDEV) => Ok(open_or_create(&root, &linked(volume, sub_path)?)?),
        result => Ok(result?),
    }
}

fn open_or_create(root: &OwnedFd, path: &Path) -> nix::Result<OwnedFd> {
    match inside::open_below(root, path, OFlag::O_PATH) {
        Err(nix::Error::ENOENT) => {}
        result => return result,
    }
    let mode = Mode::from_bits_truncate(fstat(root)?.st_mode & 0o7777);
    let mut done = PathBuf::from(".");
    for part in path.components() {
        let parent = inside::open_below(root, &done, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        done.push(part);
        match mkdirat(&parent, Path::new(part.as_os_str()), mode) {
            Ok(()) => {
                // The umask and the kernel's rules for new directories cleared some mode bits.
                let directory = inside::open_below(root, &done, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW)?;
                fchmod(&directory, mode)?;
            }
            Err(nix::Error::EEXIST) => {}
            Err(e) => return Err(e),
        }
    }
    inside::open_below(root, path, OFlag::O_PATH)
}

/// Resolves a sub-path whose symlinks are absolute host paths, as an administrator's are, to a path within the volume.
/// Its last components need not exist.
fn linked(volume: &Path, sub_path: &str) -> io::Result<PathBuf> {
    let volume = fs::canonicalize(volume)?;
    let whole = volume.join(sub_path);
    let existing = whole.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(&volume);
    let resolved = fs::canonicalize(existing)?;
    let Ok(place) = resolved.strip_prefix(&volume) else {
        let why = format!("subPath {sub_path:?} leads out of the volume");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    };
    let missing = whole.components().skip(existing.components().count());
    Ok([Component::CurDir].into_iter().chain(place.components()).chain(missing).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::{PayloadHold, atomic};
    use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};

    #[test]
    fn sub_path_symlinks_cannot_escape_the_volume() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("vol");
        fs::create_dir_all(volume.join("real")).unwrap();
        fs::write(tmp.path().join("secret"), "x").unwrap();
        let link = |to: &Path, name: &str| std::os::unix::fs::symlink(to, volume.join(name)).unwrap();
        link(Path::new("real"), "in");
        link(&volume.join("real"), "host");
        assert!(open(&volume, "in").is_ok() && open(&volume, "host").is_ok());
        assert!(open(&volume, "new/deep").is_ok() && volume.join("new/deep").is_dir());
        assert!(open(&volume, "host/new/deep").is_ok() && volume.join("real/new/deep").is_dir());
        link(&tmp.path().join("absent"), "dangling");
        assert!(open(&volume, "dangling").is_err() && !tmp.path().join("absent").exists());
        for (to, name) in [("../secret", "out"), ("../", "up"), ("/etc", "abs")] {
            link(Path::new(to), name);
            let refused = open(&volume, name).unwrap_err().to_string();
            assert_eq!(refused, format!("subPath {name:?} leads out of the volume"));
        }
        assert!(open(&volume, "up/new").is_err() && !tmp.path().join("new").exists());
        let refusal = |path: &str| check(path).err().map(|e| e.to_string()).unwrap_or_default();
        assert_eq!(refusal("a/../b"), "unable to provision SubPath `a/../b`: must not contain '..'");
        assert_eq!(refusal("/a"), "error SubPath `/a` must not be an absolute path");
        assert_eq!(refusal("./a/..b"), "");
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn created_sub_path_inherits_the_volumes_mode_and_group() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("vol");
        for (mode, gid) in [(0o777, 0), (0o2775, 2000)] {
            fs::create_dir_all(&volume).unwrap();
            std::os::unix::fs::chown(&volume, None, Some(gid)).unwrap();
            fs::set_permissions(&volume, fs::Permissions::from_mode(mode)).unwrap();
            open(&volume, "a/b").unwrap();
            for path in ["a", "a/b"] {
                let metadata = fs::metadata(volume.join(path)).unwrap();
                assert_eq!((metadata.mode() & 0o7777, metadata.gid()), (mode, gid), "{path}");
            }
            fs::remove_dir_all(&volume).unwrap();
        }
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn a_container_starts_and_restarts_while_its_config_map_changes() {
        let tmp = tempfile::tempdir().unwrap();
        let [volume, target, container] = ["vol", "target", "container"].map(|name| tmp.path().join(name));
        fs::create_dir(&volume).unwrap();
        fs::write(&container, "").unwrap();
        let update = |text: &str| {
            let file = atomic::File { data: text.as_bytes().to_vec(), mode: 0o644, uid: None };
            let payload = atomic::Payload::from([("key".to_owned(), file)]);
            atomic::write(&volume, &payload, None, jiff::Timestamp::UNIX_EPOCH).unwrap();
        };
        update("1");
        let found = ["2", "3"].map(|next| {
            let _hold = PayloadHold::new(&volume);
            bind(&volume, "..data/key", &target).unwrap();
            update(next);
            // As the runtime does.
            let bound = mounts::bind(&target, &container).map_err(|e| e.to_string());
            let content = bound.map(|()| fs::read_to_string(&container).unwrap());
            mounts::unmount_below(&container).unwrap();
            content
        });
        mounts::unmount_below(&target).unwrap();
        assert_eq!(found, [Ok("1".to_owned()), Ok("2".to_owned())]);
        // One payload directory, `..data`, and the key.
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 3);
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn the_mount_point_has_the_type_of_the_sub_path() {
        let tmp = tempfile::tempdir().unwrap();
        let (volume, target) = (tmp.path().join("vol"), tmp.path().join("target"));
        fs::create_dir_all(volume.join("directory")).unwrap();
        let _listener = std::os::unix::net::UnixListener::bind(volume.join("socket")).unwrap();
        let found = ["socket", "directory", "socket"].map(|name| {
            let bound = bind(&volume, name, &target).and_then(|()| fs::metadata(&target));
            bound.map(|found| found.file_type().is_socket()).map_err(|e| e.to_string())
        });
        mounts::unmount_below(&target).unwrap();
        assert_eq!(found, [Ok(true), Ok(false), Ok(true)]);
    }
}
