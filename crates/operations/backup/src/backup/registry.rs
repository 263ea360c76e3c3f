//! The built-in registry's files, which a backup of the whole cluster has below `/cluster/registry`.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use isopod_membership::NodeSettings;
use isopod_registry::DIRECTORY;

use crate::wait;

/// Adds this server's registry to the files of a backup.
pub(super) fn save(api: &isopod_client::Client, server: &str, data_dir: &Path, files: &Path) -> Result<()> {
    let owner =
        wait(NodeSettings::fetch(api.clone())).ok().and_then(|settings| settings.images.registry_server);
    if let Some(owner) = owner.filter(|owner| owner != server) {
        eprintln!(
            "warning: the backup lacks the registry's images: run the backup on server {owner}, which has the images"
        );
    }
    let root = data_dir.join(DIRECTORY);
    isopod_registry::require_disk(&root).context("failed to save the registry")?;
    if !root.exists() {
        return Ok(());
    }
    isopod_registry::link_files(&root, &files.join(DIRECTORY)).context("failed to save the registry")
}

/// Fails if [`restore`] would replace a registry that it may not.
pub(super) fn require_room(files: &Path, data_dir: &Path, overwrites: bool) -> Result<()> {
    let root = data_dir.join(DIRECTORY);
    if files.join(DIRECTORY).exists() {
        isopod_registry::require_disk(&root)?;
    }
    ensure!(
        overwrites || !files.join(DIRECTORY).exists() || !root.exists(),
        "{} exists: pass --overwrite to move it aside",
        root.display()
    );
    Ok(())
}

/// Moves the backup's registry, if it has one, into the data directory.
pub(super) fn restore(files: &Path, data_dir: &Path) -> Result<()> {
    let (saved, root) = (files.join(DIRECTORY), data_dir.join(DIRECTORY));
    if !saved.exists() {
        return Ok(());
    }
    if root.exists() {
        let aside =
            root.with_extension(format!("before-restore-{}", crate::now().strftime("%Y%m%dT%H%M%S%3fZ")));
        fs::rename(&root, &aside).with_context(|| format!("failed to move {} aside", root.display()))?;
        isopod_host::disk::Disk::of(&root).forget().context("failed to forget the registry's disk")?;
        println!("the previous registry was moved to {}", aside.display());
    }
    let moved = fs::rename(&saved, &root).and_then(|()| File::open(data_dir)?.sync_all());
    moved.with_context(|| format!("failed to create {}", root.display()))?;
    println!("restored the registry's images, which --registry serves");
    Ok(())
}
