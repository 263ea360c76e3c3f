//! Keeps the data directory private to its owner, since it contains keys and the cluster's state.

use crate::{foreign_entries, process};
use anyhow::{Context, Result, bail};
use isopod_host::disk::{self, Disk};
use isopod_host::mounts::Mount;
use isopod_rules::local_volumes::LOCAL_VOLUME_DIR;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The directory of the container runtime and its images, in the data directory.
pub const RUNTIME: &str = "runtime";
/// The directory that marks the data directory of a rootless cluster.
pub const ROOTLESS: &str = "rootless";
/// Bytes that should be free for data; images need more.
pub const FREE_BYTES_MIN: u64 = 1 << 30;
/// Time to wait for another server's lock.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);
/// Entries that isopod creates in a data directory.
const OURS: &[&str] = &[
    isopod_addons::DIRECTORY,
    "etcd",
    "kubelet",
    "lock",
    "manifests",
    "pending-join",
    "pki",
    "registry",
    ROOTLESS,
    "runtime",
    "server.log",
];
/// Files that identify a data directory, unlike names that also occur in /var/lib or /run.
pub const MARKERS: &[&str] = &["lock", "server.log", crate::run_dir::RUN_DIR_FILE];
/// What a fresh file system has.
const NOBODYS: &[&str] = &["lost+found", disk::MARKER];
/// Where a machine records which of its data directories are on other disks.
const DISK_RECORDS: &str = "/var/lib/isopod-disks";
/// Entries without whose disk a server or agent does not start. The registry and the local volumes wait for theirs.
const VITAL: [&str; 2] = ["etcd", "kubelet"];

/// Creates the directory with mode 0700, or restricts an existing one to that mode.
///
/// Fails without changes if it belongs to another user, or if it is accessible to others and holds foreign files: it
/// may be `/tmp`. Also fails if another user has put files into it, or could replace it, and if its disk is not mounted.
pub fn prepare(path: &Path) -> Result<()> {
    require_mounted(path)?;
    if !path.exists() {
        if let Ok(target) = path.read_link() {
            anyhow::ensure!(
                record_of(path).exists(),
                "{} is a symlink to {}, which does not exist: mount its disk, or create the directory",
                path.display(),
                target.display()
            );
            // The record says that the disk is mounted, so it is a new one.
            isopod_pki::make_directory(&path.with_file_name(target))?;
        }
        foreign_entries::require_safe_place(path, false)?;
    }
    isopod_pki::make_directory(path)?;
    restrict(path)?;
    // Again, since others could write until now.
    foreign_entries::refuse(path)?;
    foreign_entries::require_safe_place(path, path.join("lock").exists())
}

fn record_of(path: &Path) -> PathBuf {
    let absolute: PathBuf =
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).components().collect();
    Path::new(DISK_RECORDS)
        .join(absolute.to_string_lossy().trim_start_matches('/').replace('-', "--").replace('/', "-"))
}

fn own_disk(path: &Path) -> Disk {
    // The target of a symlink is missing on a new disk too.
    Disk::new(
        &path.read_link().map_or(path.to_owned(), |target| path.with_file_name(target)),
        record_of(path),
    )
}

fn vital_disks(path: &Path) -> impl Iterator<Item = Disk> {
    [own_disk(path)].into_iter().chain(VITAL.map(|entry| Disk::of(&path.join(entry))))
}

/// Fails if a server or agent has run with the directory, or its store, on a disk that is not mounted now.
pub fn require_mounted(path: &Path) -> Result<(), disk::NotMounted> {
    vital_disks(path).try_for_each(|disk| disk.require())
}

/// Accepts any directory at this path from now on.
pub fn forget_disk(path: &Path) -> Result<()> {
    own_disk(path).forget().with_context(|| format!("failed to update {DISK_RECORDS}"))?;
    // It stays if it has the records of other data directories.
    let _ = std::fs::remove_dir(DISK_RECORDS);
    Ok(())
}

