//! Directories for PersistentVolumes of the `local` storage class.
//!
//! They are stored under one root, which no API object can escape: each is named after its volume, and the name is a
//! single path component.
//!
//! Beside the root, one file for each volume names its claim. It shows that the node has had the volume, even if the root
//! is a disk that is not mounted, and lets commands name the claim while the node is stopped. While that disk is missing,
//! no volume is created, and none counts as removed.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use isopod_dir_tree::transfer::Incoming;
use isopod_host::disk::Disk;

use super::mounts;

/// The directory beside the root that names the claims.
const CLAIMS: &str = "local-volume-claims";

/// A volume's directory on this node.
#[derive(Debug, PartialEq, Eq)]
pub struct LocalVolume {
    /// The directory, which has the name of the PersistentVolume.
    pub path: PathBuf,
    /// The claim that last used it, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
}

/// The volumes below `root`, sorted by name.
///
/// # Errors
/// The root exists, but cannot be listed.
pub fn list(root: &Path) -> io::Result<Vec<LocalVolume>> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut volumes = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if let Some(name) = name_of(root, &path).filter(|name| *name != "lost+found") {
            let claim = fs::read_to_string(claim_file(root, name)).ok().map(|text| text.trim().to_owned());
            volumes.push(LocalVolume { path, claim });
        }
    }
    volumes.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(volumes)
}

/// The name of the volume at `path`, if that is one of the root's.
pub(super) fn name_of<'a>(root: &Path, path: &'a Path) -> Option<&'a str> {
    path.strip_prefix(root).ok()?.to_str().filter(|name| place(root, name).is_some())
}

pub(crate) fn claim_file(root: &Path, name: &str) -> PathBuf {
    root.with_file_name(CLAIMS).join(name)
}

/// Prepares the directory of a volume for `claim`, and sets a quota if the file system supports it. Returns whether a
/// quota is set.
///
/// A missing directory is created only if the volume `is_new` and this node has never had it. Otherwise it stays missing.
pub(super) fn prepare(root: &Path, name: &str, claim: &str, is_new: bool, bytes: u64) -> io::Result<bool> {
    let (path, record) = (root.join(name), claim_file(root, name));
    Disk::of(root).require()?;
    if !path.try_exists()? {
        if !is_new || record.try_exists()? {
            return Ok(false);
        }
        make(root, name, &path)?;
    }
    // A full disk must not keep a pod from its data.
    if let Err(error) = record_claim(&record, claim).and_then(|()| Disk::of(root).remember()) {
        tracing::warn!(volume = name, %error, "failed to record the claim of a local volume");
    }
    isopod_dir_tree::limit(fs::File::open(path)?, bytes).or_else(|error| {
        tracing::warn!(volume = name, %error, "failed to set quota on local volume");
        Ok(false)
    })
}

fn record_claim(record: &Path, claim: &str) -> io::Result<()> {
    let line = format!("{claim}\n");
    if fs::read_to_string(record).is_ok_and(|known| known == line) {
        return Ok(());
    }
    record.parent().map_or(Ok(()), fs::create_dir_all)?;
    isopod_files::atomic::write(record, line, isopod_files::atomic::Options::PRIVATE)
}

/// The directory is world-writable like an `emptyDir`, because the pod's user is not known yet.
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
    let path = directory(root, name)?;
    Disk::of(root).require()?;
    mounts::remove_tree(&incoming_directory(root, name))?;
    // A partly removed directory must not pass for a volume. It is moved into a directory of the node's own, which
    // accepts its entries whatever quotas a container has given them.
    let old = root.join(format!(".old-{name}"));
    mounts::remove_tree(&old)?;
    match fs::remove_file(claim_file(root, name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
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

/// The directory of a volume, whether or not it exists.
///
/// # Errors
/// The name is not one of a volume.
pub fn directory(root: &Path, name: &str) -> io::Result<PathBuf> {
    place(root, name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "invalid volume name"))
}

/// The free space for volumes, whether or not the root exists yet.
pub fn available_bytes(root: &Path) -> Option<u64> {
    let found = root.ancestors().find_map(|path| nix::sys::statvfs::statvfs(path).ok())?;
    Some(found.blocks_available().saturating_mul(found.fragment_size()))
}

/// Where a volume is until it has arrived whole.
pub(crate) fn incoming_directory(root: &Path, name: &str) -> PathBuf {
    root.join(format!(".incoming-{name}"))
}

/// Begins or continues a transfer that is to become the [`directory`] of a volume.
///
/// # Errors
/// The name is invalid, another transfer is writing the volume, or the disk fails.
pub fn receive(root: &Path, name: &str, transfer: &str, capacity_bytes: Option<u64>) -> io::Result<Incoming> {
    directory(root, name)?;
    Disk::of(root).require()?;
    fs::DirBuilder::new().recursive(true).mode(0o711).create(root)?;
    Disk::of(root).remember()?;
    let incoming = Incoming::open(&incoming_directory(root, name), transfer)?;
    // A quota can be given only to an empty directory.
    let limit = |bytes| isopod_dir_tree::limit(fs::File::open(incoming.tree())?, bytes);
    if let Some(Err(error)) = capacity_bytes.map(limit) {
        tracing::warn!(volume = name, %error, "failed to set quota on local volume");
    }
    Ok(incoming)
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
    fn local_volume_operations_stay_inside_the_root() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().join("volumes");
        let outside = tmp.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("f"), "").unwrap();
        prepare(&root, "pvc-1", "shop/data", true, 1 << 20).unwrap();
        assert_eq!(fs::metadata(root.join("pvc-1")).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(root.join("pvc-1/data"), "rows").unwrap();
        prepare(&root, "pvc-1", "shop/data", true, 1 << 20).unwrap();
        assert!(root.join("pvc-1/data").exists(), "what is there stays");
        for path in [root.join("../made"), root.join("a/b"), root.join(".hidden"), tmp.path().join("made")] {
            assert_eq!(name_of(&root, &path), None, "{}", path.display());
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

    #[test]
    fn a_missing_directory_is_created_only_once() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path().join("volumes");
        let exists_after = |is_new| {
            prepare(&root, "pvc-1", "shop/data", is_new, 1 << 20).unwrap();
            root.join("pvc-1").exists()
        };
        assert!(!exists_after(false), "the cluster knows that it had a directory");
        assert!(exists_after(true));
        let volume = LocalVolume { path: root.join("pvc-1"), claim: Some("shop/data".into()) };
        assert_eq!(list(&root).unwrap(), [volume]);
        // As if the root's disk were not mounted.
        fs::remove_dir_all(&root).unwrap();
        assert!(!exists_after(true), "the node knows that it had the directory");
        assert_eq!(list(&root).unwrap(), []);
    }
}
