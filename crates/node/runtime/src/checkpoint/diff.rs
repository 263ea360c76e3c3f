//! Exports a container's changes to its root filesystem as an image layer, with whiteouts for removed files.
//!
//! The container keeps writing during the export. Files are opened one directory at a time without following symlinks,
//! so that no host file can end up in the layer.

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use isopod_dir_tree::Walk;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, fgetxattr, major, minor, openat, readlinkat, statat,
};
use tar::{Builder, EntryType, Header};

use crate::error::{Context, Error};

/// The whiteout prefix of the OCI image specification, which marks a deleted file.
const REMOVED: &str = ".wh.";
/// The opaque whiteout, which hides a directory's content in lower layers.
const REPLACED: &str = ".wh..wh..opq";

/// Writes an overlayfs upper directory to a new file as an image layer.
pub(super) fn write(upper: &Path, target: &Path) -> Result<(), Error> {
    let what = || format!("write {}", target.display());
    let file = File::options().write(true).create_new(true).mode(0o600).open(target).what(what)?;
    let root = File::open(upper).what(|| format!("open {}", upper.display()))?;
    layer(root, io::BufWriter::new(file)).what(what)
}

fn layer(root: File, out: impl io::Write) -> io::Result<()> {
    let mut builder = Builder::new(out);
    let mut walk = Walk::new(root.into())?;
    let mut path: Vec<PathBuf> = Vec::new();
    while let Some(name) = walk.next() {
        // Files that are deleted during the walk are skipped.
        let Ok(name) = name else { continue };
        path.truncate(walk.depth());
        let whole = path.last().cloned().unwrap_or_default().join(OsStr::from_bytes(name.to_bytes()));
        let Ok(stat) = statat(walk.directory()?, &name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        let kind = FileType::from_raw_mode(stat.st_mode);
        entry(&mut builder, walk.directory()?, &name, &whole, &stat)?;
        if kind == FileType::Directory && walk.enter(&name).is_ok() {
            if is_opaque(walk.directory()?) {
                empty(&mut builder, &whole.join(REPLACED))?;
            }
            path.push(whole);
        }
    }
    builder.into_inner()?.flush()
}

fn entry(
    builder: &mut Builder<impl io::Write>,
    directory: BorrowedFd<'_>,
    name: &CStr,
    path: &Path,
    stat: &Stat,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header.set_size(0);
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let Ok(file) = openat(directory, name, flags, Mode::empty()) else { return Ok(()) };
            let file = File::from(file);
            let size = file.metadata()?.len();
            header.set_entry_type(EntryType::Regular);
            header.set_size(size);
            // Write exactly the size in the header, even if the file changes.
            builder.append_data(&mut header, path, file.chain(io::repeat(0)).take(size))
        }
        FileType::Directory => {
            header.set_entry_type(EntryType::Directory);
            builder.append_data(&mut header, path, io::empty())
        }
        FileType::Symlink => {
            let Ok(to) = readlinkat(directory, name, Vec::new()) else { return Ok(()) };
            header.set_entry_type(EntryType::Symlink);
            builder.append_link(&mut header, path, OsStr::from_bytes(to.to_bytes()))
        }
        FileType::CharacterDevice if stat.st_rdev == 0 => {
            let mut removed = OsStr::new(REMOVED).to_owned();
            removed.push(path.file_name().unwrap_or_default());
            empty(builder, &path.with_file_name(removed))
        }
        kind @ (FileType::CharacterDevice | FileType::BlockDevice | FileType::Fifo) => {
            header.set_entry_type(match kind {
                FileType::CharacterDevice => EntryType::Char,
                FileType::BlockDevice => EntryType::Block,
                _ => EntryType::Fifo,
            });
            header.set_device_major(major(stat.st_rdev))?;
            header.set_device_minor(minor(stat.st_rdev))?;
            builder.append_data(&mut header, path, io::empty())
        }
        // Sockets are recreated by their listeners.
        _ => Ok(()),
    }
}

fn empty(builder: &mut Builder<impl io::Write>, path: &Path) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(0);
    builder.append_data(&mut header, path, io::empty())
}

fn is_opaque(directory: impl AsFd) -> bool {
    let mut value = [0; 1];
    fgetxattr(directory, "trusted.overlay.opaque", &mut value).is_ok_and(|read| read == 1) && value == *b"y"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn files_links_and_what_is_gone() {
        let tmp = tempfile::tempdir().unwrap();
        let upper = tmp.path().join("upper");
        std::fs::create_dir_all(upper.join("etc/new")).unwrap();
        std::fs::write(upper.join("etc/new/file"), "text").unwrap();
        std::fs::write(upper.join("last"), "").unwrap();
        std::os::unix::fs::symlink("/etc/shadow", upper.join("link")).unwrap();
        let (mode, kind) = (Mode::empty(), FileType::CharacterDevice);
        rustix::fs::mknodat(rustix::fs::CWD, upper.join("etc/gone"), kind, mode, 0).unwrap();
        let replaced = File::open(upper.join("etc/new")).unwrap();
        rustix::fs::fsetxattr(&replaced, "trusted.overlay.opaque", b"y", rustix::fs::XattrFlags::empty())
            .unwrap();
        let target = tmp.path().join("layer.tar");
        write(&upper, &target).unwrap();

        let mut found = BTreeMap::new();
        for entry in tar::Archive::new(File::open(&target).unwrap()).entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            let link = entry.link_name().unwrap().map(|to| to.display().to_string()).unwrap_or_default();
            found.insert(entry.path().unwrap().display().to_string(), format!("{text}{link}"));
        }
        let want = [
            ("etc", ""),
            ("etc/.wh.gone", ""),
            ("etc/new", ""),
            ("etc/new/.wh..wh..opq", ""),
            ("etc/new/file", "text"),
            ("last", ""),
            ("link", "/etc/shadow"),
        ];
        assert_eq!(found, want.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
    }
}