fn restrict(path: &Path) -> Result<()> {
    let metadata = std::fs::metadata(path).with_context(|| format!("failed to stat {}", path.display()))?;
    let (owner, own) = (metadata.uid(), geteuid().as_raw());
    if owner != own {
        bail!(
            "data directory {0} belongs to user {owner}, but isopod runs as user {own}: choose another \
             directory, or change its owner (chown {own} {0})",
            path.display()
        );
    }
    let mode = metadata.mode() & 0o7777;
    if mode & 0o077 == 0 {
        return Ok(());
    }
    if !is_ours(path)? {
        bail!(
            "data directory {0} has mode {mode:04o} and contains files that are not isopod's: choose another \
             directory, or restrict it (chmod 0700 {0})",
            path.display()
        );
    }
    foreign_entries::refuse(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
        .with_context(|| format!("failed to restrict {}", path.display()))
}

/// Locks the data directory against a second server or agent, and records its disks.
pub fn lock(data_dir: &Path) -> Result<Flock<File>> {
    require_mounted(data_dir)?;
    for error in vital_disks(data_dir).filter_map(|disk| disk.remember().err()) {
        // A user other than root, or a rootless server, cannot write below /var/lib.
        if !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) {
            tracing::warn!(%error, "failed to record the disk of the data directory");
        }
    }
    let path = data_dir.join("lock");
    let file = File::create(&path).with_context(|| format!("failed to create {}", path.display()))?;
    // A server that was just killed holds its lock until the kernel has finished tearing it down.
    let until = Instant::now() + LOCK_PATIENCE;
    let mut file = file;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((back, nix::errno::Errno::EWOULDBLOCK)) if Instant::now() < until => {
                file = back;
                process::pause(Duration::from_millis(20));
            }
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => {
                bail!(
                    "data directory {} is in use by another server: `isopod status` shows it, and \
                     `isopod down` stops it",
                    data_dir.display()
                )
            }
            Err((_, error)) => {
                return Err(error).with_context(|| format!("failed to lock {}", path.display()));
            }
        }
    }
}

/// Fails if the user may not enter the directory, which would otherwise look empty, or if another user has put files into it.
pub fn require_entry(path: &Path) -> Result<()> {
    let within = std::fs::metadata(path.join("lock"));
    if within.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        bail!("permission denied for {}: use sudo", path.display());
    }
    foreign_entries::refuse(path)
}

/// Refuses a directory that is not a data directory, before all of it is removed.
pub fn require_ours(path: &Path) -> Result<()> {
    if !path.exists() || MARKERS.iter().any(|marker| path.join(marker).is_file()) {
        return Ok(());
    }
    for entry in std::fs::read_dir(path).with_context(|| format!("failed to list {}", path.display()))? {
        let name = entry.with_context(|| format!("failed to list {}", path.display()))?.file_name();
        // An image import or a standalone kubelet may have left no marker.
        if !OURS.iter().chain(NOBODYS).chain(&["cni", "log", "network"]).any(|known| name == *known) {
            bail!(
                "{} is not a data directory of isopod (it has {name:?}): nothing was removed",
                path.display()
            );
        }
    }
    Ok(())
}

/// The mount points of the administrator's own disks in the data directory, resolved.
pub fn disks(path: &Path) -> Vec<PathBuf> {
    let (Ok(path), Ok(table)) = (path.canonicalize(), isopod_host::mounts::read()) else { return Vec::new() };
    disks_in(&table, &path)
}

/// Those are its entries, and the directory of local volumes or of one volume. The kubelet may bind its own directory to
/// itself; all its other mounts and the runtime's are deeper.
fn disks_in(table: &[Mount], path: &Path) -> Vec<PathBuf> {
    let (around, volumes) = (isopod_host::mounts::containing(table, path), path.join(LOCAL_VOLUME_DIR));
    let is_disk = |mount: &&Mount| {
        let parent = mount.point.parent();
        let is_in_place = parent == Some(path) || mount.point == volumes || parent == Some(&volumes);
        is_in_place && !around.is_some_and(|around| mount.shows_its_place_in(around))
    };
    table.iter().filter(is_disk).map(|mount| mount.point.clone()).collect()
}

/// Fails if one of these entries is a mount point, before a command that would move it aside changes anything.
pub fn require_movable(path: &Path, entries: &[&str]) -> Result<()> {
    require_mounted(path)?;
    match disks(path).into_iter().find(|disk| entries.iter().any(|entry| disk.ends_with(entry))) {
        Some(disk) => bail!(
            "{0} is a mount point and cannot be replaced: run `isopod down`, unmount it, remove {1} if that exists, and run \
             this command again. To use the disk afterwards, run `isopod down` again, set the disk's old files aside, move \
             the new content of {0} to the disk, and mount it",
            disk.display(),
            disk.with_extension("disk").display()
        ),
        None => Ok(()),
    }
}

