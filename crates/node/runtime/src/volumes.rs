//! Volumes declared by an image (`VOLUME` in a Dockerfile): per-container directories that start with the image's
//! content, are writable even with a read-only root filesystem, and are removed with the container.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

use isopod_cri::v1::Mount;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use crate::copies::copy_tree;
use crate::snapshot::open_inside;
use isopod_shim::error::{Context, Error};
use isopod_shim::userns::Users;

/// The directory of image-declared volumes, in a container's directory.
const VOLUMES: &str = "volumes";

/// Creates the volumes that an image declares, except where the pod has its own mount. Returns the target and source of
/// each. On disk, files get the owners that the root filesystem shows.
pub(crate) fn make(
    container_dir: &Path,
    rootfs: &Path,
    paths: &[String],
    mounts: &[Mount],
    users: Option<&Users>,
) -> Result<Vec<(String, PathBuf)>, Error> {
    let mut wanted: BTreeSet<PathBuf> = paths.iter().map(|path| clean(path)).collect();
    for mount in mounts {
        wanted.remove(&clean(&mount.container_path));
    }
    // A fake `/proc` would swallow the writes that confine the container.
    if let Some(path) = wanted.iter().find(|path| path.as_os_str().is_empty() || path.starts_with("proc")) {
        return Err(Error::Invalid(format!("the image declares a volume at /{}", path.display())));
    }
    let mut volumes = Vec::new();
    for path in wanted {
        let dir = container_dir.join(VOLUMES).join(volumes.len().to_string());
        let what = || format!("create image volume {}", path.display());
        std::fs::create_dir_all(&dir).what(what)?;
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&dir, mode).what(what)?;
        match open_inside(File::open(rootfs).what(what)?.as_fd(), &path) {
            Ok(source) => {
                let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
                let source = openat(&source, ".", flags, Mode::empty()).what(what)?;
                copy_tree(source.as_fd(), File::open(&dir).what(what)?.as_fd())?;
            }
            Err(nix::Error::ENOENT) => {
                if let Some(Users { mapping, .. }) = users {
                    std::os::unix::fs::chown(&dir, Some(mapping.uids.first), Some(mapping.gids.first))
                        .what(what)?;
                }
            }
            Err(e) => return Err(e).what(what),
        }
        volumes.push((format!("/{}", path.display()), dir));
    }
    Ok(volumes)
}

/// A path relative to the root, without `.` and `..`.
fn clean(path: &str) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(part) => clean.push(part),
            Component::ParentDir => drop(clean.pop()),
            _ => {}
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_an_image_is_never_filled_from_the_host() {
        let tmp = tempfile::tempdir().unwrap();
        let (rootfs, host) = (tmp.path().join("rootfs"), tmp.path().join("host"));
        for dir in [&rootfs.join("own"), &host] {
            std::fs::create_dir_all(dir).unwrap();
            std::fs::write(dir.join("file"), "").unwrap();
        }
        std::os::unix::fs::symlink(&host, rootfs.join("absolute")).unwrap();
        std::os::unix::fs::symlink("../host", rootfs.join("relative")).unwrap();
        for (path, is_filled) in
            [("/own", true), ("/../host", false), ("/absolute", false), ("/relative", false)]
        {
            let container = tempfile::tempdir().unwrap();
            let volumes = make(container.path(), &rootfs, &[path.to_owned()], &[], None).unwrap();
            assert_eq!(volumes[0].1.join("file").exists(), is_filled, "{path}");
        }
    }

    #[test]
    fn image_declared_volumes_at_root_or_proc_are_refused() {
        let tmp = tempfile::tempdir().unwrap();
        for path in ["/", "/srv/..", "/proc", "/srv/../proc/self"] {
            let paths = [path.to_owned()];
            let error = make(tmp.path(), tmp.path(), &paths, &[], None).unwrap_err().to_string();
            assert!(error.starts_with("the image declares a volume at /"), "{error}");
            let own = [Mount { container_path: path.to_owned(), ..Mount::default() }];
            assert!(make(tmp.path(), tmp.path(), &paths, &own, None).unwrap().is_empty());
        }
    }
}
