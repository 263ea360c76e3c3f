//! The free space below which a kubelet evicts pods. It is published in the runtime's directory, for the commands that
//! write images there.

use std::io;
use std::path::Path;

use isopod_files::atomic::{self, Options};

const FILE: &str = "eviction-thresholds";
/// What an import may write between two checks.
const MARGIN: Reserve = Reserve { bytes: 16 << 20, inodes: 2048 };

/// What must stay free on a filesystem; zero means no threshold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserve {
    /// Available bytes.
    pub bytes: u64,
    /// Free inodes.
    pub inodes: u64,
}

impl Reserve {
    /// The reserve of a directory, which is none if no kubelet has published one.
    pub fn of(directory: &Path) -> Self {
        let text = std::fs::read_to_string(directory.join(FILE)).unwrap_or_default();
        let mut numbers = text.split_whitespace().map(|number| number.parse().unwrap_or(0));
        Self { bytes: numbers.next().unwrap_or(0), inodes: numbers.next().unwrap_or(0) }
    }

    /// Makes this the reserve of a directory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn publish(self, directory: &Path) -> io::Result<()> {
        if Self::of(directory) == self {
            return Ok(());
        }
        atomic::write(&directory.join(FILE), format!("{} {}\n", self.bytes, self.inodes), Options::PRIVATE)
    }

    /// Checks that a little more can be written to a directory.
    ///
    /// # Errors
    /// Its filesystem is close to the reserve.
    pub fn require_room(self, directory: &Path) -> io::Result<()> {
        if self == Self::default() {
            return Ok(());
        }
        let disk = nix::sys::statvfs::statvfs(directory)?;
        let is_near =
            |free: u64, reserve: u64, margin: u64| reserve > 0 && free < reserve.saturating_add(margin);
        let lack = if is_near(disk.blocks_available() * disk.fragment_size(), self.bytes, MARGIN.bytes) {
            format!("{} MiB", self.bytes.div_ceil(1 << 20))
        } else if is_near(disk.files_available(), self.inodes, MARGIN.inodes) {
            format!("{} inodes", self.inodes)
        } else {
            return Ok(());
        };
        Err(io::Error::other(format!(
            "the disk of {} has no room for the image, since the node evicts pods with less than {lack} free: free space first",
            directory.display()
        )))
    }
}
