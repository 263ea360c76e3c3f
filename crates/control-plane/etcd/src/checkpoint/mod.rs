//! Checkpoints: the state saved to a file, so that older WAL segments can be deleted and startup is fast.
//!
//! A checkpoint is written to a temporary file while the store keeps running, fsynced, and only then renamed, so a file
//! with a checkpoint's name may be corrupt but is never incomplete. It contains a header, checksummed blocks of records
//! in key order, and a trailer with the record count.
//!
//! It is fsynced incrementally, so that a [`Pace`] can yield the disk to writers in between.
//!
//! The state reads its values from the checkpoint that it was loaded from or last wrote.

mod read;
mod write;

use isopod_etcd_core::Header;

pub(crate) use read::{LoadedCheckpoint, load, load_file};
pub(crate) use write::{Pace, Producer, Unthrottled, remove_older, write};

use crate::member::StoredMembership;

/// Newest version of the checkpoint format that this program writes and reads.
const CHECKPOINT_VERSION: u32 = 1;
pub(crate) const MAGIC: &[u8; 8] = b"isopckp\n";

/// The header record.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct FileHeader {
    #[prost(uint64, tag = "1")]
    pub(crate) cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) member_id: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) state: Header,
    /// Absent in checkpoints of versions without replication.
    #[prost(message, optional, tag = "4")]
    pub(crate) membership: Option<StoredMembership>,
}

/// The last record.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct FileEnd {
    #[prost(uint64, tag = "1")]
    pub(crate) records: u64,
}

/// The position and size of a checkpoint on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointInfo {
    /// The last entry that the checkpoint contains.
    pub(crate) index: u64,
    /// Size of the file.
    pub(crate) bytes: u64,
}

/// The name of a checkpoint.
pub(crate) fn file_name(index: u64) -> String {
    format!("checkpoint-{index:016x}")
}

fn parse_name(name: &str) -> Option<u64> {
    name.strip_prefix("checkpoint-")
        .filter(|hex| hex.len() == 16)
        .and_then(|hex| u64::from_str_radix(hex, 16).ok())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use isopod_etcd_core::{Command, Op, State};
    use isopod_kv::{PutRequest, RangeRequest};

    use super::*;
    use crate::config::Config;
    use crate::error::OpenError;
    use crate::member::{Membership, Shared};
    use crate::storage::{SimStorage, Storage};

    #[test]
    fn a_checkpoint_that_is_compacted_beyond_its_revision_is_corrupt() {
        for (compacted, is_valid) in [(5, true), (6, false)] {
            let header =
                isopod_etcd_core::Header { index: 1, term: 1, revision: 5, compacted, ..Default::default() };
            let state = isopod_etcd_core::Restore::new(header).finish();
            let shared = Shared::new(state, Membership::new([]), (1, 2), Config::new("test"));
            let storage: Arc<dyn Storage> = Arc::new(SimStorage::default());
            write(&storage, &Arc::new(shared), &mut Unthrottled).expect("a disk in memory");
            let is_corrupt = matches!(load_file(&storage, &file_name(1), 0), Err(OpenError::Corrupt { .. }));
            assert_eq!(is_corrupt, !is_valid, "compacted at {compacted}");
        }
    }

    /// A checkpoint large enough to be read on two threads loads completely, and corruption anywhere is detected.
    #[test]
    fn large_checkpoint_loads_and_its_corruption_is_detected() {
        let mut state = State::default();
        for key in 0..40u64 {
            let put = PutRequest::new(format!("{key:03}"), vec![b'x'; 500 << 10]);
            state.apply(key + 1, 1, Command::from(Op::Put(put))).reply.expect("applied");
        }
        let hash = state.hash(0);
        let shared = Shared::new(state, Membership::new([]), (1, 2), Config::new("test"));
        let disk = SimStorage::default();
        let storage: Arc<dyn Storage> = Arc::new(disk.clone());
        let written = write(&storage, &Arc::new(shared), &mut Unthrottled).expect("a disk in memory");
        let written = written.expect("not stopped");
        assert!(written.bytes > read::READ_AHEAD_BYTES);
        let name = file_name(written.index);
        let loaded = load_file(&storage, &name, 0).expect("it is whole");
        assert_eq!((loaded.state.hash(0), loaded.bytes), (hash, written.bytes));
        let all = loaded.state.range(&RangeRequest::prefix("")).expect("a range");
        assert_eq!(all.count, 40);
        let content = disk.content(&name).expect("the file");
        for at in [100, content.len() / 2, content.len() - 10] {
            let mut damaged = content.clone();
            damaged[at] ^= 1;
            storage.create(&name).and_then(|mut file| file.write_at(0, &damaged)).expect("written");
            assert!(matches!(load_file(&storage, &name, 0), Err(OpenError::Corrupt { .. })), "at {at}");
        }
        storage.create(&name).and_then(|mut file| file.write_at(0, &content[..17 << 20])).expect("written");
        assert!(matches!(load_file(&storage, &name, 0), Err(OpenError::Corrupt { .. })), "cut off");
    }
}
