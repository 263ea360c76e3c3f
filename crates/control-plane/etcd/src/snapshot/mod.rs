//! Snapshots in etcd's format: a bbolt file followed by its SHA-256, as `etcdctl snapshot save` writes it.
//!
//! [`export`] produces files that etcd's tools can verify and restore. [`restore`] accepts files from etcd, so that a
//! cluster can be migrated.

pub(crate) mod buckets;
mod contents;
mod etcd_wal;
mod export;
pub(crate) mod import;
mod restore;
pub(crate) mod status;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256, digest};

use crate::bbolt::{BboltError, Database};
use crate::error::OpenError;

pub use contents::{Contents, Entry};
pub(crate) use export::write as write_snapshot;
pub use restore::{RestoreOptions, last_revision, restore, restore_above};
pub use status::{FileHash, FileStatus, hash_kv, status};

/// Reads all of a snapshot as restoring it would, without its checksum, and keeps nothing.
///
/// # Errors
/// The snapshot is damaged.
pub fn check(bytes: &[u8]) -> Result<(), SnapshotError> {
    import::Import::new(&Database::open(bytes)?)?.into_state().map(drop)
}

/// Verifies a snapshot's trailing checksum. The file is streamed, since it may be larger than free memory.
///
/// # Errors
/// The file cannot be read, or its checksum is missing or wrong.
pub fn verify(path: &Path) -> Result<(), SnapshotError> {
    let failed = |source| SnapshotError::Read { file: path.to_owned(), source };
    let mut file = File::open(path).map_err(failed)?;
    let length = file.metadata().map_err(failed)?.len();
    if length % SECTOR_BYTES as u64 != HASH_BYTES as u64 {
        return Err(SnapshotError::NoHash);
    }
    let mut hash = Context::new(&SHA256);
    let mut rest = length - HASH_BYTES as u64;
    let mut piece = vec![0; READ_BYTES];
    while rest > 0 {
        let wanted = usize::try_from(rest).unwrap_or(READ_BYTES).min(READ_BYTES);
        file.read_exact(&mut piece[..wanted]).map_err(failed)?;
        hash.update(&piece[..wanted]);
        rest -= wanted as u64;
    }
    let mut expected = [0; HASH_BYTES];
    file.read_exact(&mut expected).map_err(failed)?;
    compare(hash.finish().as_ref(), &expected)
}

/// A note that travels with a snapshot: key and value.
pub type Note = (Vec<u8>, Vec<u8>);

/// The notes of a snapshot, by key. Empty if etcd wrote it or if it was taken without notes.
///
/// # Errors
/// The file cannot be read, has a wrong checksum, or is corrupt.
pub fn notes(path: &Path) -> Result<Vec<Note>, SnapshotError> {
    let bytes = read(path, true)?;
    let mut notes = Vec::new();
    if let Some(bucket) = Database::open(&bytes)?.bucket(buckets::NOTES.as_bytes())? {
        bucket.each(&mut |key, value| notes.push((key.to_vec(), value.to_vec())))?;
    }
    Ok(notes)
}

/// Bytes read at once when a file is compared with its checksum.
const READ_BYTES: usize = 1 << 20;
/// As in etcd, a file has a trailing checksum if its length exceeds a multiple of this by the checksum's size.
const SECTOR_BYTES: usize = 512;
const HASH_BYTES: usize = 32;

/// Why a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The file cannot be read.
    #[error("failed to read {file}")]
    Read {
        /// The file.
        file: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file has no checksum: a copy of a data directory's file has none.
    #[error("snapshot missing hash but --skip-hash-check=false")]
    NoHash,
    /// The checksum does not match.
    #[error("expected sha256 {expected}, got {found}: the snapshot is damaged")]
    WrongHash {
        /// The trailing checksum.
        expected: String,
        /// The checksum of the content.
        found: String,
    },
    /// The file's pages are damaged.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// A revision that the snapshot does not have.
    #[error("{0}")]
    Revision(isopod_kv::Error),
    /// Conflicting options.
    #[error("{0}")]
    Options(String),
    /// The new data directory cannot be written.
    #[error(transparent)]
    Write(#[from] OpenError),
}

impl From<BboltError> for SnapshotError {
    fn from(error: BboltError) -> SnapshotError {
        SnapshotError::Damaged(error.to_string())
    }
}

fn damaged(reason: impl Into<String>) -> SnapshotError {
    SnapshotError::Damaged(reason.into())
}

/// Reads a file without its trailing checksum, which is verified if `check_hash` is set.
fn read(path: &Path, check_hash: bool) -> Result<Vec<u8>, SnapshotError> {
    let mut bytes =
        std::fs::read(path).map_err(|source| SnapshotError::Read { file: path.to_owned(), source })?;
    let has_hash = bytes.len() % SECTOR_BYTES == HASH_BYTES;
    if !has_hash {
        return if check_hash { Err(SnapshotError::NoHash) } else { Ok(bytes) };
    }
    let expected = bytes.split_off(bytes.len() - HASH_BYTES);
    if check_hash {
        compare(digest(&SHA256, &bytes).as_ref(), &expected)?;
    }
    Ok(bytes)
}

fn compare(found: &[u8], expected: &[u8]) -> Result<(), SnapshotError> {
    if found == expected {
        return Ok(());
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    Err(SnapshotError::WrongHash { expected: hex(expected), found: hex(found) })
}
