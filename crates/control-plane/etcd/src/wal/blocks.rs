//! Writes WAL batches as whole blocks.
//!
//! The cost of a small batch is dominated by disk and filesystem overhead, not by its size. The block that contains the
//! end of the last record is therefore kept and rewritten with the following data, so that whole blocks go to the disk
//! without a read or the page cache. When writes are small, zeros are periodically written ahead, because the first
//! write to merely preallocated space also changes filesystem metadata, which needs an extra sync.
//!
//! Readers see no difference: records, followed by zeros.
//!
//! Zeroing a whole segment up front would write everything twice.

/// The unit of writes, in bytes: a memory page, and no smaller than a disk block.
const BLOCK_BYTES: u64 = 4096;
/// Zeros are written ahead up to a multiple of this.
const AHEAD_BYTES: u64 = 64 << 10;
/// The largest batch for which zeros are written ahead, in bytes. For larger ones it costs more than it saves.
const SMALL_BYTES: usize = 16 << 10;
/// A buffer larger than this is freed after its batch, in bytes.
const KEPT_BYTES: usize = 1 << 20;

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
    pub(super) fn prepare(&mut self, offset: u64, reserved: u64) -> Write<'_> {
        let length = self.len();
        let end = offset + length as u64;
        let mut until = end;
        if self.whole {
            until = end.next_multiple_of(BLOCK_BYTES);
            if until > self.filled && length <= SMALL_BYTES {
                until = end.next_multiple_of(AHEAD_BYTES);
            }
            until = until.min(reserved.max(end));
        }
        let kept = self.kept;
        self.bytes.resize(kept + (until - offset) as usize, 0);
        Write { at: offset - kept as u64, records: kept + length, until, blocks: self }
    }
}

/// A write to be done.
pub(super) struct Write<'a> {
    pub(super) at: u64,
    /// The length without the zero padding.
    records: usize,
    until: u64,
    blocks: &'a mut Blocks,
}

impl Write<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.blocks.bytes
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
        let mut file = vec![7; 100];
        let (mut blocks, mut expected) = (Blocks::behind(&file, whole), file.clone());
        let mut writes = Vec::new();
        for (number, length) in batches.iter().enumerate() {
            let records = vec![number as u8 + 1; *length];
            // One that fails leaves nothing behind.
            blocks.begin().extend_from_slice(&[99; 5000]);
            let _ = blocks.prepare(expected.len() as u64, reserved);
            blocks.begin().extend_from_slice(&records);
            assert_eq!(blocks.len(), *length);
            let write = blocks.prepare(expected.len() as u64, reserved);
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
    fn block_padding_stays_within_the_reserved_size() {
        assert_eq!(writes(true, 5000, &[1000, 4000]), [(0, 5000), (0, 5100)]);
    }

    #[test]
    fn unsynced_file_is_appended_to_without_padding() {
        assert_eq!(writes(false, 4 << 20, &[1000, 20_000]), [(100, 1000), (1100, 20_000)]);
    }
}
