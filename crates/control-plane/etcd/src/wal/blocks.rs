//! Writes WAL batches as whole blocks.
//!
//! The cost of a small batch is dominated by disk and filesystem overhead, not by its size. The block that contains the
//! end of the last record is therefore kept and rewritten with the following data, so that whole blocks go to the disk
//! without a read or the page cache. When writes are small, zeros are periodically written ahead, because the first
//! write to merely preallocated space also changes filesystem metadata, which needs an extra sync.
//!
//! An idle server renews a Lease every few seconds, for which whole blocks would be most of its disk writes. A batch
//! after a pause is therefore written as the sectors that it changes, plus the zeros of a block that it begins.
//!
//! Readers see no difference: records, followed by zeros.
//!
//! Zeroing a whole segment up front would write everything twice.

use crate::storage::SECTOR_BYTES;

/// The unit of writes, in bytes: a memory page, and no smaller than a disk block.
const BLOCK_BYTES: u64 = 4096;
/// Zeros are written ahead up to a multiple of this.
const AHEAD_BYTES: u64 = 64 << 10;
/// The largest batch for which zeros are written ahead, in bytes. For larger ones it costs more than it saves.
const SMALL_BYTES: usize = 16 << 10;
/// A buffer larger than this is freed after its batch, in bytes.
const KEPT_BYTES: usize = 1 << 20;

/// What a write is optimized for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Latency: a disk with larger physical sectors has to read what it gets only a part of.
    Blocks,
    /// The fewest bytes.
    Sectors,
}

/// The write buffer: the file's last partial block, followed by the batch.
pub(super) struct Blocks {
    bytes: Vec<u8>,
    /// The length of the prefix that is already in the file.
    kept: usize,
    /// Up to where the file has been written, with records or zeros.
    filled: u64,
    /// Whether to write whole blocks, which helps only with fsync.
    whole: bool,
}

impl Blocks {
    /// For a file that ends in `content`. Only the part in the last block is needed.
    pub(super) fn behind(content: &[u8], whole: bool) -> Blocks {
        let kept = if whole { content.len() % BLOCK_BYTES as usize } else { 0 };
        Blocks { bytes: content[content.len() - kept..].to_vec(), kept, filled: 0, whole }
    }

    /// The offset of the last block of a file of this length.
    pub(super) fn last_begins_at(length: u64) -> u64 {
        length - length % BLOCK_BYTES
    }

    /// Begins a batch, forgetting one that was not written; its records are to be appended.
    pub(super) fn begin(&mut self) -> &mut Vec<u8> {
        self.bytes.truncate(self.kept);
        &mut self.bytes
    }

    /// Length of the batch's records, in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.kept
    }

    /// Prepares the write that puts the batch at `offset`. Padding never extends beyond `reserved`.
    pub(super) fn prepare(&mut self, offset: u64, reserved: u64, extent: Extent) -> Write<'_> {
        let length = self.len();
        let end = offset + length as u64;
        let (mut until, mut unchanged) = (end, 0);
        if self.whole {
            until = end.next_multiple_of(BLOCK_BYTES);
            if extent == Extent::Sectors && length <= BLOCK_BYTES as usize {
                unchanged = self.kept - self.kept % SECTOR_BYTES;
                if until <= self.filled {
                    until = end.next_multiple_of(SECTOR_BYTES as u64);
                }
            } else if until > self.filled && length <= SMALL_BYTES {
                until = end.next_multiple_of(AHEAD_BYTES);
            }
            until = until.min(reserved.max(end));
        }
        let kept = self.kept;
        self.bytes.resize(kept + (until - offset) as usize, 0);
        Write {
            at: offset - (kept - unchanged) as u64,
            unchanged,
            records: kept + length,
            until,
            blocks: self,
        }
    }
}

/// A write to be done.
pub(super) struct Write<'a> {
    pub(super) at: u64,
    /// The length of the start of the buffer that is not written again.
    unchanged: usize,
    /// The length without the zero padding.
    records: usize,
    until: u64,
    blocks: &'a mut Blocks,
}

impl Write<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.blocks.bytes[self.unchanged..]
    }

    /// Completes the write, keeping the last block for the next batch.
    pub(super) fn done(self) {
        let Blocks { bytes, kept, filled, whole } = self.blocks;
        *filled = self.until.max(*filled);
        *kept = if *whole { self.records % BLOCK_BYTES as usize } else { 0 };
        bytes.copy_within(self.records - *kept..self.records, 0);
        bytes.truncate(*kept);
        bytes.shrink_to(KEPT_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the writes for batches of these lengths.
    fn writes(whole: bool, reserved: u64, batches: &[usize]) -> Vec<(u64, usize)> {
        let batches: Vec<_> = batches.iter().map(|length| (*length, Extent::Blocks)).collect();
        writes_with_extents(whole, reserved, &batches)
    }

    fn writes_with_extents(whole: bool, reserved: u64, batches: &[(usize, Extent)]) -> Vec<(u64, usize)> {
        let mut file = vec![7; 100];
        let (mut blocks, mut expected) = (Blocks::behind(&file, whole), file.clone());
        let mut writes = Vec::new();
        for (number, (length, extent)) in batches.iter().enumerate() {
            let records = vec![number as u8 + 1; *length];
            // One that fails leaves nothing behind.
            blocks.begin().extend_from_slice(&[99; 5000]);
            let _ = blocks.prepare(expected.len() as u64, reserved, *extent);
            blocks.begin().extend_from_slice(&records);
            assert_eq!(blocks.len(), *length);
            let write = blocks.prepare(expected.len() as u64, reserved, *extent);
            let (at, bytes) = (write.at as usize, write.bytes());
            writes.push((at as u64, bytes.len()));
            file.resize(file.len().max(at + bytes.len()), 0);
            file[at..at + bytes.len()].copy_from_slice(bytes);
            write.done();
            expected.extend_from_slice(&records);
            assert_eq!(file[..expected.len()], expected[..], "after batch {number}");
            assert!(file[expected.len()..].iter().all(|byte| *byte == 0), "zeros follow batch {number}");
        }
        writes
    }

    #[test]
    fn writes_are_block_aligned_and_zero_fill_ahead_of_small_batches() {
        let small = writes(true, 4 << 20, &[1000, 1000, 3000, 60_000, 1000]);
        assert_eq!(small, [(0, 65_536), (0, 4096), (0, 8192), (4096, 61_440), (61_440, 69_632)]);
    }

    #[test]
    fn a_batch_after_a_pause_writes_only_its_sectors_and_the_rest_of_a_new_block() {
        use Extent::{Blocks, Sectors};
        let batches =
            [(600, Sectors), (600, Sectors), (3000, Sectors), (100, Sectors), (4000, Blocks), (100, Sectors)];
        let expected = [(0, 4096), (512, 1024), (1024, 7168), (4096, 512), (4096, 61_440), (8192, 512)];
        assert_eq!(writes_with_extents(true, 4 << 20, &batches), expected);
    }

    #[test]
    fn block_padding_stays_within_the_reserved_size() {
        assert_eq!(writes(true, 5000, &[1000, 4000]), [(0, 5000), (0, 5100)]);
    }

    #[test]
    fn unsynced_file_is_appended_to_without_padding() {
        assert_eq!(writes(false, 4 << 20, &[1000, 20_000]), [(100, 1000), (1100, 20_000)]);
    }
}
