//! Fuzz target for databases and their WALs. See fuzz/README.md.
//!
//! The input edits a small valid database, and logs pages to a WAL with valid checksums.

use isopod_fuzzing::{Input, Target};

use crate::sqlite::wal::{Checksum, MAGIC};
use crate::sqlite::{Column, Database, SqliteError};

/// All fuzz targets of this module.
pub const TARGETS: &[Target] = &[("sqlite", |data| drop(read(data)), seeds)];

const PAGE_BYTES: usize = 512;
const PAGES: usize = 6;
const SALTS: &[u8] = b"saltsalt";

/// A page of a B-tree whose header begins at `start`. An interior page has a `rightmost` child.
fn page(start: usize, kind: u8, rightmost: &[u8], cells: &[Vec<u8>]) -> Vec<u8> {
    let mut page = [&vec![0; start][..], &[kind, 0, 0, 0, cells.len() as u8, 0, 0, 0], rightmost].concat();
    let mut at = page.len() + 2 * cells.len();
    for cell in cells {
        page.extend((at as u16).to_be_bytes());
        at += cell.len();
    }
    page.extend(cells.concat());
    page.resize(PAGE_BYTES, 0);
    page
}

/// The table `t` with an interior page, two leaves and an overflow page, and the index `i`.
fn database() -> Vec<u8> {
    let row = |id: u8, record: &[u8]| [&[record.len() as u8, id], record].concat();
    let schema = |id, name, root| row(id, &[6, 0, 15, 0, 1, 15, name, root, b'x']);
    let mut first = page(100, 0x0d, &[], &[schema(1, b't', 2), schema(2, b'i', 6)]);
    first[..18].copy_from_slice(b"SQLite format 3\0\x02\x00");
    (first[31], first[59]) = (PAGES as u8, 1);
    // A record of 547 bytes, 39 of them in the leaf, with one blob of 544 bytes.
    let large = [&[0x84, 0x23, 2, 3, 0x88, 0x4c][..], &[7; 36], &[0, 0, 0, 5]].concat();
    [
        first,
        page(0, 0x05, &[0, 0, 0, 4], &[vec![0, 0, 0, 3, 1]]),
        page(0, 0x0d, &[], &[row(1, &[5, 0, 2, 9, 17, 0xff, 0xfe, b'h', b'i'])]),
        page(0, 0x0d, &[], &[large]),
        vec![0; PAGE_BYTES],
        page(0, 0x0a, &[], &[vec![2, 2, 9], vec![3, 2, 1, 2]]),
    ]
    .concat()
}

/// A database and its WAL.
fn files(input: &mut Input<'_>) -> (Vec<u8>, Vec<u8>) {
    let mut database = database();
    let mut checksum = Checksum { is_big_endian: input.chance(2), sums: [0; 2] };
    let header = [MAGIC | u32::from(checksum.is_big_endian), 3_007_000, PAGE_BYTES as u32, 0];
    let mut wal = [header.map(u32::to_be_bytes).as_flattened(), SALTS].concat();
    checksum.update(&wal);
    wal.extend(checksum.sums.map(u32::to_be_bytes).as_flattened());
    loop {
        let (step, start) = (input.below(4), input.below(PAGES) * PAGE_BYTES);
        let page = &mut database[start..start + PAGE_BYTES];
        match step {
            0 => break,
            1 => {
                let numbers = [input.number() as u32, input.number() as u32].map(u32::to_be_bytes).concat();
                checksum.update(&numbers);
                checksum.update(page);
                let sums = checksum.sums.map(u32::to_be_bytes).concat();
                wal.extend([&numbers[..], SALTS, &sums, page].concat());
            }
            _ => {
                let at = input.position() % PAGE_BYTES;
                page[at..].iter_mut().zip(input.piece()).for_each(|(old, new)| *old = *new);
            }
        }
    }
    input.damage(&mut wal);
    input.damage(&mut database);
    (database, wal)
}

/// Checks that row IDs ascend, and that no row is larger than the files. Returns the counts of rows and index entries.
fn read(data: &[u8]) -> Result<(u64, u64), SqliteError> {
    let (database, wal) = files(&mut Input::new(data));
    let directory = isopod_fuzzing::temporary_directory();
    let directory = directory.path();
    std::fs::write(directory.join("db"), &database).expect("a new file");
    std::fs::write(directory.join("db-wal"), &wal).expect("a new file");
    let opened = Database::open(&directory.join("db"))?;
    let (mut rows, mut last) = (0, None);
    if let Some(table) = opened.relation("t")? {
        opened.each_row(&table, &mut |id, columns| {
            assert!(last.replace(id) < Some(id), "row IDs ascend");
            let length =
                |column: &Column<'_>| if let Column::Bytes(bytes) = column { bytes.len() } else { 0 };
            assert!(columns.iter().map(length).sum::<usize>() <= database.len() + wal.len());
            rows += 1;
            Ok(())
        })?;
    }
    let entries = opened.relation("i")?.map_or(Ok(0), |index| opened.count_entries(&index))?;
    Ok((rows, entries))
}

fn seeds() -> Vec<Vec<u8>> {
    vec![
        vec![0],
        // Changes a value, and commits its page to the WAL.
        vec![0, 2, 2, 19, 0, 1, b'o', 1, 2, 3, 6],
        // A transaction of two frames, then a frame that is not committed.
        vec![1, 1, 0, 1, 0, 1, 3, 4, 6, 1, 4, 2, 0],
        // Writes the cell count, a child pointer and the next overflow page.
        vec![0, 2, 1, 3, 0, 2, 0, 1, 2, 1, 11, 0, 1, 4, 2, 4, 3, 0, 1, 0],
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_databases_do_not_panic() {
        seeds().iter().for_each(|seed| assert_eq!(read(seed).unwrap(), (2, 2), "{seed:?}"));
        isopod_fuzzing::run_mutations(TARGETS, "sqlite", 1000);
    }
}
