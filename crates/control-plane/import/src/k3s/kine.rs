//! Reads k3s' default datastore: the SQLite table in which kine emulates etcd.
//!
//! The table is a log. Each row is one version of a key, its ID is the revision, and a deletion is a row too.

use std::collections::BTreeMap;
use std::path::Path;

use crate::sqlite::{Column, Database, SqliteError};
use bytes::Bytes;
use isopod_etcd::snapshot::{Contents, Entry};

use crate::error::Error;

const TABLE: &str = "kine";
const COLUMNS: [&str; 9] =
    ["id", "name", "created", "deleted", "create_revision", "prev_revision", "lease", "value", "old_value"];
/// It has an entry for every row, and so shows whether rows were lost.
const INDEX: &str = "kine_name_index";
/// Reading takes moments, so another try is likely to succeed.
const IN_USE: &str = "it changed while it was read; stop k3s, or try again";

/// The newest version of every key that is not deleted.
pub(super) fn read(path: &Path) -> Result<Contents, Error> {
    let failed = |error| match error {
        SqliteError::Read(source) => Error::io("read", path)(source),
        other => Error::damaged(path, other),
    };
    let database = Database::open(path).map_err(failed)?;
    let failed = |error| match database.is_in_use() {
        true => Error::Refused(format!("failed to read {}: {IN_USE}", path.display())),
        false => failed(error),
    };
    let table = database.relation(TABLE).map_err(failed)?.filter(|table| has_columns(&table.sql));
    let (Some(table), Some(index)) = (table, database.relation(INDEX).map_err(failed)?) else {
        return Err(Error::Refused(format!("{} does not have a known schema of kine", path.display())));
    };
    let (mut entries, mut revision, mut rows) = (BTreeMap::new(), 0, 0);
    let read = database.each_row(&table, &mut |id, columns| {
        (revision, rows) = (id, rows + 1);
        apply(&mut entries, id, columns).ok_or(SqliteError::Row(id))
    });
    read.map_err(failed)?;
    let indexed = database.count_entries(&index).map_err(failed)?;
    if indexed != rows {
        return Err(failed(SqliteError::Index { rows, indexed }));
    }
    Ok(Contents { revision, entries: entries.into_values().collect() })
}

/// Whether a `CREATE TABLE` statement has kine's columns in their order. Their types differ between versions.
fn has_columns(sql: &str) -> bool {
    let definitions = sql.split_once('(').map_or("", |(_, definitions)| definitions).split(',');
    definitions.filter_map(|definition| definition.split_whitespace().next()).eq(COLUMNS)
}

