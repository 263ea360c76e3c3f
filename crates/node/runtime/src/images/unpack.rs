//! Unpacks a layer into a directory that its entries cannot escape.
//!
//! The kernel resolves every name with `RESOLVE_IN_ROOT` relative to a descriptor of the layer's directory, and the
//! last component is never followed. Whiteouts are converted to the store's [`LayerFormat`]. Overlayfs attributes in
//! the layer itself are dropped, since they could redirect lookups. As in containerd, device nodes are skipped in a
//! user namespace, and an owner outside its ID mapping is an error.

mod directories;
mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzz;
mod header;
mod meta;
mod names;
mod reader;
#[cfg(test)]
mod tests;
mod whiteouts;

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FchmodatFlags, Mode, SFlag, fchmodat, mkdirat, mknodat};
use nix::unistd::{linkat, symlinkat};

use super::Usage;
use super::lower::PendingLower;
use crate::copies::copy_file;
use crate::layer_format::LayerFormat;
use directories::{Directories, resolve};
use files::{SMALL_BYTES_MAX, SmallFile, SmallFiles, in_entry};
use header::{Header, Kind};
use isopod_shim::error::{Context, Error};
use meta::{Meta, allowed_attributes, own, set_attributes, set_owner_and_time, set_times};
use names::{OPAQUE_MARK, clear, is_dir, make_opaque, whiteout};
use reader::Reader;

/// Limit on the files in a layer, since inodes are a shared resource of the node.
const ENTRIES_MAX: u64 = 5_000_000;

/// Limit on the unpacked size of a layer, against decompression bombs. The largest real layers, with machine learning
/// models, have tens of GiB.
pub(crate) const LAYER_BYTES_MAX: u64 = 128 << 30;

/// Is called with the path and the size of each file whose content comes next in the stream, as it is.
pub(super) type OnFile<'a> = &'a dyn Fn(&Path, u64) -> std::io::Result<()>;

/// A layer that lacks only what depends on the lower layers: the metadata of its directories, and which whiteouts stay.
pub(super) struct Unpacked {
    directories: Directories,
    may_have_whiteouts: bool,
    usage: Usage,
}

impl Unpacked {
    /// Completes the layer. This may wait for the lower layers.
    pub(super) fn finish(mut self) -> Result<Usage, Error> {
        self.directories.inherit()?;
        self.directories.restore_times()?;
        // The native snapshotter, which alone reads the portable format, never shows a whiteout.
        if self.may_have_whiteouts && self.directories.lower.format != LayerFormat::Portable {
            let what = || "remove unused whiteouts".to_owned();
            let root = self.directories.open(Path::new(".")).what(what)?;
            whiteouts::remove_unmerged(root, self.directories.lower.get()?).what(what)?;
        }
        Ok(self.usage)
    }
}

/// Unpacks the tar stream into `dir`, which exists and is empty. `lower` are the layers below it, which are waited for
/// only if an entry needs them. `bytes_max` limits the size of all files.
pub(super) fn unpack_entries(
    stream: impl Read,
    dir: &Path,
    lower: PendingLower,
    on_file: Option<OnFile<'_>>,
    bytes_max: u64,
) -> Result<Unpacked, Error> {
    let root = File::open(dir).what(|| format!("open {}", dir.display()))?;
    let (format, mut reader) = (lower.format, Reader::new(stream));
    std::thread::scope(|scope| {
        let (directories, small_files) = (Directories::new(root, lower), SmallFiles::new(scope));
        let mut unpacker = Unpacker { directories, small_files, format, usage: Usage::default(), bytes_max };
        let mut may_have_whiteouts = false;
        while let Some(entry) = reader.next_entry()? {
            unpacker.usage.inodes += 1;
            if unpacker.usage.inodes + unpacker.directories.implied > ENTRIES_MAX {
                return Err(Error::TooLarge(format!("layer has more than {ENTRIES_MAX} entries")));
            }
            let path = clean(&entry.name);
            let is_whiteout = path.file_name().is_some_and(|name| name.as_bytes().starts_with(b".wh."));
            let is_file = entry.kind == Kind::File && path.file_name().is_some() && !is_whiteout;
            // A device is a whiteout if it has the number 0, or is skipped.
            may_have_whiteouts |= is_whiteout || matches!(entry.kind, Kind::CharDevice | Kind::BlockDevice);
            if let Some(on_file) = on_file.filter(|_| is_file && !reader.is_sparse()) {
                on_file(&path, entry.stored_bytes()?).what(|| "write the layer's recipe".to_owned())?;
            }
            unpacker.entry(&entry, &mut reader, &path).map_err(|error| in_entry(&path, error))?;
            unpacker.small_files.dispatch()?;
        }
        unpacker.small_files.finish()?;
        unpacker.directories.restore_times()?;
        Ok(Unpacked { directories: unpacker.directories, may_have_whiteouts, usage: unpacker.usage })
    })
}

