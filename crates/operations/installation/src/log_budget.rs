//! Limits the server's log and the audit log to a twentieth of the data directory's disk, unless flags say otherwise.
//!
//! Containers' logs have upstream's limits for each container, and count towards their pod's ephemeral storage.

use std::path::Path;

const MIB: u64 = 1 << 20;

/// What one kind of log may take.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    bytes: u64,
}

/// The size of the filesystem; unlimited if that is unknown.
fn disk_bytes(data_dir: &Path) -> u64 {
    let size = nix::sys::statvfs::statvfs(data_dir).map(|disk| disk.blocks() * disk.fragment_size());
    size.ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

impl Budget {
    /// The share of `server.log` and its rotated files.
    pub fn of_server_log(data_dir: &Path) -> Self {
        Self::shares(disk_bytes(data_dir)).0
    }

    /// The share of the audit log and its rotated files.
    pub fn of_audit_log(data_dir: &Path) -> Self {
        Self::shares(disk_bytes(data_dir)).1
    }

    fn shares(disk_bytes: u64) -> (Self, Self) {
        let quarter = disk_bytes / 20 / 4;
        (Self { bytes: quarter }, Self { bytes: 3 * quarter })
    }

    /// The size in MiB at which a log with this many old files is rotated: `usual_mib` if that fits, and at least 1.
    pub fn file_mib(self, usual_mib: u32, old_files: u32) -> u32 {
        let fitting = self.bytes / (u64::from(old_files) + 1) / MIB;
        u32::try_from(fitting).unwrap_or(u32::MAX).min(usual_mib).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_take_at_most_a_twentieth_of_the_disk_and_keep_their_usual_size_on_a_large_one() {
        for (disk_mib, wanted) in [(512, (2, 1)), (8192, (32, 27)), (65536, (32, 100))] {
            let (server, audit) = Budget::shares(disk_mib * MIB);
            let sizes = (server.file_mib(32, 2), audit.file_mib(100, 10));
            assert_eq!(sizes, wanted);
            assert!(u64::from(3 * sizes.0 + 11 * sizes.1) <= disk_mib / 20);
        }
    }
}
