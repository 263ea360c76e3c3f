//! Directories for PersistentVolumes of the `local` storage class.
//!
//! They are stored under one root, which no API object can escape: each is named after its volume, and the name is a
//! single path component.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use super::mounts;

/// Creates the directory of a local volume if `path` is below `root` and missing, and sets a quota if the file system
/// supports it. Returns whether a quota is set. The directory is world-writable like an `emptyDir`, because the pod's
/// user is not known yet.
pub(crate) fn prepare(root: &Path, path: &Path, bytes: u64) -> io::Result<bool> {
    let Some(name) = path.strip_prefix(root).ok().and_then(|name| name.to_str()) else { return Ok(false) };
    if place(root, name).is_none() {
        return Ok(false);
    }
    if !path.exists() {
        make(root, name, path)?;
    }
    isopod_dir_tree::limit(fs::File::open(path)?, bytes).or_else(|error| {
        tracing::warn!(volume = name, %error, "failed to set quota on local volume");
        Ok(false)
    })
}

fn make(root: &Path, name: &str, path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(root)?;
    // Set the mode before renaming, so that a crash cannot leave a volume that pods cannot write.
    let new = root.join(format!(".new-{name}"));
    match fs::create_dir(&new) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    fs::set_permissions(&new, fs::Permissions::from_mode(0o777))?;
    fs::rename(&new, path)?;
    fs::File::open(root)?.sync_all()
}

/// Removes the directory of a volume with all that is in it.
pub(crate) fn remove(root: &Path, name: &str) -> io::Result<()> {
    let Some(path) = place(root, name) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid volume name"));
    };
    // A partly removed directory must not pass for a volume. It is moved into a directory of the node's own, which
    // accepts its entries whatever quotas a container has given them.
    let old = root.join(format!(".old-{name}"));
    mounts::remove_tree(&old)?;
    if fs::symlink_metadata(&path).is_err() {
        return Ok(());
    }
    fs::create_dir(&old)?;
    match fs::rename(&path, old.join("volume")) {
        // A rootless overlay, as in the copy of a local cluster, cannot rename a directory of its lower layer.
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => mounts::remove_tree(&path)?,
        moved => moved?,
    }
    mounts::remove_tree(&old)
}

fn place(root: &Path, name: &str) -> Option<PathBuf> {
    let mut parts = Path::new(name).components();
    let single =
        matches!((parts.next(), parts.next()), (Some(Component::Normal(part)), None) if part == name);
    (single && !name.starts_with('.')).then(|| root.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn nothing_leads_out_of_the_root() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().join("volumes");
        let outside = tmp.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("f"), "").unwrap();
        prepare(&root, &root.join("pvc-1"), 1 << 20).unwrap();
        assert_eq!(fs::metadata(root.join("pvc-1")).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(root.join("pvc-1/data"), "rows").unwrap();
        prepare(&root, &root.join("pvc-1"), 1 << 20).unwrap();
        assert!(root.join("pvc-1/data").exists(), "what is there stays");
        for path in [root.join("../made"), root.join("a/b"), root.join(".hidden"), tmp.path().join("made")] {
            prepare(&root, &path, 1 << 20).unwrap();
            assert!(!path.exists(), "{}", path.display());
        }
        for name in ["", ".", "..", "../outside", "a/b", "/", ".old-pvc-1"] {
            assert!(remove(&root, name).is_err(), "{name:?}");
        }
        symlink(&outside, root.join("pvc-1/link")).unwrap();
        // Leftovers of an interrupted removal.
        fs::create_dir_all(root.join(".old-pvc-1/a")).unwrap();
        remove(&root, "pvc-1").unwrap();
        remove(&root, "pvc-1").unwrap();
        assert!(fs::read_dir(&root).unwrap().next().is_none() && outside.join("f").exists());
    }
}