/// The path relative to the root, without `.` and `..`. As for containerd, the root is its own parent.
fn clean(bytes: &[u8]) -> PathBuf {
    resolve(Path::new(""), Path::new(OsStr::from_bytes(bytes)))
}

struct Unpacker<'scope> {
    directories: Directories,
    small_files: SmallFiles<'scope>,
    format: LayerFormat,
    usage: Usage,
    bytes_max: u64,
}

impl Unpacker<'_> {
    fn entry(&mut self, entry: &Header, reader: &mut Reader<impl Read>, path: &Path) -> Result<(), Error> {
        if entry.kind == Kind::PaxGlobal {
            return Ok(());
        }
        let meta = Meta::of(entry)?;
        let Some(name) = path.file_name().map(OsStr::to_owned) else {
            // Nothing replaces the root itself.
            return if entry.kind == Kind::Directory { self.finish_dir(path, entry, &meta) } else { Ok(()) };
        };
        let dir = self.directories.get(path.parent().unwrap_or(Path::new("")))?;
        let dir = dir.as_fd();
        if let Some(hidden) = name.as_bytes().strip_prefix(b".wh.") {
            // This directory, or the one that is named, may become opaque.
            let changed = if hidden == OPAQUE_MARK { b"." } else { hidden };
            self.directories.before_change(dir, OsStr::from_bytes(changed))?;
            return whiteout(dir, hidden, self.format);
        }
        match entry.kind {
            Kind::Directory => self.make_dir(dir, &name, path, entry, &meta),
            Kind::File => self.make_file(dir, &name, path, entry, reader, meta),
            Kind::Symlink => {
                let target = link_target(entry)?;
                self.clear(dir, &name)?;
                symlinkat(target, dir, name.as_os_str()).what(|| "create symbolic link".to_owned())?;
                set_owner_and_time(dir, &name, &meta)
            }
            Kind::HardLink => {
                let target = clean(link_target(entry)?.as_bytes());
                self.make_hard_link(dir, &name, &target)
            }
            Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => {
                self.clear(dir, &name)?;
                if make_special(dir, &name, entry, &meta)? {
                    return Ok(());
                }
                // A skipped device still replaces what the lower layers have.
                match self.directories.lower.get()?.find(path).what(|| "read the lower layers".to_owned())? {
                    Some(_) => whiteout(dir, name.as_bytes(), self.format),
                    None => Ok(()),
                }
            }
            other => Err(Error::Invalid(format!("entry type {other:?} is not supported"))),
        }
    }

    /// Removes what an earlier entry of the same layer left at this name.
    fn clear(&mut self, dir: BorrowedFd<'_>, name: &OsStr) -> Result<(), Error> {
        self.directories.before_change(dir, name)?;
        if clear(dir, name)? {
            self.directories.forget();
        }
        Ok(())
    }

    fn make_dir(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &OsStr,
        path: &Path,
        entry: &Header,
        meta: &Meta,
    ) -> Result<(), Error> {
        match mkdirat(dir, name, Mode::from_bits_truncate(0o700)) {
            Ok(()) => {}
            Err(nix::Error::EEXIST) if is_dir(dir, name) => self.directories.inherit()?,
            Err(nix::Error::EEXIST) => {
                let is_hidden = self.format.is_whiteout(dir, name);
                self.clear(dir, name)?;
                mkdirat(dir, name, Mode::from_bits_truncate(0o700)).what(|| "create directory".to_owned())?;
                if is_hidden {
                    make_opaque(dir, name, self.format)?;
                }
            }
            Err(e) => return Err(e).what(|| "create directory".to_owned()),
        }
        self.finish_dir(path, entry, meta)
    }

    fn finish_dir(&mut self, path: &Path, entry: &Header, meta: &Meta) -> Result<(), Error> {
        let fd = self.directories.get(path)?;
        own(&fd, meta)?;
        set_attributes(&fd, entry, self.format)?;
        self.directories.set_time(path, meta.mtime)
    }

    fn make_file(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &OsStr,
        path: &Path,
        entry: &Header,
        reader: &mut Reader<impl Read>,
        meta: Meta,
    ) -> Result<(), Error> {
        // What a sparse file unpacks to counts, not what it takes in the archive.
        let size = entry.stored_bytes()?;
        if size > self.bytes_max - self.usage.bytes {
            return Err(Error::TooLarge(format!("layer has more than {} bytes", self.bytes_max)));
        }
        self.usage.bytes += size;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        // The set-ID bits wait for the owner. No other user can enter the store meanwhile.
        let create = || openat(dir, name, flags, meta.mode & (Mode::S_IRWXU | Mode::S_IRWXG | Mode::S_IRWXO));
        let mut created = create();
        if matches!(created, Err(nix::Error::EEXIST)) {
            self.clear(dir, name)?;
            created = create();
        }
        let file = File::from(created.what(|| "create file".to_owned())?);
        if size <= SMALL_BYTES_MAX
            && !reader.is_sparse()
            && allowed_attributes(entry, self.format).next().is_none()
        {
            self.small_files.push(SmallFile {
                file,
                path: path.to_owned(),
                meta,
                content: reader.content()?,
            });
            return Ok(());
        }
        reader.copy_to(entry, &file)?;
        own(&file, &meta)?;
        set_attributes(&file, entry, self.format)?;
        set_times(&file, &meta)
    }

    fn make_hard_link(&mut self, dir: BorrowedFd<'_>, name: &OsStr, target: &Path) -> Result<(), Error> {
        let Some(target_name) = target.file_name() else {
            return Err(Error::Invalid("hard link to the root".to_owned()));
        };
        let target_dir = self.directories.get(target.parent().unwrap_or(Path::new("")))?;
        self.clear(dir, name)?;
        // Without AT_SYMLINK_FOLLOW a link to a symbolic link links the link.
        let link = || linkat(&target_dir, target_name, dir, name, AtFlags::empty());
        let mut outcome = link();
        if outcome == Err(nix::Error::ENOENT) && self.copy_up(target, target_dir.as_fd(), target_name)? {
            outcome = link();
        }
        outcome.what(|| format!("link to {}", target.display()))
    }

    /// Copies a file up from the lower layers, as overlayfs does for a new hard link. Returns whether it exists.
    fn copy_up(&mut self, path: &Path, dir: BorrowedFd<'_>, name: &OsStr) -> Result<bool, Error> {
        let what = || format!("copy {} from a lower layer", path.display());
        let found = self.directories.lower.get()?.find(path).what(what)?;
        let Some((source, metadata)) = found.filter(|(_, metadata)| !metadata.is_dir()) else {
            return Ok(false);
        };
        if metadata.len() > self.bytes_max - self.usage.bytes {
            return Err(Error::TooLarge(format!("layer has more than {} bytes", self.bytes_max)));
        }
        let from = File::open(source.parent().unwrap_or(Path::new("/"))).what(what)?;
        self.usage.bytes += copy_file(from.as_fd(), name, dir, name, None)?;
        self.usage.inodes += 1;
        Ok(true)
    }
}

