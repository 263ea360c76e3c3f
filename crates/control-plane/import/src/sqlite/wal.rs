//! SQLite's write-ahead log: frames with newer versions of pages, chained by a running checksum.
//!
//! As in SQLite, the log ends at the first invalid frame, and frames after the last commit are ignored. Unlike SQLite,
//! a damaged log is an error if that would silently lose committed transactions.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

use super::error::SqliteError;
use super::record::u32_at;

/// The last bit says whether the checksum reads words as big-endian.
pub(super) const MAGIC: u32 = 0x377f_0682;
const HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// The committed content of a log.
pub(super) struct Wal {
    file: File,
    /// Where the newest version of each page begins.
    offsets: HashMap<u32, u64>,
    /// The size of the database after the last commit.
    pub(super) page_count: u32,
}

pub(super) struct Checksum {
    pub(super) is_big_endian: bool,
    pub(super) sums: [u32; 2],
}

impl Checksum {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        let word = if self.is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        let [first, second] = &mut self.sums;
        for [even, odd] in bytes.as_chunks::<4>().0.as_chunks::<2>().0 {
            *first = first.wrapping_add(word(*even)).wrapping_add(*second);
            *second = second.wrapping_add(word(*odd)).wrapping_add(*first);
        }
    }

    fn matches(&self, stored: &[u8]) -> bool {
        stored == self.sums.map(u32::to_be_bytes).as_flattened()
    }
}

impl Wal {
    /// Reads a log. Returns `None` if it has no committed transaction.
    pub(super) fn read(file: File, page_size: usize) -> Result<Option<Self>, SqliteError> {
        let mut reader = BufReader::new(&file);
        let mut header = [0; HEADER];
        if !fill(&mut reader, &mut header)? {
            return Ok(None);
        }
        let magic = u32_at(&header, 0).unwrap_or(0);
        let mut checksum = Checksum { is_big_endian: magic & 1 == 1, sums: [0; 2] };
        checksum.update(&header[..24]);
        let has_page_size = u32_at(&header, 8).is_some_and(|size| size as usize == page_size);
        if magic & !1 != MAGIC || !has_page_size || !checksum.matches(&header[24..]) {
            return Err(SqliteError::WalHeader);
        }
        let (mut offsets, mut uncommitted, mut page_count) = (HashMap::new(), Vec::new(), 0);
        let mut first_invalid = None;
        let mut frame = vec![0; FRAME_HEADER + page_size];
        let mut number = 0;
        while fill(&mut reader, &mut frame)? {
            let offset = (HEADER + FRAME_HEADER) as u64 + number * frame.len() as u64;
            number += 1;
            // A log is reused with new salts, so frames with others are from before the last checkpoint.
            let is_current = frame[8..16] == header[16..24];
            let committed_pages = u32_at(&frame, 4).filter(|pages| *pages > 0);
            if let Some(invalid) = first_invalid {
                if is_current && committed_pages.is_some() {
                    return Err(SqliteError::WalFrame(invalid));
                }
                continue;
            }
            checksum.update(&frame[..8]);
            checksum.update(&frame[FRAME_HEADER..]);
            if !is_current || !checksum.matches(&frame[16..FRAME_HEADER]) {
                first_invalid = Some(number);
                continue;
            }
            uncommitted.extend(u32_at(&frame, 0).map(|page| (page, offset)));
            if let Some(pages) = committed_pages {
                offsets.extend(uncommitted.drain(..));
                page_count = pages;
            }
        }
        Ok((page_count > 0).then_some(Self { file, offsets, page_count }))
    }

    /// Reads a page, if the log has it.
    pub(super) fn read_page(&self, number: u32, page: &mut [u8]) -> Option<io::Result<()>> {
        self.offsets.get(&number).map(|offset| self.file.read_exact_at(page, *offset))
    }
}

/// Fills the buffer. Returns false if the file ends first.
fn fill(reader: &mut impl Read, buffer: &mut [u8]) -> io::Result<bool> {
    match reader.read_exact(buffer) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        other => other.map(|()| true),
    }
}
