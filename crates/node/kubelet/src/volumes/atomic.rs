//! Files of ConfigMaps, Secrets and projections, replaced all at once.
//!
//! Layout as upstream's: payload in a directory named after the time, `..data` a symlink to it, and for each
//! top-level name a symlink `name -> ..data/name`. An update writes a new directory and renames one symlink,
//! so a reader sees the old or the new state and never a mixture.
//!
//! Mount points for nested volumes are real directories and files beside those symlinks, because a mount inside the
//! payload directory would go away with it. Unlike upstream's, they hide no keys: a directory holds symlinks to the
//! keys below it, and a file is kept a copy of its key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::mounts;
use super::payload_hold::{DATA, PayloadHold};

const DATA_TMP: &str = "..data_tmp";

/// Held while visible entries are changed: an update and the start of a container may do so at the same time.
static VISIBLE: Mutex<()> = Mutex::new(());

/// One file.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) data: Vec<u8>,
    pub(crate) mode: u32,
    /// The owner, if it is not the kubelet's user.
    pub(crate) uid: Option<u32>,
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "File({} bytes, {:o})", self.data.len(), self.mode)
    }
}

/// Relative path to file.
pub(crate) type Payload = BTreeMap<String, File>;

/// Makes `dir` hold exactly `payload`. Returns whether the payload changed.
pub(crate) fn write(dir: &Path, payload: &Payload, gid: Option<u32>, now: Timestamp) -> io::Result<bool> {
    let mut cleaned = BTreeMap::new();
    for (path, file) in payload {
        let path = clean(path);
        check(&path)?;
        cleaned.insert(path, file);
    }
    let payload = &cleaned;
    // Its end removes the previous payload, unless a container is starting with that.
    let _hold = PayloadHold::new(dir);
    if let Ok(target) = fs::read_link(dir.join(DATA))
        && same(&dir.join(target), payload)?
    {
        // A crash may have come between the payload and its symlinks.
        let _visible = VISIBLE.lock();
        return link(dir, Path::new("")).map(|()| false);
    }
    let (name, fresh) = fresh_dir(dir, now)?;
    fill(&fresh, payload, gid)?;
    let tmp = dir.join(DATA_TMP);
    let _ = fs::remove_file(&tmp);
    symlink(&name, &tmp)?;
    fs::rename(&tmp, dir.join(DATA))?;
    let _visible = VISIBLE.lock();
    link(dir, Path::new("")).map(|()| true)
}

/// Whether nothing has been deleted from `dir` since [`write`], which creates `..data` after the payload.
pub(super) fn is_intact(dir: &Path) -> bool {
    fn is_older(directory: &Path, time: SystemTime) -> io::Result<bool> {
        let mut is_so = directory.metadata()?.modified()? <= time;
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            is_so &= !entry.file_type()?.is_dir() || is_older(&entry.path(), time)?;
        }
        Ok(is_so)
    }
    let data = dir.join(DATA);
    let check = || -> io::Result<bool> {
        for key in fs::read_dir(&data)? {
            dir.join(key?.file_name()).symlink_metadata()?;
        }
        is_older(&data, data.symlink_metadata()?.modified()?)
    };
    check().unwrap_or(false)
}

/// The path without `.` components and redundant slashes.
fn clean(path: &str) -> String {
    let parts: PathBuf = Path::new(path).components().filter(|part| *part != Component::CurDir).collect();
    parts.to_string_lossy().into_owned()
}

/// Refuses paths that could leave the directory, or that the layout needs for itself.
fn check(path: &str) -> io::Result<()> {
    let bad = |why: &str| Err(io::Error::new(io::ErrorKind::InvalidInput, format!("path {path:?}: {why}")));
    if path.is_empty() || path.len() > 4096 {
        return bad("must have 1 to 4096 bytes");
    }
    if path.starts_with("..") {
        return bad("must not start with \"..\"");
    }
    let plain = Path::new(path).components().all(|c| matches!(c, Component::Normal(n) if n.len() <= 255));
    if plain { Ok(()) } else { bad("must be relative, without \"..\"") }
}

