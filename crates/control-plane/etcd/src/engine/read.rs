//! Reads. A single key is read under one short lock; a large range is read in chunks, so that it blocks neither writers
//! nor other tasks.

use isopod_etcd_core::{HashCursor, RangeCursor, validate_range};
use isopod_kv::{Error, HashKVResponse, RangeRequest, RangeResponse};

use super::Engine;

/// Keys visited per acquisition of the state lock, and values read before other tasks get a turn.
const KEYS_PER_STEP: usize = 1000;
/// Bytes hashed per acquisition of the state lock; their values may have to be read from disk.
const HASHED_BYTES_PER_STEP: usize = 64 << 10;

impl Engine {
    /// Reads a range. A linearizable read (the default, unless `serializable` is set) waits for the leader to confirm
    /// the commit index. In a single-member cluster every acknowledged write is already applied.
    ///
    /// # Errors
    /// As etcd's `Range`.
    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        validate_range(request)?;
        crate::metrics::RANGES.inc();
        self.settle(request.serializable).await?;
        let mut response = match self.range_in_steps(request).await {
            // A compaction overtook a read of the current revision. Retry it in a single step.
            Err(Error::Compacted) if request.revision <= 0 => self.shared.state.read().range(request)?,
            result => result.inspect_err(|error| self.live.note(error))?,
        };
        self.shared.stamp(&mut response.header);
        Ok(response)
    }

    async fn range_in_steps(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let mut cursor = RangeCursor::new(&self.shared.state.read(), request)?;
        while !cursor.advance(&self.shared.state.read(), KEYS_PER_STEP)? {
            tokio::task::yield_now().await;
        }
        while !cursor.read_values(KEYS_PER_STEP)? {
            tokio::task::yield_now().await;
        }
        cursor.finish()
    }

    /// Checksum of the state at a revision; 0 for the current one.
    ///
    /// # Errors
    /// A revision that is compacted or not reached; a compaction in between.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKVResponse, Error> {
        let mut cursor = HashCursor::new(&self.shared.state.read(), revision)?;
        while !cursor.advance_bytes(&self.shared.state.read(), HASHED_BYTES_PER_STEP)? {
            tokio::task::yield_now().await;
        }
        let (hash_revision, compact_revision, hash) = cursor.finish();
        Ok(HashKVResponse { header: self.shared.header(), hash, compact_revision, hash_revision })
    }
}
