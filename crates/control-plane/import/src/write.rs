//! Writes the data directory.
//!
//! A marker file exists from before the first write until everything is on disk. No server starts while it does, and the
//! next import begins again.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::error::Error;
use crate::plan::Plan;
use crate::{remnants, volumes};

const UNFINISHED: &str = "import-unfinished";
/// Tells the kubelet that the one whose files are in `/var/lib/kubelet` no longer runs.
const REPLACES_KUBELET: &str = "kubelet/replaces-other-kubelet";
/// Entries that only a server, an agent or an import creates.
const IN_USE: [&str; 4] = ["pki", "etcd", "kubelet", "agent.json"];
/// More than the source can have written after a snapshot, so that its clients list again instead of missing changes.
const REVISION_BUMP: u32 = 1_000_000_000;
/// Disk space for the store's WAL and for a first start.
const RESERVE_BYTES: u64 = 128 << 20;

/// Prevents a server from starting on partially imported data.
///
/// # Errors
/// An import is running or was interrupted.
pub fn refuse_unfinished(data_dir: &Path) -> Result<(), Error> {
    if data_dir.join(UNFINISHED).exists() {
        return Err(Error::Refused(format!(
            "the import into {} has not finished: run it again",
            data_dir.display()
        )));
    }
    Ok(())
}

/// Fails if the directory has a cluster or a node.
///
/// # Errors
/// The directory is in use.
pub fn check_target(data_dir: &Path) -> Result<(), Error> {
    if IN_USE.iter().any(|name| data_dir.join(name).exists()) && !data_dir.join(UNFINISHED).exists() {
        return Err(Error::Refused(format!(
            "{} already belongs to a cluster: pass another --data-dir",
            data_dir.display()
        )));
    }
    Ok(())
}

fn sync(directory: &Path) -> Result<(), Error> {
    let synced = File::open(directory).and_then(|directory| Ok(nix::unistd::syncfs(directory)?));
    synced.map_err(Error::io("sync", directory))
}

impl Plan {
    /// Fails if the data directory's file system is too small.
    ///
    /// # Errors
    /// The text has both sizes.
    pub fn check_space(&self) -> Result<(), Error> {
        // What an interrupted import has written is removed first.
        if self.data_dir.join(UNFINISHED).exists() {
            return Ok(());
        }
        let copied: u64 = self.volumes.iter().map(|volume| volume.bytes).sum();
        let needed = copied + 2 * self.cluster.objects.bytes() + RESERVE_BYTES;
        let Some(disk) = self.data_dir.ancestors().find_map(|path| statvfs(path).ok()) else { return Ok(()) };
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free < needed {
            return Err(Error::Refused(format!(
                "the import needs {} MB in {}, but only {} MB are free",
                needed / 1_000_000,
                self.data_dir.display(),
                free / 1_000_000
            )));
        }
        Ok(())
    }

    /// Writes the data directory, which the caller has created and locked, and the image store in `runtime_dir`.
    /// `progress` receives each step as it begins, and a warning for each image that fails.
    ///
    /// # Errors
    /// The directory is in use, or a file cannot be read or written.
    pub fn write(self, runtime_dir: &Path, progress: &mut dyn FnMut(&str)) -> Result<(), Error> {
        let Self { cluster, data_dir, volumes, images } = self;
        check_target(&data_dir)?;
        let marker = data_dir.join(UNFINISHED);
        isopod_pki::write_private(&marker, b"")?;
        for path in IN_USE.map(|name| data_dir.join(name)).iter().filter(|path| path.is_dir()) {
            fs::remove_dir_all(path).map_err(Error::io("remove", path))?;
        }
        let root = data_dir.join(volumes::DIRECTORY);
        // As the kubelet creates it: pods in user namespaces must be able to pass through.
        DirBuilder::new().recursive(true).mode(0o711).create(&root).map_err(Error::io("create", &root))?;
        if remnants::has_kubelet(&cluster) {
            isopod_pki::write_private(&data_dir.join(REPLACES_KUBELET), b"")?;
        }
        progress("writing the objects");
        let store = data_dir.join("etcd");
        let config = isopod_etcd::Config { name: cluster.node_name, ..isopod_etcd::Config::new(&store) };
        let written = cluster.objects.into_contents().write(REVISION_BUMP, &config);
        written.map_err(|source| Error::Store { operation: "create the store in", path: store, source })?;
        for file in &cluster.files {
            let path = data_dir.join(&file.path);
            isopod_pki::make_directory(path.parent().unwrap_or(&data_dir))?;
            isopod_pki::write_private(&path, file.content.as_bytes())?;
        }
        for volume in &volumes {
            progress(&format!("copying the volume {}", volume.label));
            isopod_dir_tree::copy::copy_tree(&volume.from, &volume.to)?;
        }
        if let Some(images) = images {
            progress("unpacking the images");
            for (name, why) in images.unpack(runtime_dir)? {
                progress(&format!(
                    "warning: failed to import the image {name}, which will be pulled again: {why}"
                ));
            }
        }
        sync(&data_dir)?;
        fs::remove_file(&marker).map_err(Error::io("remove", &marker))?;
        sync(&data_dir)
    }
}
