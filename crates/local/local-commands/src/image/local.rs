//! The image store that all local clusters share. An ordinary user's command must be in their user namespace to use it.

use anyhow::{Context, Result};
use isopod_installation::data_dir::RUNTIME;
use isopod_installation::directories::DATA_DIR;
use isopod_local_cluster::{ClusterDir, StateDir};
use isopod_runtime::images::{ClusterImages, ImageStore, ImportOptions};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Creates the store's directory, without those that show that this machine has had a local cluster.
pub(crate) fn create_dir(state: &StateDir) -> Result<PathBuf> {
    let root = state.images();
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&root);
    created.with_context(|| format!("failed to create {}", root.display()))?;
    Ok(root)
}

/// Opens or creates the store.
pub(super) fn open(state: &StateDir) -> Result<ImageStore> {
    let root = create_dir(state)?;
    ImageStore::open_shared(&root)
        .with_context(|| format!("failed to open the image store in {}", root.display()))
}

/// Makes the images of an archive available on all nodes, and returns their names.
pub(crate) fn import(state: &StateDir, archive: &Path, tag: Option<String>) -> Result<Vec<String>> {
    let store = open(state)?;
    let names = store.import(archive, &ImportOptions { tag, pinned: true })?;
    store.publish(&names, &clusters(state)?)?;
    Ok(names)
}

/// Makes nodes pull again the tags that they have from a registry at this address.
pub(crate) fn forget_registry(state: &StateDir, address: &isopod_registry::Address) -> Result<()> {
    Ok(open(state)?.forget_registry(&|registry| address.names(registry), &clusters(state)?)?)
}

/// Creates a store in `target` with the images of a cluster, which must not be frozen. Returns their names.
pub(crate) fn save(
    state: &StateDir,
    cluster: &ClusterDir,
    target: &Path,
    link_tree: &dyn Fn(&Path, &Path) -> std::io::Result<()>,
) -> Result<Vec<String>> {
    open(state)?.save(&images_of(cluster)?, target, link_tree).context("failed to save the cluster's images")
}

/// Where each cluster, running or not, records the images that it uses.
pub(super) fn clusters(state: &StateDir) -> Result<Vec<ClusterImages>> {
    state.clusters()?.iter().map(images_of).collect()
}

/// The nodes are found without the spec, so that a cluster with a damaged or newer one keeps its images too.
fn images_of(cluster: &ClusterDir) -> Result<ClusterImages> {
    let nodes = cluster.path().join("nodes");
    let entries = match std::fs::read_dir(&nodes) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        entries => Some(entries.with_context(|| format!("failed to list {}", nodes.display()))?),
    };
    let runtime = |entry: std::fs::DirEntry| {
        let name = entry.file_name().to_str()?.parse().ok()?;
        Some(cluster.node(&name).host_path(DATA_DIR).join(RUNTIME))
    };
    let runtimes = entries.into_iter().flatten().flatten().filter_map(runtime).collect();
    Ok(ClusterImages { name: cluster.name().to_string(), saved: cluster.images(), runtimes })
}
