//! Selects the snapshotter, which builds root filesystems from layers, and the layer format that goes with it.
//!
//! A store that has layers keeps its format. An empty one gets the first that works in a trial mount: the name of a
//! filesystem does not tell whether it can hold an overlay, since that depends on its version, its options and the
//! user namespace. The native snapshotter reads every format.
//!
//! A container's writable layer is a `volatile` overlay, as with CRI-O, since it is discarded after a power failure in
//! any case. `fsync` there does not wait for the disk, and keeps failing after a write error of the disk.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

/// What [`mount_writable`] adds to the options.
pub(crate) const VOLATILE: &str = "volatile,";

/// How root filesystems are built from image layers. The names are containerd's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Snapshotter {
    /// overlayfs if the data directory supports it, otherwise native.
    #[default]
    Auto,
    /// An overlayfs mount of the layers.
    Overlayfs,
    /// A copy of the layers for each container, with reflinks if the filesystem has them.
    Native,
}

impl Snapshotter {
    /// Whether layers of this format are copied instead of mounted.
    pub(crate) fn copies(self, format: LayerFormat) -> bool {
        self == Self::Native || format == LayerFormat::Portable
    }

    /// The format for the store in `root`, and why overlayfs is unusable if a probe found that. `stored` is the format
    /// of the store's layers, if it has any.
    pub(crate) fn select(
        self,
        root: &Path,
        stored: Option<LayerFormat>,
        probe: &dyn Fn(LayerFormat) -> Result<(), Error>,
    ) -> Result<(LayerFormat, Option<Error>), Error> {
        let works = |format| probe(format).map(|()| format);
        match (self, stored) {
            (Self::Overlayfs, Some(LayerFormat::Portable)) => Err(Error::Precondition(format!(
                "--snapshotter is overlayfs, but the images were unpacked for native: omit the flag, or {}",
                how_to_select_again(root)
            ))),
            (_, Some(format)) => Ok((format, None)),
            (Self::Native, None) => Ok((LayerFormat::Portable, None)),
            (_, None) => match works(LayerFormat::Overlay).or_else(|_| works(LayerFormat::UserOverlay)) {
                Ok(format) => Ok((format, None)),
                Err(why) if self == Self::Auto => Ok((LayerFormat::Portable, Some(why))),
                Err(why) => Err(Error::Precondition(format!(
                    "--snapshotter is overlayfs, which does not work in {}: {why}",
                    root.display()
                ))),
            },
        }
    }
}

/// How a user gets a store in another format.
pub(crate) fn how_to_select_again(root: &Path) -> String {
    format!("run `isopod down` and remove {}, which deletes all images", root.display())
}

/// Tests whether an overlay of layers in this format works below `base`, including whiteouts.
pub(crate) fn probe_overlay(base: &Path, format: LayerFormat) -> Result<(), Error> {
    let dir = scratch(base)?;
    let what = || "create a test layer".to_owned();
    for sub in ["bottom/deleted", "bottom/opaque/hidden", "top/opaque"] {
        std::fs::create_dir_all(dir.path().join(sub)).what(what)?;
    }
    let top = File::open(dir.path().join("top")).what(what)?;
    format.make_whiteout(top.as_fd(), OsStr::new("deleted")).what(|| "create a whiteout".to_owned())?;
    let opaque = File::open(dir.path().join("top/opaque")).what(what)?;
    format.make_opaque(opaque.as_fd()).what(|| "mark a directory as opaque".to_owned())?;
    let merged = mount_detached(dir.path(), format)?;
    let at = format!("/proc/self/fd/{}", merged.as_raw_fd());
    let count =
        |path: &str| std::fs::read_dir(path).map(Iterator::count).what(|| "list an overlay".to_owned());
    if (count(&at)?, count(&format!("{at}/opaque"))?) != (1, 0) {
        return Err(Error::Precondition("overlayfs ignores whiteouts on this filesystem".to_owned()));
    }
    std::fs::remove_dir(format!("{at}/opaque")).what(|| "write to an overlay".to_owned())
}

/// Tests only whether an overlay can be mounted below `base`.
pub(crate) fn probe_mount(base: &Path, format: LayerFormat) -> Result<(), Error> {
    let dir = scratch(base)?;
    mount_detached(dir.path(), format).map(drop)
}

/// Tests whether the filesystem of `base` stores symlinks and owners, as every snapshotter needs.
pub(crate) fn probe_native(base: &Path) -> Result<(), Error> {
    let dir = scratch(base)?;
    let link = dir.path().join("link");
    std::os::unix::fs::symlink("target", &link).what(|| format!("create a symlink in {}", base.display()))?;
    match std::os::unix::fs::lchown(&link, Some(1), Some(1)) {
        // The user namespace lacks that ID, which says nothing about the filesystem.
        Err(e) if e.kind() == std::io::ErrorKind::InvalidInput => Ok(()),
        other => other.what(|| format!("set the owner of a file in {}", base.display())),
    }
}

