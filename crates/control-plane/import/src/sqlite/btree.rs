//! Walks SQLite's B-trees. A table has its rows in the leaves, and an index has entries on every level.

use std::collections::HashSet;

use super::error::SqliteError;
use super::pages::{FILE_HEADER, Pages};
use super::record::{u16_at, u32_at, varint};

/// The first byte of a tree's interior pages, and of its leaves.
#[derive(Clone, Copy)]
struct PageTypes {
    interior: u8,
    leaf: u8,
}

const TABLE: PageTypes = PageTypes { interior: 0x05, leaf: 0x0d };
const INDEX: PageTypes = PageTypes { interior: 0x02, leaf: 0x0a };

/// Receives a row's ID and record.
type RecordVisitor<'a> = dyn FnMut(i64, &[u8]) -> Result<(), SqliteError> + 'a;

/// One walk of a tree.
pub(super) struct Tree<'a> {
    pages: &'a Pages,
    /// The pages still to visit, the next one last.
    pending: Vec<u32>,
    visited: HashSet<u32>,
}

/// A page of a tree.
struct Node {
    number: u32,
    bytes: Vec<u8>,
    is_leaf: bool,
    /// Where each cell begins, in key order.
    cells: Vec<usize>,
}

fn out_of_bounds(page: u32) -> SqliteError {
    SqliteError::Page { page, reason: "a cell is out of bounds" }
}

impl<'a> Tree<'a> {
    pub(super) fn new(pages: &'a Pages, root: u32) -> Self {
        Self { pages, pending: vec![root], visited: HashSet::new() }
    }

    pub(super) fn each_row(mut self, visit: &mut RecordVisitor<'_>) -> Result<(), SqliteError> {
        let mut last = None;
        while let Some(node) = self.next_node(TABLE)? {
            for start in node.cells.iter().filter(|_| node.is_leaf) {
                let (id, record) = self.row(node.number, &node.bytes[*start..])?;
                if last.replace(id) >= Some(id) {
                    return Err(SqliteError::Page { page: node.number, reason: "rows are out of order" });
                }
                visit(id, &record)?;
            }
        }
        Ok(())
    }

    pub(super) fn count_entries(mut self) -> Result<u64, SqliteError> {
        let mut count = 0;
        while let Some(node) = self.next_node(INDEX)? {
            count += node.cells.len() as u64;
        }
        Ok(count)
    }

    fn read_once(&mut self, page: u32) -> Result<Vec<u8>, SqliteError> {
        if !self.visited.insert(page) {
            return Err(SqliteError::Page { page, reason: "it is referenced twice" });
        }
        self.pages.read(page)
    }

    /// The next page, depth first.
    fn next_node(&mut self, types: PageTypes) -> Result<Option<Node>, SqliteError> {
        let Some(number) = self.pending.pop() else { return Ok(None) };
        let bytes = self.read_once(number)?;
        let header = if number == 1 { FILE_HEADER } else { 0 };
        let is_leaf = bytes[header] == types.leaf;
        if !is_leaf && bytes[header] != types.interior {
            return Err(SqliteError::Page { page: number, reason: "it has the wrong type" });
        }
        let pointers = header + if is_leaf { 8 } else { 12 };
        let count = usize::from(u16_at(&bytes, header + 3).unwrap_or(0));
        let content = pointers + 2 * count..bytes.len();
        let cell = |i| u16_at(&bytes, pointers + 2 * i).map(usize::from).filter(|at| content.contains(at));
        let cells: Vec<usize> = (0..count).map(cell).collect::<Option<_>>().ok_or(out_of_bounds(number))?;
        if !is_leaf {
            // Each cell begins with its left child, and the header has the rightmost one.
            for at in cells.iter().copied().chain([header + 8]).rev() {
                self.pending.push(u32_at(&bytes, at).ok_or(out_of_bounds(number))?);
            }
        }
        Ok(Some(Node { number, bytes, is_leaf, cells }))
    }

    /// The ID and record in a cell of a table's leaf. A large record continues in a chain of overflow pages.
    fn row(&mut self, page: u32, mut cell: &[u8]) -> Result<(i64, Vec<u8>), SqliteError> {
        let length = varint(&mut cell).and_then(|length| usize::try_from(length).ok());
        let (length, id) = length.zip(varint(&mut cell)).ok_or(out_of_bounds(page))?;
        let local = local_bytes(length, self.pages.usable);
        let mut record = cell.get(..local).ok_or(out_of_bounds(page))?.to_vec();
        let mut next = u32_at(cell, local);
        while record.len() < length {
            let overflow = self.read_once(next.ok_or(out_of_bounds(page))?)?;
            next = u32_at(&overflow, 0);
            let content = &overflow[4..];
            record.extend_from_slice(&content[..content.len().min(length - record.len())]);
        }
        Ok((id.cast_signed(), record))
    }
}

/// How much of a record is stored in its leaf, by the format's formula.
fn local_bytes(length: usize, usable: usize) -> usize {
    let (least, most) = ((usable - 12) * 32 / 255 - 23, usable - 35);
    if length <= most {
        return length;
    }
    let fitted = least + (length - least) % (usable - 4);
    if fitted <= most { fitted } else { least }
}