/// Whether the directory is empty or has one of isopod's entries.
fn is_ours(path: &Path) -> Result<bool> {
    let mut empty = true;
    for entry in std::fs::read_dir(path).with_context(|| format!("failed to list {}", path.display()))? {
        let name = entry.with_context(|| format!("failed to list {}", path.display()))?.file_name();
        if OURS.iter().any(|known| name == *known) {
            return Ok(true);
        }
        empty &= NOBODYS.iter().any(|known| name == *known);
    }
    Ok(empty)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn only_a_data_directory_is_purged() {
        let tmp = tempfile::tempdir().unwrap();
        require_ours(&tmp.path().join("missing")).unwrap();
        for name in ["runtime", "kubelet", "log", "lock"] {
            std::fs::create_dir(tmp.path().join(name)).unwrap();
        }
        require_ours(tmp.path()).unwrap();
        std::fs::create_dir(tmp.path().join("dpkg")).unwrap();
        let error = require_ours(tmp.path()).unwrap_err().to_string();
        assert!(error.contains("is not a data directory of isopod (it has \"dpkg\")"), "{error}");
        std::fs::write(tmp.path().join("server.log"), "").unwrap();
        require_ours(tmp.path()).unwrap();
    }

    #[test]
    fn administrator_mounts_are_distinguished_from_isopods_own() {
        let table = "1 0 8:1 / / rw - ext4 a rw\n\
                     2 1 8:1 /data/kubelet /data/kubelet rw - ext4 a rw\n\
                     3 1 8:2 / /data/etcd rw - ext4 b rw\n\
                     4 2 8:1 /large /data/kubelet/local-volumes rw - ext4 a rw\n\
                     5 2 8:1 /large/pvc /data/kubelet/pods/uid/volumes/local/pvc rw - ext4 a rw\n";
        let disks = disks_in(&isopod_host::mounts::parse(table.as_bytes()), Path::new("/data"));
        assert_eq!(disks, ["/data/etcd", "/data/kubelet/local-volumes"].map(PathBuf::from));
    }

    #[test]
    fn the_data_directory_is_made_private_or_refused() {
        let tmp = tempfile::tempdir().unwrap();
        let open = |name: &str, entry: Option<&str>| {
            let path = tmp.path().join(name);
            std::fs::create_dir(&path).unwrap();
            if let Some(entry) = entry {
                std::fs::create_dir(path.join(entry)).unwrap();
            }
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let fresh = tmp.path().join("a/b");
        prepare(&fresh).unwrap();
        assert_eq!(mode(&fresh), 0o700);
        for (name, entry) in [("empty", None), ("old", Some("pki")), ("disk", Some("lost+found"))] {
            let path = open(name, entry);
            prepare(&path).unwrap();
            assert_eq!(mode(&path), 0o700, "{name}");
        }
        let foreign = open("foreign", Some("photos"));
        let error = prepare(&foreign).unwrap_err().to_string();
        assert!(error.contains("has mode 0755 and contains files that are not isopod's"), "{error}");
        assert_eq!(mode(&foreign), 0o755);
        if geteuid().is_root() {
            let theirs = open("theirs", None);
            std::os::unix::fs::chown(&theirs, Some(12345), None).unwrap();
            let error = prepare(&theirs).unwrap_err().to_string();
            assert!(error.contains("belongs to user 12345, but isopod runs as user 0"), "{error}");
            assert_eq!(mode(&theirs), 0o755);
        }
    }

    #[test]
    fn a_dangling_symlink_is_refused_by_its_target() {
        let tmp = tempfile::tempdir().unwrap();
        let link = tmp.path().join("data");
        std::os::unix::fs::symlink("disk/isopod", &link).unwrap();
        let error = prepare(&link).unwrap_err().to_string();
        assert!(error.contains("data is a symlink to disk/isopod, which does not exist"), "{error}");
    }

    #[test]
    fn a_new_directory_is_refused_where_others_could_replace_it() {
        let tmp = tempfile::tempdir().unwrap();
        let [used, new] = ["used", "new"].map(|name| tmp.path().join(name));
        prepare(&used).unwrap();
        // As under umask 000.
        std::fs::write(used.join("lock"), "").unwrap();
        std::fs::set_permissions(used.join("lock"), std::fs::Permissions::from_mode(0o666)).unwrap();
        prepare(&used).unwrap();
        std::fs::set_permissions(tmp.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
        prepare(&used).unwrap();
        assert!(format!("{:#}", prepare(&new).unwrap_err()).contains("chmod go-w"));
        assert!(!new.exists());
    }
}