/// Fails only if the disk is too full for the other probes or takes no writes, since their failure then says nothing about the filesystem.
pub(crate) fn probe_space(base: &Path) -> Result<(), Error> {
    // As many directories as an overlay's probe has.
    let directories: std::path::PathBuf = ["d"; 16].iter().collect();
    let result = scratch(base).and_then(|dir| {
        let what = || format!("create a directory in {}", base.display());
        std::fs::create_dir_all(dir.path().join(directories)).what(what)?;
        std::fs::write(dir.path().join("file"), "x").what(what)
    });
    result.or_else(|error| if error.is_disk_full() || error.is_disk_faulty() { Err(error) } else { Ok(()) })
}

fn scratch(base: &Path) -> Result<tempfile::TempDir, Error> {
    tempfile::tempdir_in(base).what(|| format!("create a directory in {}", base.display()))
}

/// Mounts the layers `top` and `bottom` of `dir`. The overlay exists until the returned directory is closed.
fn mount_detached(dir: &Path, format: LayerFormat) -> Result<File, Error> {
    let what = || "mount an overlay".to_owned();
    for sub in ["top", "bottom", "upper", "work", "rootfs"] {
        std::fs::create_dir_all(dir.join(sub)).what(what)?;
    }
    let (opened, target) = (File::open(dir).what(what)?, dir.join("rootfs"));
    let at = format!("/proc/self/fd/{}", opened.as_raw_fd());
    let options = format!(
        "lowerdir={at}/top:{at}/bottom,upperdir={at}/upper,workdir={at}/work{}",
        format.mount_option()
    );
    mount_writable(&target, &options).what(what)?;
    let merged = File::open(&target);
    umount2(&target, MntFlags::MNT_DETACH).what(|| format!("unmount {}", target.display()))?;
    merged.what(what)
}

/// Mounts an overlay whose upper and work directories are never mounted again, which `volatile` forbids. Without that
/// option the unmount syncs their whole filesystem, which takes seconds on a busy machine.
pub(crate) fn mount_writable(target: &Path, options: &str) -> nix::Result<()> {
    let with =
        |options: &str| mount(Some("overlay"), target, Some("overlay"), MsFlags::empty(), Some(options));
    match with(&format!("{VOLATILE}{options}")) {
        // After a write error in any file of the filesystem, `volatile` is refused until something calls `syncfs`.
        Err(nix::Error::EIO) => with(options),
        mounted => mounted,
    }
}

#[cfg(test)]
mod tests {
    use super::LayerFormat::{Overlay, Portable, UserOverlay};
    use super::Snapshotter::{Auto, Native, Overlayfs};
    use super::*;

    #[test]
    fn an_empty_store_gets_the_first_format_that_works() {
        let select = |wanted: Snapshotter, working: &[LayerFormat]| {
            let probe = |format| if working.contains(&format) { Ok(()) } else { Err(Error::invalid("no")) };
            let selected = wanted.select(Path::new("/data"), None, &probe);
            selected.map(|(format, why)| (format, why.is_some())).map_err(|e| e.to_string())
        };
        for wanted in [Auto, Overlayfs] {
            assert_eq!(select(wanted, &[Overlay, UserOverlay]), Ok((Overlay, false)));
            assert_eq!(select(wanted, &[UserOverlay]), Ok((UserOverlay, false)));
        }
        assert_eq!(select(Auto, &[]), Ok((Portable, true)));
        assert_eq!(select(Native, &[Overlay]), Ok((Portable, false)));
        let refusal = "--snapshotter is overlayfs, which does not work in /data: no";
        assert_eq!(select(Overlayfs, &[]), Err(refusal.to_owned()));
    }

    #[test]
    fn a_store_with_layers_keeps_its_format_without_a_probe() {
        for wanted in [Auto, Overlayfs, Native] {
            for stored in [Overlay, UserOverlay, Portable] {
                let selected = wanted.select(Path::new("/data"), Some(stored), &|_| panic!("probed"));
                let expected = ((wanted, stored) != (Overlayfs, Portable)).then_some(stored);
                assert_eq!(selected.ok().map(|(format, _)| format), expected, "{wanted:?}");
            }
        }
    }

    /// Needs root, as the runtime does.
    #[test]
    fn probes_leave_nothing_behind() {
        let dir = tempfile::tempdir_in("/var/tmp").unwrap();
        for format in [Overlay, UserOverlay] {
            probe_overlay(dir.path(), format).unwrap();
            probe_mount(dir.path(), format).unwrap();
        }
        probe_native(dir.path()).unwrap();
        let error = probe_overlay(dir.path(), Portable).unwrap_err();
        assert_eq!(error.to_string(), "overlayfs ignores whiteouts on this filesystem");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn an_overlay_is_mounted_after_a_write_error_of_the_disk() {
        // A thinly provisioned disk, whose pool is full for a moment.
        const SCRIPT: &str = "mount --make-rprivate /; mkdir pool disk; mount -t tmpfs -o size=16m pool pool
            truncate -s 64M pool/image; mkfs.ext4 -qF -O ^has_journal pool/image
            mount -o loop,errors=continue pool/image disk
            if dd if=/dev/zero of=disk/large bs=1M count=32 conv=fsync; then exit 1; fi
            mount -o remount,size=128m pool; rm disk/large";
        let dir = tempfile::tempdir().unwrap();
        let in_own_namespace = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-ec", SCRIPT]).current_dir(dir.path()).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            probe_overlay(&dir.path().join("disk"), Overlay).unwrap();
        };
        std::thread::scope(|scope| scope.spawn(in_own_namespace).join()).unwrap();
    }
}