fn link_target(entry: &Header) -> Result<&OsStr, Error> {
    match entry.link.as_slice() {
        [] => Err(Error::Invalid("link without a target".to_owned())),
        target => Ok(OsStr::from_bytes(target)),
    }
}

/// Creates a device node or FIFO. Returns false for a device that cannot be created here.
fn make_special(dir: BorrowedFd<'_>, name: &OsStr, entry: &Header, meta: &Meta) -> Result<bool, Error> {
    let kind = match entry.kind {
        Kind::CharDevice => SFlag::S_IFCHR,
        Kind::BlockDevice => SFlag::S_IFBLK,
        _ => SFlag::S_IFIFO,
    };
    let number = |value: i64| {
        u32::try_from(value)
            .map(u64::from)
            .map_err(|_| Error::Invalid(format!("invalid device number {value}")))
    };
    let device = match kind {
        SFlag::S_IFIFO => 0,
        _ => nix::sys::stat::makedev(number(entry.major)?, number(entry.minor)?),
    };
    match mknodat(dir, name, kind, meta.mode, device) {
        Err(nix::Error::EPERM) if kind != SFlag::S_IFIFO => return Ok(false),
        other => other.what(|| "create special file".to_owned())?,
    }
    set_owner_and_time(dir, name, meta)?;
    fchmodat(dir, name, meta.mode, FchmodatFlags::FollowSymlink).what(|| "set mode".to_owned())?;
    Ok(true)
}
