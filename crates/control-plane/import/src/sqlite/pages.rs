//! The pages of an SQLite database: those of its file, overlaid with those of its WAL.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::error::SqliteError;
use super::record::{u16_at, u32_at};
use super::wal::Wal;

/// The size of the file's header, which is part of the first page.
pub(super) const FILE_HEADER: usize = 100;
const MAGIC: &[u8] = b"SQLite format 3\0";
/// How a rollback journal begins until its transaction is complete.
const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// The least usable size of a page that the format allows.
const USABLE_MIN: usize = 480;
const UTF_8: u32 = 1;

pub(super) struct Pages {
    file: File,
    wal: Option<Wal>,
    size: usize,
    /// The size of a page without the bytes that extensions reserve at its end.
    pub(super) usable: usize,
    count: u32,
}

impl Pages {
    pub(super) fn open(path: &Path) -> Result<Self, SqliteError> {
        let file = File::open(path)?;
        let mut header = [0; FILE_HEADER];
        match file.read_exact_at(&mut header, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(SqliteError::NotSqlite),
            other => other?,
        }
        let size = match u16_at(&header, 16) {
            Some(1) => 1 << 16,
            other => usize::from(other.unwrap_or(0)),
        };
        let usable = size.saturating_sub(usize::from(header[20]));
        if !header.starts_with(MAGIC) || !size.is_power_of_two() || usable < USABLE_MIN {
            return Err(SqliteError::NotSqlite);
        }
        // It is 0 until the first table has left the WAL.
        if u32_at(&header, 56) > Some(UTF_8) {
            return Err(SqliteError::Encoding);
        }
        if let Some(journal) = open_beside(path, "-journal")? {
            let mut start = [0; JOURNAL_MAGIC.len()];
            if journal.read_exact_at(&mut start, 0).is_ok() && start == JOURNAL_MAGIC {
                return Err(SqliteError::HotJournal);
            }
        }
        let wal = open_beside(path, "-wal")?.map(|wal| Wal::read(wal, size)).transpose()?.flatten();
        // Every writer since SQLite 3.7 keeps the size in the header current.
        let count = wal.as_ref().map_or(u32_at(&header, 28).unwrap_or(0), |wal| wal.page_count);
        let pages = Self { file, wal, size, usable, count };
        pages.read(count)?;
        Ok(pages)
    }

    /// The usable part of a page. The first has the number 1.
    pub(super) fn read(&self, number: u32) -> Result<Vec<u8>, SqliteError> {
        if !(1..=self.count).contains(&number) {
            return Err(SqliteError::Page { page: number, reason: "it is outside the database" });
        }
        let mut page = vec![0; self.size];
        let logged = self.wal.as_ref().and_then(|wal| wal.read_page(number, &mut page));
        let offset = u64::from(number - 1) * self.size as u64;
        match logged.unwrap_or_else(|| self.file.read_exact_at(&mut page, offset)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(SqliteError::Truncated(number)),
            Err(error) => Err(error.into()),
            Ok(()) => {
                page.truncate(self.usable);
                Ok(page)
            }
        }
    }

    /// Whether another process holds a lock on the file, as every connection to a database with a WAL does.
    pub(super) fn is_locked(&self) -> bool {
        let mut lock = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        fcntl(&self.file, FcntlArg::F_GETLK(&mut lock)).is_ok() && i32::from(lock.l_type) != libc::F_UNLCK
    }
}

/// Opens the file whose name is the database's with a suffix, if it exists.
fn open_beside(path: &Path, suffix: &str) -> io::Result<Option<File>> {
    // SQLite keeps these beside the target of a symlink.
    let mut name = path.canonicalize()?.into_os_string();
    name.push(suffix);
    match File::open(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