/// Applies a row. Returns `None` if kine cannot have written it.
fn apply(entries: &mut BTreeMap<Bytes, Entry>, id: i64, columns: &[Column<'_>]) -> Option<()> {
    use Column::{Bytes as Text, Integer};
    let [
        _,
        Text(key),
        Integer(created),
        Integer(deleted),
        Integer(create_revision),
        _,
        Integer(lease),
        value,
        _,
    ] = *columns
    else {
        return None;
    };
    if deleted != 0 {
        entries.remove(key);
        return Some(());
    }
    let entry = Entry {
        key: Bytes::copy_from_slice(key),
        value: match value {
            Text(value) => Bytes::copy_from_slice(value),
            Column::Null => Bytes::new(),
            _ => return None,
        },
        create_revision: if created != 0 || !(1..id).contains(&create_revision) {
            id
        } else {
            create_revision
        },
        mod_revision: id,
        // kine does not count versions, and the API server does not use them.
        version: 1,
        // The ID of a lease in kine is its time to live.
        ttl_s: lease.max(0),
    };
    entries.insert(entry.key.clone(), entry);
    Some(())
}

/// With databases that SQLite's shell wrote.
#[cfg(test)]
mod compat {
    use std::fs;
    use std::path::PathBuf;
    use std::process::Command;

    use super::*;

    const SCHEMA: &str = "
        CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER,
            create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
        CREATE INDEX kine_name_index ON kine (name);";
    /// Values of every size up to several pages, under 700 keys, of which some are deleted.
    const ROWS: &str = "
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500)
        INSERT INTO kine SELECT NULL, '/registry/k/' || (abs(random()) % 700), 0, i % 7 = 0, 1, 0, i % 3 * 3660,
            randomblob(i * 6), randomblob(i % 5) FROM n;";
    const KEEP_WAL: &str = ".dbconfig no_ckpt_on_close on";
    const NEWEST: &str = "SELECT name, id, lease, hex(value) FROM kine
        WHERE id IN (SELECT MAX(id) FROM kine GROUP BY name) AND deleted = 0 ORDER BY name";

    fn sqlite(path: &Path, commands: &[&str]) -> String {
        let output = Command::new("sqlite3").arg(path).args(commands).output().expect("sqlite3 is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn wal(path: &Path) -> PathBuf {
        path.with_extension("db-wal")
    }

    fn assert_same_as_sqlite(path: &Path) {
        let line = |entry: &Entry| {
            let hex: String = entry.value.iter().map(|byte| format!("{byte:02X}")).collect();
            format!("{}|{}|{}|{hex}\n", String::from_utf8_lossy(&entry.key), entry.mod_revision, entry.ttl_s)
        };
        let ours: String = read(path).unwrap().entries.iter().map(line).collect();
        assert!(ours.lines().count() > 300 && ours == sqlite(path, &[NEWEST]), "{}", path.display());
    }

    #[test]
    fn rows_read_match_those_that_sqlite_selects() {
        let directory = tempfile::tempdir().unwrap();
        for page_size in [512, 4096, 65536] {
            let path = directory.path().join(format!("{page_size}.db"));
            let setup = format!("PRAGMA page_size = {page_size}; PRAGMA journal_mode = WAL;");
            sqlite(&path, &[KEEP_WAL, &setup, "PRAGMA wal_autocheckpoint = 0", SCHEMA, ROWS]);
            // Even the schema is only in the WAL.
            assert_eq!(fs::metadata(&path).unwrap().len(), page_size);
            assert_same_as_sqlite(&path);
            // The WAL is reused after a checkpoint, and ends with an unfinished transaction and stale frames.
            let (compact, update) =
                ("DELETE FROM kine WHERE id < 90", "UPDATE kine SET lease = 1 WHERE id = 3000");
            let unfinished = "PRAGMA cache_size = 1; BEGIN; DELETE FROM kine WHERE id < 900";
            sqlite(&path, &[KEEP_WAL, ROWS, "PRAGMA wal_checkpoint(RESTART)", compact, update, unfinished]);
            assert_same_as_sqlite(&path);
            assert!(!wal(&path).exists());
            assert_same_as_sqlite(&path);
        }
    }

    #[test]
    fn corrupt_database_or_wal_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.db");
        sqlite(&path, &["PRAGMA journal_mode = WAL", SCHEMA, ROWS]);
        sqlite(&path, &[KEEP_WAL, "DELETE FROM kine WHERE id = 1", "DELETE FROM kine WHERE id = 2"]);
        let (database, log) = (fs::read(&path).unwrap(), fs::read(wal(&path)).unwrap());
        let leaf = 4096 * database.chunks(4096).rposition(|page| page[..4] == [0x0d, 0, 0, 0]).unwrap();
        let changed = |bytes: &[u8], at: usize, byte: u8| [&bytes[..at], &[byte], &bytes[at + 1..]].concat();
        for (database, log, expected) in [
            (b"text".to_vec(), Vec::new(), "not an SQLite database"),
            (database[..database.len() / 2].to_vec(), Vec::new(), "truncated"),
            (changed(&database, leaf, 0), Vec::new(), "wrong type"),
            (changed(&database, leaf + 4, 0), Vec::new(), "but its index has 1500"),
            (database.clone(), changed(&log, 13, !log[13]), "header of the WAL"),
            (database.clone(), changed(&log, 100, !log[100]), "frame 1 of the WAL"),
        ] {
            fs::write(&path, database).unwrap();
            fs::write(wal(&path), log).unwrap();
            let error = read(&path).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
        // A write that a crash cut short is not damage.
        fs::write(wal(&path), &log[..log.len() - 1]).unwrap();
        assert_same_as_sqlite(&path);
        sqlite(&path, &["ALTER TABLE kine ADD COLUMN more"]);
        assert!(read(&path).unwrap_err().to_string().contains("known schema"));
    }

    #[test]
    fn bit_flips_in_the_database_cause_no_panic_or_endless_loop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.db");
        sqlite(
            &path,
            &["PRAGMA page_size = 512", SCHEMA, &ROWS.replace("1500", "20").replace("* 6", "* 30")],
        );
        let mut database = fs::read(&path).unwrap();
        let mut refused = 0;
        for at in 0..database.len() {
            let mask = 1 << (at % 8);
            database[at] ^= mask;
            fs::write(&path, &database).unwrap();
            refused += usize::from(read(&path).is_err());
            database[at] ^= mask;
        }
        assert!(refused > 100);
    }
}
