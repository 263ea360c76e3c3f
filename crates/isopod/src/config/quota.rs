//! The quota of the embedded etcd: `--quota-backend-bytes`, or a default based on the available memory.
//!
//! The watch cache holds every object in memory, and so do the informers, so the default is 25% of the memory
//! that the server may use. It is never below the *floor* of the data directory: 1.5× the size of the data when the
//! directory was first opened (after an upgrade, a restore or a join). The floor is recorded once; otherwise every
//! restart of a full store would raise its quota.

use anyhow::{Context, Result, bail};
use isopod_api::quantity::Quantity;
use isopod_etcd::{DEFAULT_QUOTA_BYTES, Engine};
use std::path::{Path, PathBuf};

/// The smallest quota: its history budget still holds a few of the largest objects.
const QUOTA_BYTES_MIN: u64 = 32 << 20;
/// The default disk reserve: some thousands of pod updates, far more than an eviction takes.
const DISK_RESERVE_BYTES: u64 = 32 << 20;
/// Beside the store's files, so that a restore, which replaces them, also resets it.
const FLOOR_FILE: &str = "etcd/quota-floor";

/// Reads the flag: bytes, or a quantity such as `4Gi`. 0 selects the default, as in etcd.
pub(super) fn parse(text: &str) -> Result<Option<u64>> {
    let quantity: Option<Quantity> = text.parse().ok();
    let bytes = quantity.with_context(|| format!("{text:?} is not a size such as 512Mi or 4Gi"))?.value();
    match u64::try_from(bytes) {
        Ok(0) => Ok(None),
        Ok(bytes @ QUOTA_BYTES_MIN..) => Ok(Some(bytes)),
        _ => bail!("{text} is less than the minimum of {}Mi", QUOTA_BYTES_MIN >> 20),
    }
}

/// Reads `--etcd-disk-reserve`. The last 8 MiB take only deletes, so a reserve below the minimum would be of no use.
pub(super) fn disk_reserve(text: Option<&str>) -> Result<u64> {
    let Some(text) = text else { return Ok(DISK_RESERVE_BYTES) };
    let quantity: Option<Quantity> = text.parse().ok();
    let bytes = quantity.with_context(|| format!("{text:?} is not a size such as 64Mi"))?.value();
    let is_valid = |bytes: &u64| *bytes == 0 || (16 << 20..=1 << 30).contains(bytes);
    u64::try_from(bytes)
        .ok()
        .filter(is_valid)
        .with_context(|| format!("{text} is neither 0 nor between 16Mi and 1Gi"))
}

/// The quota of a store that is about to be opened.
#[derive(Debug)]
pub(crate) struct Quota {
    flag: Option<u64>,
    /// Memory that the server may use, if known.
    memory_bytes: Option<u64>,
    floor_file: PathBuf,
    floor: Option<u64>,
}

impl Quota {
    pub(crate) fn new(flag: Option<u64>, data_dir: &Path) -> Quota {
        let floor_file = data_dir.join(FLOOR_FILE);
        let floor = std::fs::read_to_string(&floor_file).ok().and_then(|text| text.trim().parse().ok());
        Quota { flag, memory_bytes: isopod_host::memory::usable_bytes(), floor_file, floor }
    }

    /// The quota in bytes. Until the floor is known, the default is the largest one.
    pub(crate) fn bytes(&self) -> u64 {
        let by_memory = self.memory_bytes.map_or(u64::MAX, |bytes| bytes / 4);
        let default = by_memory.max(self.floor.unwrap_or(u64::MAX));
        self.flag.unwrap_or(default.clamp(QUOTA_BYTES_MIN, DEFAULT_QUOTA_BYTES))
    }

    /// Records the floor if there is none, and gives the store its quota. The store must have caught up.
    pub(crate) fn apply(mut self, engine: &Engine) {
        if self.floor.is_none() {
            let floor = engine.live_bytes() / 2 * 3;
            self.floor = Some(floor);
            // A server on a full disk has to start all the same.
            if let Err(error) = isopod_pki::write_private(&self.floor_file, format!("{floor}\n").as_bytes()) {
                tracing::warn!(%error, path = %self.floor_file.display(), "failed to record the quota floor");
            }
        }
        let quota_bytes = self.bytes();
        engine.set_quota(quota_bytes);
        tracing::info!(quota_bytes, live_bytes = engine.live_bytes(), "opened the store");
        if let Some(memory_bytes) = self.memory_bytes.filter(|bytes| quota_bytes > bytes / 2) {
            tracing::warn!(
                quota_bytes,
                memory_bytes,
                "the store may run out of memory before it reaches its quota"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_kv::PutRequest;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_default_is_a_quarter_of_the_memory_within_bounds() {
        for (flag, memory, floor, want) in [
            (None, Some(1024), Some(0), 256),
            (None, Some(64), Some(0), 32),
            (None, Some(65536), Some(0), 2048),
            (None, None, Some(0), 2048),
            (None, Some(1024), Some(600), 600),
            (None, Some(1024), Some(3000), 2048),
            (None, Some(1024), None, 2048),
            (Some(8192), Some(1024), Some(0), 8192),
            (Some(64), Some(1024), Some(600), 64),
        ] {
            let [flag, memory_bytes, floor] = [flag, memory, floor].map(|mib| mib.map(|mib: u64| mib * MIB));
            let quota = Quota { flag, memory_bytes, floor, floor_file: PathBuf::new() };
            assert_eq!(quota.bytes(), want * MIB, "{quota:?}");
        }
    }

    #[tokio::test]
    async fn existing_data_raise_the_default_once() {
        let directory = tempfile::tempdir().unwrap();
        let config = isopod_etcd::Config {
            fsync: false,
            ..isopod_etcd::Config::embedded(directory.path().join("etcd"))
        };
        let engine = isopod_etcd::open(config).unwrap();
        let mut quotas = Vec::new();
        for keys in [0..30, 30..35] {
            for key in keys {
                engine.put(PutRequest::new(format!("{key}"), vec![0; 1 << 20])).await.unwrap();
            }
            Quota { memory_bytes: Some(128 * MIB), ..Quota::new(None, directory.path()) }.apply(&engine);
            quotas.push(engine.status().db_size_quota >> 20);
        }
        assert_eq!(quotas, [45, 45]);
    }
}
