//! Mount points for volumes that are mounted inside a ConfigMap, Secret, downwardAPI or projected volume.
//!
//! Those volumes are mounted read-only, so the runtime cannot create a mount point in them. Upstream creates
//! directories when it sets the outer volume up (`MakeNestedMountpoints`). Here they are created just before the
//! container, when the type of the inner mount is known, so a single file can be mounted too.
//!
//! Unlike upstream, a nested mount hides none of the outer volume's keys, so that all stay readable.

use std::fs;
use std::path::{Path, PathBuf};

use isopod_cri::v1;

use super::Error;
use super::atomic::{self, MountPoint};
use crate::blocking;

/// A mount whose mount point is inside another volume.
#[derive(Debug, PartialEq, Eq)]
struct NestedMount {
    /// Host path of the outer volume.
    outer: PathBuf,
    /// The mount point, relative to the outer volume.
    path: PathBuf,
    /// Host path of what is mounted; empty for an image volume.
    source: PathBuf,
}

/// Creates the mount points that a container's `mounts` need in the volumes at the host paths `projected`.
///
/// # Errors
/// The text for a `CreateContainerConfigError`.
pub(crate) async fn create_mount_points(mounts: &[v1::Mount], projected: &[&Path]) -> Result<(), Error> {
    let nested = find(mounts, projected);
    if nested.is_empty() {
        return Ok(());
    }
    blocking::run(move || {
        nested.iter().try_for_each(|NestedMount { outer, path, source }| {
            // The runtime creates a missing source as a directory.
            let is_file = fs::metadata(source).is_ok_and(|found| !found.is_dir());
            let kind = if is_file { MountPoint::File } else { MountPoint::Directory };
            atomic::create_mount_point(outer, path, kind)
                .map_err(|source| Error::CreateNestedMountPoint { path: outer.join(path), source })
        })
    })
    .await
}

/// The mounts whose closest enclosing mount is one of `projected`.
fn find(mounts: &[v1::Mount], projected: &[&Path]) -> Vec<NestedMount> {
    let nested = |inner: &v1::Mount| {
        let enclosing = mounts.iter().filter_map(|outer| {
            let path = Path::new(&inner.container_path).strip_prefix(&outer.container_path).ok()?;
            (!path.as_os_str().is_empty()).then_some((Path::new(&outer.host_path), path))
        });
        let (outer, path) = enclosing.min_by_key(|(_, path)| path.components().count())?;
        projected.contains(&outer).then(|| NestedMount {
            outer: outer.to_owned(),
            path: path.to_owned(),
            source: PathBuf::from(&inner.host_path),
        })
    };
    mounts.iter().filter_map(nested).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_belongs_to_the_closest_enclosing_volume() {
        let mounts = [
            ("/conf/a/b", "/secret"),
            ("/conf/", "/config"),
            ("/conf/a/b/c", "/empty"),
            ("/conf/a/b/c/d", "/other"),
            ("/conf-2", "/other"),
        ]
        .map(|(at, host)| v1::Mount {
            container_path: at.into(),
            host_path: host.into(),
            ..v1::Mount::default()
        });
        let nested = |outer: &str, path: &str, source: &str| NestedMount {
            outer: outer.into(),
            path: path.into(),
            source: source.into(),
        };
        assert_eq!(
            find(&mounts, &[Path::new("/config"), Path::new("/secret")]),
            [nested("/config", "a/b", "/secret"), nested("/secret", "c", "/empty")]
        );
    }
}
