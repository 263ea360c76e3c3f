//! The seal: where the WAL ended when the member last stopped cleanly.
//!
//! A WAL that has lost its end looks like one whose last batch was never synced. Synced records are never removed from a
//! segment, so a seal stays true for as long as its segment exists, whatever is appended later. A missing or damaged seal
//! only means that nothing is checked, and releases that do not know the file ignore it.
//!
//! A store whose WAL ends before its seal is reported as an error, and never replaced by an empty one.

use std::io;

use prost::Message;

use super::Scan;
use crate::error::OpenError;
use crate::storage::Storage;

const FILE: &str = "wal.seal";
/// More than the message and its checksum take.
const BYTES_MAX: usize = 64;

/// The end of a member's last synced record. The file has the CRC-32C of the message, and then the message.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(super) struct Seal {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
    /// The sequence number of the segment.
    #[prost(uint64, tag = "3")]
    pub(super) sequence: u64,
    /// The offset in it.
    #[prost(uint64, tag = "4")]
    pub(super) end: u64,
}

impl Seal {
    pub(super) fn write(self, storage: &dyn Storage) -> io::Result<()> {
        let message = self.encode_to_vec();
        let mut file = storage.create(FILE)?;
        file.write_at(0, &[&crc32c::crc32c(&message).to_le_bytes()[..], &message].concat())?;
        file.sync()?;
        storage.sync_dir()
    }

    fn read(storage: &dyn Storage) -> Option<Seal> {
        let mut bytes = [0; BYTES_MAX];
        let count = storage.open(FILE).ok()?.read_at(0, &mut bytes).ok()?;
        let (checksum, message) = bytes[..count].split_first_chunk()?;
        Seal::decode(message).ok().filter(|_| u32::from_le_bytes(*checksum) == crc32c::crc32c(message))
    }
}

/// Fails if the WAL ends before its seal.
pub(crate) fn check(storage: &dyn Storage, scan: &Scan) -> Result<(), OpenError> {
    let (Some(seal), Some((name, sequence, _))) = (Seal::read(storage), scan.segments.last()) else {
        return Ok(());
    };
    let is_own = (seal.cluster_id, seal.member_id) == (scan.meta.cluster_id, scan.meta.member_id);
    if !is_own || (*sequence, scan.end) >= (seal.sequence, seal.end) {
        return Ok(());
    }
    let reason = format!(
        "the WAL was longer at the last clean stop, so acknowledged writes are lost (in a cluster of only this member, you may \
         remove {} to start without them)",
        storage.path(FILE)
    );
    Err(OpenError::corrupt(storage.path(name), scan.end, reason))
}
