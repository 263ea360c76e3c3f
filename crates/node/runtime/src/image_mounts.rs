//! Image volumes: other images that a container mounts read-only.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use isopod_cri::v1::ContainerConfig;
use isopod_dir_tree::open_confined;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag};

use crate::images::{ImageStore, NodeImages};
use crate::selinux::Labels;
use crate::snapshot::Layers;
use isopod_shim::error::{Context, Error};

/// The directory of the mount points, in a container's directory.
pub(crate) const IMAGES: &str = "images";

/// Checks the image volumes of a new container, and records the ID of each image for the container's status.
pub(crate) fn resolve(images: &NodeImages, config: &mut ContainerConfig) -> Result<(), Error> {
    for mount in &mut config.mounts {
        let Some(wanted) = &mut mount.image else { continue };
        if !mount.readonly || !mount.host_path.is_empty() {
            return Err(Error::Invalid(format!(
                "image volume at {} must be read-only and have no host path",
                mount.container_path
            )));
        }
        wanted.image_ref = images.get(&wanted.image)?.1.id;
    }
    Ok(())
}

/// Mounts the resolved image volumes below the container's directory. Returns the target and source of each.
pub(crate) fn mount<'a>(
    images: &'a NodeImages,
    dir: &Path,
    layers: &dyn Fn(&'a ImageStore) -> Result<Layers<'a>, Error>,
    config: &ContainerConfig,
    labels: Option<&Labels>,
) -> Result<Vec<(String, PathBuf)>, Error> {
    let mut mounts = Vec::new();
    for (i, mount) in config.mounts.iter().enumerate() {
        let Some(wanted) = &mount.image else { continue };
        let (store, image) = images.get(&wanted.image_ref)?;
        let root = dir.join(IMAGES).join(i.to_string());
        layers(store)?.mount_read_only(&image, &root, labels)?;
        let source = match mount.image_sub_path.as_str() {
            "" => root,
            path => sub_path(&root, path)?,
        };
        mounts.push((mount.container_path.clone(), source));
    }
    Ok(mounts)
}

/// Resolves a path in a mounted image, following symlinks as if `root` were `/`. The image is read-only, so the result
/// stays valid.
fn sub_path(root: &Path, path: &str) -> Result<PathBuf, Error> {
    // The CRI's prefix for this error, which the kubelet counts.
    let what = || format!("ImageVolumeMountFailed: failed to ensure image subpath {path:?}");
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let found = open_confined(File::open(root).verbatim(what)?, path, how).verbatim(what)?;
    std::fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd())).verbatim(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_in_a_sub_path_stay_inside_the_image() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap().join("image");
        std::fs::create_dir_all(root.join("usr/bin")).unwrap();
        std::fs::create_dir(dir.path().join("outside")).unwrap();
        for (link, target) in [("bin", "usr/bin"), ("absolute", "/usr"), ("up", "../outside")] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        for path in ["usr/bin", "bin", "absolute/bin"] {
            assert_eq!(sub_path(&root, path).unwrap(), root.join("usr/bin"), "{path}");
        }
        for path in ["up", "../outside", "missing"] {
            let error = sub_path(&root, path).unwrap_err().to_string();
            assert!(error.starts_with("ImageVolumeMountFailed: "), "{error}");
        }
    }
}