/// The type of a mount point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MountPoint {
    Directory,
    File,
}

/// Creates a mount point at the relative `path` in the volume `dir`. It stays through updates.
pub(super) fn create_mount_point(dir: &Path, path: &Path, kind: MountPoint) -> io::Result<()> {
    check(&path.to_string_lossy())?;
    let _visible = VISIBLE.lock();
    let mut done = PathBuf::new();
    for part in path.components() {
        done.push(part);
        let entry = dir.join(&done);
        if is_link_to_key(dir, &done) {
            fs::remove_file(&entry)?;
        }
        let (created, mode) = match kind {
            MountPoint::File if done == path => (fs::File::create_new(&entry).map(drop), 0o644),
            _ => (fs::create_dir(&entry), 0o755),
        };
        match created {
            Ok(()) => fs::set_permissions(&entry, fs::Permissions::from_mode(mode))?,
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && !entry.is_symlink() => {}
            Err(e) => return Err(e),
        }
    }
    link(dir, Path::new(""))
}

/// Where a `subPath` of the volume `dir` is to be bound from: the payload if it has the path, since a mount point may
/// have taken the place of the visible symlink.
pub(crate) fn payload_path(dir: &Path, sub_path: String) -> String {
    let in_payload = format!("{DATA}/{sub_path}");
    if check(&sub_path).is_ok() && dir.join(&in_payload).exists() { in_payload } else { sub_path }
}

/// The target of the symlink for the key, or directory of keys, at the relative `path`.
fn link_target(path: &Path) -> PathBuf {
    let up: PathBuf = path.components().skip(1).map(|_| Component::ParentDir).collect();
    up.join(DATA).join(path)
}

fn is_link_to_key(dir: &Path, path: &Path) -> bool {
    fs::read_link(dir.join(path)).is_ok_and(|target| target == link_target(path))
}

/// Makes the real directory at the relative path `below` show what the payload has there.
fn link(dir: &Path, below: &Path) -> io::Result<()> {
    let mut missing = BTreeSet::new();
    match fs::read_dir(dir.join(DATA).join(below)) {
        Ok(keys) => {
            for key in keys {
                missing.insert(below.join(key?.file_name()));
            }
        }
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
        Err(e) => return Err(e),
    }
    for entry in fs::read_dir(dir.join(below))? {
        let entry = entry?;
        let path = below.join(entry.file_name());
        if path.as_os_str().as_bytes().starts_with(b"..") {
            continue;
        }
        let (is_key, kind) = (missing.remove(&path), entry.file_type()?);
        if kind.is_symlink() {
            if !is_key && is_link_to_key(dir, &path) {
                fs::remove_file(entry.path())?;
            }
        } else if mounts::is_mount_point(&entry.path()) {
            // With bidirectional propagation the nested volume appears here, and its content must not be touched.
        } else if kind.is_dir() {
            link(dir, &path)?;
        } else if kind.is_file() {
            copy_in_place(&dir.join(DATA).join(&path), &entry.path())?;
        }
    }
    missing.iter().try_for_each(|path| symlink(link_target(path), dir.join(path)))
}

/// Gives a file that is a mount point the content of its key, for containers that mount nothing on it. Replacing the
/// file would detach the mount.
fn copy_in_place(key: &Path, file: &Path) -> io::Result<()> {
    let found = fs::metadata(key).ok().filter(fs::Metadata::is_file);
    let data = if found.is_some() { fs::read(key)? } else { Vec::new() };
    if let Some(found) = found {
        chown(file, Some(found.uid()), Some(found.gid()))?;
        fs::set_permissions(file, found.permissions())?;
    }
    if fs::read(file)? == data {
        return Ok(());
    }
    // In a sticky directory, `fs.protected_regular` refuses `O_CREAT` on another user's file.
    io::Write::write_all(&mut fs::OpenOptions::new().write(true).truncate(true).open(file)?, &data)
}

