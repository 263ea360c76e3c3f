//! Remembers that a directory is on a disk of its own, so that the directory below an unused mount point is not taken for
//! it.
//!
//! A record outside the directory names the mount point, and so does a marker in it. The directory is accepted if that
//! mount point is in use, which allows a new disk, or if the marker is there, which allows a move to another disk.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::mounts::{self, Mount};

/// The file in the directory.
pub const MARKER: &str = ".isopod-disk";

/// A directory that may be on a disk of its own, and the file that records that.
#[derive(Debug, Clone)]
pub struct Disk {
    directory: PathBuf,
    record: PathBuf,
}

/// A directory's disk is not where it was.
#[derive(Debug, thiserror::Error)]
#[error(
    "the disk of {directory} is not mounted at {point}: mount the disk, or, only if its data is gone for good, remove {record}"
)]
pub struct NotMounted {
    directory: PathBuf,
    point: PathBuf,
    record: PathBuf,
}

impl From<NotMounted> for io::Error {
    fn from(error: NotMounted) -> Self {
        Self::other(error)
    }
}

impl Disk {
    /// A directory whose record is the file `record`.
    pub fn new(directory: &Path, record: PathBuf) -> Self {
        Self { directory: directory.to_owned(), record }
    }

    /// A directory whose record is beside it, with the extension `disk`.
    pub fn of(directory: &Path) -> Self {
        Self::new(directory, directory.with_extension("disk"))
    }

    /// Checks that the directory is not a stand-in for the one that [`Self::remember`] has seen.
    ///
    /// # Errors
    /// Its disk is not mounted.
    pub fn require(&self) -> Result<(), NotMounted> {
        let Some(point) = read(&self.record) else { return Ok(()) };
        let is_recorded = |found: Option<PathBuf>| found.as_ref() == Some(&point);
        if is_recorded(read(&self.directory.join(MARKER))) || is_recorded(self.mount_point().ok().flatten()) {
            return Ok(());
        }
        Err(NotMounted { directory: self.directory.clone(), point, record: self.record.clone() })
    }

    /// Records where the directory is, which must exist and have passed [`Self::require`].
    ///
    /// # Errors
    /// The mount table cannot be read, or a file cannot be written.
    pub fn remember(&self) -> io::Result<()> {
        let Some(point) = self.mount_point()? else { return self.forget() };
        // The marker first, since a record without it refuses a moved directory.
        for file in [&self.directory.join(MARKER), &self.record] {
            if read(file).as_ref() != Some(&point) {
                file.parent().map_or(Ok(()), fs::create_dir_all)?;
                isopod_files::atomic::write(
                    file,
                    point.as_os_str().as_bytes(),
                    isopod_files::atomic::Options::PRIVATE,
                )?;
            }
        }
        Ok(())
    }

    /// Accepts any directory from now on.
    ///
    /// # Errors
    /// The record cannot be removed.
    pub fn forget(&self) -> io::Result<()> {
        if self.record.exists() { fs::remove_file(&self.record) } else { Ok(()) }
    }

    /// The mount point that the directory depends on and the record does not.
    fn mount_point(&self) -> io::Result<Option<PathBuf>> {
        let resolved = |path: &Path| path.ancestors().find_map(|path| path.canonicalize().ok());
        let table = mounts::read()?;
        let disk = resolved(&self.directory).and_then(|directory| disk_of(&table, &directory));
        let apart =
            disk.zip(resolved(&self.record)).filter(|(disk, record)| !record.starts_with(&disk.point));
        Ok(apart.map(|(disk, _)| disk.point.clone()))
    }
}

/// The mount that has a resolved path. A directory that is bound to itself, as the kubelet's may be, is not a disk.
fn disk_of<'a>(table: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let mount = mounts::containing(table, path)?;
    let stacked = table.iter().filter(|other| other.point == mount.point).count() > 1;
    match mount.point.parent().and_then(|parent| mounts::containing(table, parent)) {
        Some(around) if !stacked && mount.shows_its_place_in(around) => disk_of(table, &around.point),
        _ => Some(mount),
    }
}

fn read(file: &Path) -> Option<PathBuf> {
    fs::read(file).ok().filter(|bytes| !bytes.is_empty()).map(|bytes| OsStr::from_bytes(&bytes).into())
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount, umount};

    use super::*;

    /// A bind mount of the process, since a thread's own namespace would not show in the table.
    struct Bound<'a>(&'a Path);

    impl Drop for Bound<'_> {
        fn drop(&mut self) {
            umount(self.0).unwrap();
        }
    }

    fn bind<'a>(from: &Path, to: &'a Path) -> Bound<'a> {
        mount(Some(from), to, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        Bound(to)
    }

    /// Needs root.
    #[test]
    fn a_directory_is_refused_only_while_its_disk_is_not_mounted() {
        let base = tempfile::tempdir().unwrap();
        let [point, first, second] = ["point", "first", "second"].map(|name| base.path().join(name));
        [&point, &first, &second].into_iter().for_each(|path| fs::create_dir_all(path.join("data")).unwrap());
        let disk = Disk::new(&point.join("data"), base.path().join("records/data"));
        let start = || disk.require().map(|()| disk.remember().unwrap()).map_err(|error| error.to_string());

        let start_on = |content: &Path| {
            let _bound = bind(content, &point);
            start().unwrap();
        };
        start_on(&point);
        assert!(!base.path().join("records").exists(), "a directory that is bound to itself is no disk");

        for content in [&first, &second] {
            start_on(content);
            assert!(start().unwrap_err().contains(&format!("is not mounted at {}:", point.display())));
        }
        fs::remove_dir(point.join("data")).unwrap();
        start().unwrap_err();

        // The data is moved to the disk of the record.
        fs::rename(second.join("data"), point.join("data")).unwrap();
        start().unwrap();
        assert!(!base.path().join("records/data").exists());
    }
}
