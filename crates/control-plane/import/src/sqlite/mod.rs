//! Reads the tables of an SQLite database, as "Database File Format" of SQLite's documentation defines them.
//!
//! SQLite itself writes to a database that it opens, to recover the write-ahead log (WAL), and would be a large C
//! library for one table scan. This reader opens the files read-only and holds one row at a time.
//!
//! Input is untrusted: every offset is bounds-checked, no page is visited twice, and row IDs must ascend. The format
//! has no checksums outside the WAL, so damage inside a value goes unnoticed here, as it does in SQLite.

mod btree;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod pages;
mod record;
mod wal;

use std::path::Path;

use btree::Tree;
pub use error::SqliteError;
use pages::Pages;
pub use record::Column;

/// The root page of `sqlite_schema`.
const SCHEMA_ROOT: u32 = 1;

/// An open database, with the transactions that its WAL has committed.
pub struct Database {
    pages: Pages,
}

/// A table or an index.
pub struct Relation {
    root: u32,
    /// The statement that created it.
    pub sql: String,
}

/// Receives a row's ID and columns.
pub type RowVisitor<'a> = dyn FnMut(i64, &[Column<'_>]) -> Result<(), SqliteError> + 'a;

impl Database {
    /// Opens a database for reading.
    pub fn open(path: &Path) -> Result<Self, SqliteError> {
        Ok(Self { pages: Pages::open(path)? })
    }

    /// Whether another process has the database open.
    pub fn is_in_use(&self) -> bool {
        self.pages.is_locked()
    }

    /// Finds a table or an index by name.
    pub fn relation(&self, name: &str) -> Result<Option<Relation>, SqliteError> {
        let mut found = None;
        self.each_row(&Relation { root: SCHEMA_ROOT, sql: String::new() }, &mut |_, columns| {
            if let [_, Column::Bytes(known), _, Column::Integer(root), Column::Bytes(sql)] = columns
                && *known == name.as_bytes()
            {
                let sql = String::from_utf8_lossy(sql).into_owned();
                found = Some(Relation { root: u32::try_from(*root).unwrap_or(0), sql });
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Visits the rows of a table by ascending ID. An `INTEGER PRIMARY KEY` column is the ID, and is stored as null.
    pub fn each_row(&self, table: &Relation, visit: &mut RowVisitor<'_>) -> Result<(), SqliteError> {
        Tree::new(&self.pages, table.root)
            .each_row(&mut |id, payload| visit(id, &record::columns(payload).ok_or(SqliteError::Row(id))?))
    }

    /// The number of entries in an index.
    pub fn count_entries(&self, index: &Relation) -> Result<u64, SqliteError> {
        Tree::new(&self.pages, index.root).count_entries()
    }
}
