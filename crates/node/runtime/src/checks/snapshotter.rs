//! The preflight check of the snapshotter: which one the runtime will select, and whether it works.

use std::path::Path;

use super::{Check, Level, existing};
use crate::images::ImageStore;
use crate::layer_format::LayerFormat;
use crate::snapshotter::{
    Snapshotter, how_to_select_again, probe_mount, probe_native, probe_overlay, probe_space,
};

const NATIVE: &str = "snapshotter native";
const FOR_OVERLAYFS: &str = "load the module (modprobe overlay), or put --data-dir on ext4 or xfs";
const REPAIR_DISK: &str =
    "the disk takes no writes: read `dmesg`, repair the filesystem, and mount it read-write";
const COPIES: &str = "each container gets a copy of its image, which takes time and disk space";

/// Checks the snapshotter of a runtime that will store its data in `root`.
pub(super) fn check(root: &Path, wanted: Snapshotter) -> Check {
    let base = existing(root);
    if let Err(error) = probe_space(base) {
        let (level, hint) = match error.is_disk_full() {
            true => (Level::Degraded, "free disk space or inodes; until then the node starts no pod"),
            false => (Level::Missing, REPAIR_DISK),
        };
        return Check::bad("snapshotter", level, error.to_string(), hint);
    }
    // The runtime reports an unreadable index when it starts.
    let stored = ImageStore::at(root).index().ok().and_then(|index| index.format_in_use());
    let (format, why) = match wanted.select(root, stored, &|format| probe_overlay(base, format)) {
        Ok(selected) => selected,
        Err(e) => {
            let hint = if stored.is_some() { "" } else { FOR_OVERLAYFS };
            return Check::bad("snapshotter overlayfs", Level::Missing, e.to_string(), hint);
        }
    };
    if !wanted.copies(format) {
        return overlayfs(root, format, stored.is_some());
    }
    if let Err(e) = probe_native(base) {
        let hint = "put --data-dir on a writable Linux filesystem; export NFS with no_root_squash";
        return Check::bad(NATIVE, Level::Missing, e.to_string(), hint);
    }
    match why {
        None => Check::good(NATIVE, COPIES),
        Some(why) => {
            let found = format!("overlayfs does not work in {}: {why}", base.display());
            Check::bad(NATIVE, Level::Degraded, found, &format!("{COPIES}; for overlayfs, {FOR_OVERLAYFS}"))
        }
    }
}

/// The format of existing layers was selected without a probe, and the host may have changed since.
fn overlayfs(root: &Path, format: LayerFormat, has_layers: bool) -> Check {
    let base = existing(root);
    let name = match format {
        LayerFormat::UserOverlay => "snapshotter overlayfs with userxattr",
        _ => "snapshotter overlayfs",
    };
    let Some(error) = has_layers.then(|| probe_overlay(base, format).err()).flatten() else {
        return Check::good(name, format!("works in {}", base.display()));
    };
    match probe_mount(base, format) {
        Ok(()) => {
            let hint = format!(
                "some images do not work; to select another snapshotter, {}",
                how_to_select_again(root)
            );
            Check::bad(name, Level::Degraded, error.to_string(), &hint)
        }
        Err(e) => {
            let hint = format!("use --snapshotter native, {FOR_OVERLAYFS}");
            Check::bad(name, Level::Missing, e.to_string(), &hint)
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount, umount};

    use super::*;

    /// Needs root.
    #[test]
    fn a_read_only_disk_is_to_be_repaired_whatever_the_snapshotter() {
        let disk = tempfile::tempdir().unwrap();
        mount(Some("disk"), disk.path(), Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>).unwrap();
        let hints = [Snapshotter::Auto, Snapshotter::Overlayfs, Snapshotter::Native]
            .map(|wanted| check(disk.path(), wanted).hint);
        umount(disk.path()).unwrap();
        assert_eq!(hints, [REPAIR_DISK; 3]);
    }
}