fn fresh_dir(dir: &Path, now: Timestamp) -> io::Result<(String, PathBuf)> {
    let stamp = now.to_zoned(jiff::tz::TimeZone::UTC).strftime("..%Y_%m_%d_%H_%M_%S").to_string();
    // Two updates within a second must not share a directory.
    for n in (now.subsec_nanosecond().unsigned_abs())..u32::MAX {
        let name = format!("{stamp}.{n}");
        let path = dir.join(&name);
        match fs::create_dir(&path) {
            Ok(()) => {
                fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
                return Ok((name, path));
            }
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(e),
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

fn fill(root: &Path, payload: &BTreeMap<String, &File>, gid: Option<u32>) -> io::Result<()> {
    if gid.is_some() {
        chown(root, None, gid)?;
        fs::set_permissions(root, fs::Permissions::from_mode(0o2755))?;
    }
    for (path, file) in payload {
        let full = root.join(path);
        let mut parent = root.to_path_buf();
        for part in Path::new(path).parent().into_iter().flat_map(Path::components) {
            parent.push(part);
            match fs::create_dir(&parent) {
                Ok(()) => {
                    fs::set_permissions(&parent, fs::Permissions::from_mode(0o755))?;
                    if gid.is_some() {
                        chown(&parent, None, gid)?;
                        fs::set_permissions(&parent, fs::Permissions::from_mode(0o2755))?;
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(e),
            }
        }
        let mut out = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&full)?;
        io::Write::write_all(&mut out, &file.data)?;
        if file.uid.is_some() || gid.is_some() {
            chown(&full, file.uid, gid)?;
        }
        // The `fsGroup` must be able to read the file.
        let mode = if gid.is_some() { file.mode | 0o440 } else { file.mode };
        out.set_permissions(fs::Permissions::from_mode(mode & 0o7777))?;
    }
    Ok(())
}

fn same(root: &Path, payload: &BTreeMap<String, &File>) -> io::Result<bool> {
    let (mut count, mut is_same) = (0, root.try_exists()?);
    isopod_dir_tree::for_each_file(root, &mut |entry, metadata| {
        count += 1;
        let path = entry.path();
        is_same = match payload.get(&*path.strip_prefix(root).unwrap_or(&path).to_string_lossy()) {
            Some(file) if is_same => {
                metadata.len() == file.data.len() as u64 && fs::read(&path)? == file.data
            }
            _ => false,
        };
        Ok(())
    })?;
    Ok(is_same && count == payload.len())
}

#[cfg(test)]
mod tests {
    use nix::fcntl::AT_FDCWD;
    use nix::sys::stat::{UtimensatFlags, utimensat};
    use nix::sys::time::TimeSpec;

    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        files
            .iter()
            .map(|(p, d)| ((*p).to_owned(), File { data: d.as_bytes().to_vec(), mode: 0o640, uid: None }))
            .collect()
    }

    #[test]
    fn payload_is_swapped_atomically_and_only_when_changed() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path();
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        assert!(write(dir, &payload(&[("a", "1"), ("d/b", "2")]), None, now).unwrap());
        assert!(!write(dir, &payload(&[("a", "1"), ("d/b", "2")]), None, now).unwrap());
        assert_eq!(fs::read_to_string(dir.join("d/b")).unwrap(), "2");
        assert_eq!(fs::read_link(dir.join("a")).unwrap(), Path::new("..data/a"));
        assert!(write(dir, &payload(&[("a", "3"), ("c", "")]), None, now).unwrap());
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "3");
        assert!(!dir.join("d").exists() && dir.join("c").exists());
        assert_eq!(fs::metadata(dir.join("a")).unwrap().permissions().mode() & 0o777, 0o640);
        // One payload directory, `..data`, and the two names.
        assert_eq!(fs::read_dir(dir).unwrap().count(), 4);
    }

    #[test]
    fn any_deletion_is_noticed_and_undone_by_the_next_write() {
        for deleted in ["a", "d", "d/b", "..data", "..data/a", "..data/d", "..data/"] {
            let tmp = tempfile::tempdir().unwrap();
            let (dir, files) = (tmp.path(), payload(&[("a", "1"), ("d/b", "2")]));
            write(dir, &files, None, Timestamp::UNIX_EPOCH).unwrap();
            assert!(is_intact(dir));
            // The deletion must not be in the same tick of the clock as the write.
            let long_ago = TimeSpec::new(1, 0);
            for path in ["..data/d", "..data/.", "..data"].map(|path| dir.join(path)) {
                utimensat(AT_FDCWD, &path, &long_ago, &long_ago, UtimensatFlags::NoFollowSymlink).unwrap();
            }
            assert!(is_intact(dir));
            let path = dir.join(deleted);
            let path = if deleted.ends_with('/') { path.canonicalize().unwrap() } else { path };
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
            assert!(!is_intact(dir), "{deleted}");
            write(dir, &files, None, Timestamp::UNIX_EPOCH).unwrap();
            assert!(is_intact(dir), "{deleted}");
            assert_eq!(["a", "d/b"].map(|file| fs::read_to_string(dir.join(file)).unwrap()), ["1", "2"]);
        }
    }

    /// Needs root, as the kubelet does.
    #[test]
    fn the_fs_group_may_only_read() {
        let tmp = tempfile::tempdir().unwrap();
        write(tmp.path(), &payload(&[("d/b", "")]), Some(2000), Timestamp::UNIX_EPOCH).unwrap();
        let modes =
            [DATA, "d", "d/b"].map(|path| fs::metadata(tmp.path().join(path)).unwrap().mode() & 0o7777);
        assert_eq!(modes, [0o2755, 0o2755, 0o640]);
    }

    #[test]
    fn empty_reserved_and_escaping_paths_are_refused() {
        let tmp = tempfile::tempdir().unwrap();
        for path in ["../x", "/x", "a/../../x", "..data", "./..data", ".", ""] {
            assert!(
                write(tmp.path(), &payload(&[(path, "")]), None, Timestamp::UNIX_EPOCH).is_err(),
                "{path}"
            );
        }
    }

    #[test]
    fn mount_points_survive_updates_and_hide_no_keys() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path();
        let update =
            |files: &[(&str, &str)]| write(dir, &payload(files), None, Timestamp::UNIX_EPOCH).unwrap();
        let read = |path: &str| fs::read_to_string(dir.join(path)).ok();
        let points =
            [("inner", MountPoint::Directory), ("d/inner", MountPoint::Directory), ("a", MountPoint::File)];
        let inodes = || points.map(|(path, _)| fs::symlink_metadata(dir.join(path)).unwrap().ino());
        update(&[("a", "1"), ("d/b", "2")]);
        for (path, kind) in points.iter().chain(&points) {
            create_mount_point(dir, Path::new(path), *kind).unwrap();
        }
        let before = inodes();
        assert!(!update(&[("a", "1"), ("d/b", "2")]));
        assert_eq!([read("a"), read("d/b")], [Some("1".into()), Some("2".into())]);
        assert_eq!(fs::metadata(dir.join("a")).unwrap().mode() & 0o777, 0o640);
        assert!(update(&[("a", "3"), ("d/c", "4")]));
        assert_eq!([read("a"), read("d/c")], [Some("3".into()), Some("4".into())]);
        assert!(!dir.join("d/b").is_symlink());
        assert_eq!(["d", "other"].map(|path| payload_path(dir, path.into())), ["..data/d", "other"]);
        assert!(update(&[]));
        assert_eq!((read("a"), inodes()), (Some(String::new()), before));
        for path in ["../out", "..data/x", "a/below-a-file"] {
            assert!(create_mount_point(dir, Path::new(path), MountPoint::Directory).is_err(), "{path}");
        }
    }

    #[test]
    fn paths_are_cleaned() {
        let tmp = tempfile::tempdir().unwrap();
        let files = payload(&[("./a", "1"), ("b/", "2"), ("d//./c", "3")]);
        let changed = [(); 2].map(|()| write(tmp.path(), &files, None, Timestamp::UNIX_EPOCH).unwrap());
        assert_eq!(changed, [true, false]);
        assert_eq!(
            ["a", "b", "d/c"].map(|path| fs::read_to_string(tmp.path().join(path)).unwrap()),
            ["1", "2", "3"]
        );
    }
}
