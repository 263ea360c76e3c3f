//! Opens a file only if no other user can have written or replaced it. For everything that isopod takes orders from.
//!
//! Every component of the path is checked, through symbolic links, and then the opened descriptor. A path that has passed
//! cannot be changed by an untrusted user, so it may also be executed or used by name afterwards.
//!
//! - **Owner.** Root, the process's user and the [invoking user](trust_user) are trusted. In a path that the administrator
//!   *named*, so is the owner of an entry in a directory that only trusted users can write, since one of them put it there:
//!   the owner of `/home/alice`, for `/home/alice/isopod.yaml`. What isopod *finds* [below](open_below) such a path gains
//!   no owners in that way, except at a mount point and in the target of a symbolic link.
//! - **Mode.** Others must not have write permission, nor a group with an untrusted member. A sticky directory such as
//!   `/tmp` is exempt, since its entries are checked and cannot be replaced.
//! - **Exempt** are read-only mounts, such as a Secret's; owners that a user namespace does not map, who all look alike;
//!   devices; and what a link in `/proc` leads to, such as `/dev/stdin`.
//!
//! The entries of an access control list are not read.

mod accounts;
mod walk;

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

pub use accounts::trust_user;
use walk::Walk;

/// A file or directory that another user controls. It is the payload of an [`io::Error`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Untrusted {
    /// It belongs to another user.
    #[error(
        "{path} belongs to user {owner}, who could control isopod through it: remove it, or check its content and run \
         `chown -h {own} {path}`"
    )]
    Owner {
        /// The component at fault, without symbolic links.
        path: PathBuf,
        /// Its owner.
        owner: u32,
        /// The user of this process.
        own: u32,
    },
    /// Other users can write it.
    #[error(
        "{path} has mode {mode:04o}, so other users could control isopod through it: check its content and run \
         `chmod go-w {path}`"
    )]
    Mode {
        /// The component at fault, without symbolic links.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
}

impl Untrusted {
    /// The refusal that an error of this module stands for, unless it is an ordinary I/O error.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Checks a path that the administrator named. If it does not exist, checks the directories that lead to it.
///
/// # Errors
/// [`Untrusted`], or the path cannot be examined.
pub fn check(path: &Path) -> io::Result<()> {
    check_below(path, path)
}

/// As [`check`], for a `path` that isopod has found below the directory `named`.
///
/// # Errors
/// As [`check`].
pub fn check_below(named: &Path, path: &Path) -> io::Result<()> {
    match Walk::to(named, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        walked => walked.map(drop),
    }
}

/// As [`check`], for a file that isopod has found in its directory.
///
/// # Errors
/// As [`check`].
pub fn check_entry(path: &Path) -> io::Result<()> {
    check_below(path.parent().unwrap_or(path), path)
}

/// Checks only that a directory entry belongs to a trusted user or to the directory's owner, for a caller that is about
/// to close that directory to others.
///
/// # Errors
/// As [`check`].
pub fn check_owner(path: &Path) -> io::Result<()> {
    let (owner, directory) = (path.symlink_metadata()?.uid(), path.parent().unwrap_or(path).metadata()?);
    if owner == directory.uid() || accounts::is_trusted(owner) {
        return Ok(());
    }
    Err(io::Error::other(Untrusted::Owner { path: path.to_owned(), owner, own: geteuid().as_raw() }))
}

/// Opens a file that the administrator named.
///
/// # Errors
/// [`Untrusted`], or as [`File::open`].
pub fn open(path: &Path) -> io::Result<File> {
    open_below(path, path)
}

/// Opens a file that isopod has found below the directory `named`.
///
/// # Errors
/// As [`open`].
pub fn open_below(named: &Path, path: &Path) -> io::Result<File> {
    // A missing file gives no orders, wherever it would be.
    path.metadata()?;
    let walk = Walk::to(named, path)?;
    let file = File::open(path)?;
    walk.confirm(&file.metadata()?)?;
    Ok(file)
}

/// Reads a file that the administrator named.
///
/// # Errors
/// As [`open`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_below(path, path)
}

/// Reads a file that isopod has found below the directory `named`.
///
/// # Errors
/// As [`open`].
pub fn read_below(named: &Path, path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_below(named, path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a file that isopod has found in its directory, or whose name it has chosen itself.
///
/// # Errors
/// As [`open`].
pub fn read_entry(path: &Path) -> io::Result<Vec<u8>> {
    read_below(path.parent().unwrap_or(path), path)
}

#[cfg(test)]
mod tests;
