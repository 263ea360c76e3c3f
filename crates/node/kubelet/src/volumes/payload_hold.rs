//! Removes the old payload directories of a ConfigMap, Secret, downwardAPI or projected volume once nothing needs them.
//!
//! The kernel refuses to bind a file that has been unlinked. A `subPath` is bound twice, by the kubelet and then by the
//! runtime, so an update in between would fail the container's start, as it does upstream (kubernetes#127602). Updates do
//! not wait for that start, which may hang: only the removal does.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// The symlink to the current payload directory.
pub(super) const DATA: &str = "..data";

/// The number of holds by volume. It stays locked during a removal, so that no update begins to fill a directory meanwhile.
static HOLDS: Mutex<BTreeMap<PathBuf, usize>> = Mutex::new(BTreeMap::new());

/// Keeps all payload directories of a volume. Dropping the last hold removes all but the current one, including those
/// that a crash or a failed update has left.
#[must_use]
pub(crate) struct PayloadHold(PathBuf);

impl PayloadHold {
    pub(crate) fn new(volume: &Path) -> Self {
        *HOLDS.lock().entry(volume.to_owned()).or_default() += 1;
        Self(volume.to_owned())
    }
}

impl Drop for PayloadHold {
    fn drop(&mut self) {
        let mut holds = HOLDS.lock();
        let Some(count) = holds.get_mut(&self.0) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        holds.remove(&self.0);
        // The volume may have no payload yet, or be gone.
        if let Err(error) = remove_old_payloads(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(volume = %self.0.display(), %error, "failed to remove old content of volume");
        }
    }
}

fn remove_old_payloads(volume: &Path) -> io::Result<()> {
    let current = fs::read_link(volume.join(DATA))?;
    for entry in fs::read_dir(volume)? {
        let name = entry?.file_name();
        if is_payload(&name) && current.file_name() != Some(name.as_os_str()) {
            isopod_dir_tree::remove(&volume.join(name))?;
        }
    }
    Ok(())
}

/// A payload directory is named after the time, as in `..2026_01_31_…`. No key begins with `..`.
fn is_payload(name: &OsStr) -> bool {
    matches!(name.as_bytes().get(..7), Some([b'.', b'.', year @ .., b'_']) if year.iter().all(u8::is_ascii_digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hold_removes_only_old_payloads() {
        let tmp = tempfile::tempdir().unwrap();
        let (volume, names) = (tmp.path(), ["..2026_01_01.1", "..2026_01_01.2", "..other", "2026_01"]);
        for name in names {
            fs::create_dir_all(volume.join(name).join("key")).unwrap();
        }
        std::os::unix::fs::symlink(names[1], volume.join(DATA)).unwrap();
        let existing = || names.map(|name| volume.join(name).exists());
        let (first, second) = (PayloadHold::new(volume), PayloadHold::new(volume));
        drop(first);
        assert_eq!(existing(), [true; 4]);
        drop(second);
        assert_eq!(existing(), [false, true, true, true]);
    }
}
