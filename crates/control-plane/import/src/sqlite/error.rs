//! Why an SQLite database cannot be read.

use std::io;

/// A failure of the reader. The caller names the file.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SqliteError {
    #[error("{0}")]
    Read(#[from] io::Error),
    #[error("not an SQLite database")]
    NotSqlite,
    #[error("the text encoding is not UTF-8")]
    Encoding,
    #[error("a rollback journal shows an unfinished transaction")]
    HotJournal,
    #[error("the file is truncated: page {0} is missing")]
    Truncated(u32),
    #[error("page {page} is damaged: {reason}")]
    Page { page: u32, reason: &'static str },
    #[error("row {0} is damaged")]
    Row(i64),
    #[error("the table has {rows} rows, but its index has {indexed}")]
    Index { rows: u64, indexed: u64 },
    #[error("the header of the WAL is damaged")]
    WalHeader,
    #[error("frame {0} of the WAL is damaged, and committed transactions follow it")]
    WalFrame(u64),
}
