//! Exports a container's changes to its root filesystem as an image layer, with whiteouts for removed files.
//!
//! The container keeps writing during the export. Files are opened one directory at a time without following symlinks,
//! so that no host file can end up in the layer.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use isopod_dir_tree::Walk;
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, Stat, fgetxattr, major, minor, openat, readlinkat, statat,
};
use tar::{Builder, EntryType, Header};

use crate::images::{LowerEntry, LowerLayers};
use crate::layer_format::LayerFormat;
use crate::snapshot::CopyTime;
use isopod_shim::error::{Context, Error};

/// The whiteout prefix of the OCI image specification, which marks a deleted file.
const REMOVED: &str = ".wh.";
/// The opaque whiteout, which hides a directory's content in lower layers.
const REPLACED: &str = ".wh..wh..opq";

/// The kind of directory that has a container's changes.
pub(super) enum Source {
    /// The upper directory of an overlay.
    Upper(LayerFormat),
    /// A copy of these layers. Unchanged files are left out, but all directories are included.
    Copy(LowerLayers, CopyTime),
}

/// The entries that a directory has in the image.
type ImageEntries = BTreeMap<OsString, LowerEntry>;

/// Writes the changes in `root` to a new file as an image layer.
pub(super) fn write(root: &Path, source: &Source, target: &Path) -> Result<(), Error> {
    let what = || format!("write {}", target.display());
    let file = File::options().write(true).create_new(true).mode(0o600).open(target).what(what)?;
    let root = File::open(root).what(|| format!("open {}", root.display()))?;
    layer(root, source, io::BufWriter::new(file)).what(what)
}

fn layer(root: File, source: &Source, out: impl io::Write) -> io::Result<()> {
    let mut builder = Builder::new(out);
    let mut walk = Walk::new(root.into())?;
    let of_root = match source {
        Source::Upper(_) => ImageEntries::new(),
        Source::Copy(layers, _) => layers.entries()?,
    };
    whiteouts(&mut builder, walk.directory()?, Path::new(""), &of_root)?;
    let mut levels = vec![(PathBuf::new(), of_root)];
    while let Some(name) = walk.next() {
        // Files that are deleted during the walk are skipped.
        let Ok(name) = name else { continue };
        levels.truncate(walk.depth() + 1);
        let Some((parent, of_image)) = levels.last() else { break };
        let base = OsStr::from_bytes(name.to_bytes());
        let (whole, original) = (parent.join(base), of_image.get(base));
        let Ok(stat) = statat(walk.directory()?, &name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        if !is_dir
            && let (Source::Copy(_, copied), Some(original)) = (source, original)
            && is_unchanged(walk.directory()?, &name, original, *copied)
        {
            continue;
        }
        entry(&mut builder, walk.directory()?, &name, &whole, &stat)?;
        if is_dir && walk.enter(&name).is_ok() {
            if let Source::Upper(format) = source
                && is_opaque(walk.directory()?, *format)
            {
                empty(&mut builder, &whole.join(REPLACED))?;
            }
            let of_image =
                original.map(|original| original.content.entries()).transpose()?.unwrap_or_default();
            whiteouts(&mut builder, walk.directory()?, &whole, &of_image)?;
            levels.push((whole, of_image));
        }
    }
    builder.into_inner()?.flush()
}

/// Whether a file of a copy is still the image's. The ctime alone would miss that its directory was renamed.
fn is_unchanged(directory: BorrowedFd<'_>, name: &CStr, original: &LowerEntry, copied: CopyTime) -> bool {
    let old = &original.metadata;
    nix::sys::stat::fstatat(directory, name, nix::fcntl::AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(|new| {
        !copied.is_changed(&new)
            && (new.st_mode, new.st_size.unsigned_abs(), new.st_mtime) == (old.mode(), old.len(), old.mtime())
    })
}

/// Adds a whiteout for each entry of the image that a directory no longer has.
fn whiteouts(
    builder: &mut Builder<impl io::Write>,
    directory: BorrowedFd<'_>,
    path: &Path,
    of_image: &ImageEntries,
) -> io::Result<()> {
    for name in of_image.keys() {
        if matches!(
            statat(directory, name.as_os_str(), AtFlags::SYMLINK_NOFOLLOW),
            Err(rustix::io::Errno::NOENT)
        ) {
            whiteout(builder, &path.join(name))?;
        }
    }
    Ok(())
}

fn whiteout(builder: &mut Builder<impl io::Write>, path: &Path) -> io::Result<()> {
    let mut removed = OsStr::new(REMOVED).to_owned();
    removed.push(path.file_name().unwrap_or_default());
    empty(builder, &path.with_file_name(removed))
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
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let Ok(found) = openat(directory, name, flags, Mode::empty()) else { return Ok(()) };
            let Ok(file) = isopod_dir_tree::reopen_regular(found.as_fd()) else { return Ok(()) };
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
        FileType::CharacterDevice if stat.st_rdev == 0 => whiteout(builder, path),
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

fn is_opaque(directory: impl AsFd, format: LayerFormat) -> bool {
    let Some(name) = format.opaque_attribute() else { return false };
    let mut value = [0; 1];
    fgetxattr(directory, name, &mut value).is_ok_and(|read| read == 1) && value == *b"y"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_archive_holds_files_symlinks_and_whiteouts() {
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
        write(&upper, &Source::Upper(LayerFormat::Overlay), &target).unwrap();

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
