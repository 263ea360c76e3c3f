//! What stays in the source's directories after an import: the files of its kubelet, and those that are still in use.
//!
//! The import deletes nothing, but the source's uninstaller does, and it knows nothing of the new cluster.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use std::path::{Path, PathBuf};

use isopod_api::view::core::Pod;

use crate::cluster::Cluster;
use crate::volumes;

/// The root directory of upstream's kubelet.
pub(crate) const KUBELET_ROOT: &str = "/var/lib/kubelet";
/// The file by which isopod's kubelet recognizes another one on its host.
const KUBELET_STATE: &str = "/var/lib/kubelet/cpu_manager_state";
/// Where isopod's kubelet looks for seccomp profiles too.
const SECCOMP_PROFILES: &str = "/var/lib/kubelet/seccomp";

/// How the source is removed from a node.
#[derive(Debug, Clone)]
pub struct Uninstaller {
    /// The command, as the plan shows it.
    pub command: &'static str,
    /// The directories that it empties, by their paths in the source.
    pub directories: Vec<PathBuf>,
}

/// Whether the source's kubelet has run on this machine, and left its files.
pub(crate) fn has_kubelet(cluster: &Cluster) -> bool {
    cluster.root.is_host() && Path::new(KUBELET_STATE).exists()
}

/// The notes for the plan. Volumes that are copied must have their new paths.
pub(crate) fn notes(cluster: &Cluster) -> Vec<String> {
    let (command, mut notes) = (cluster.uninstaller.command, Vec::new());
    let used = used_in_place(cluster);
    if !used.is_empty() {
        notes.push(format!(
            "These are used where they are, and {command} deletes them. Move them before you run it on their node: {}.",
            used.join(", ")
        ));
    }
    if has_kubelet(cluster) {
        notes.push(format!(
            "{KUBELET_ROOT} keeps the old kubelet's files, so programs on the host do not find the new pods' volumes \
             there. Once you no longer want to go back, run {command} and restart isopod."
        ));
    }
    notes
}

fn used_in_place(cluster: &Cluster) -> Vec<String> {
    let directories = &cluster.uninstaller.directories;
    let is_deleted = |path: &&str| directories.iter().any(|directory| Path::new(path).starts_with(directory));
    let mut used = Vec::new();
    for volume in cluster.objects.list("", "PersistentVolume") {
        let path = volumes::path_of(volume.json().view()).filter(is_deleted);
        used.extend(
            path.map(|path| format!("{path} (the volume of {})", volumes::label(volume.json().view()))),
        );
    }
    for pod in cluster.objects.list("", "Pod") {
        let volumes = pod.json().view::<Pod>().spec().volumes().iter();
        let paths = volumes
            .filter_map(|volume| volume.host_path().if_set())
            .map(|source| source.path())
            .filter(is_deleted);
        // The kubelet maps those to its own directory.
        let paths = paths.filter(|path| !Path::new(path).starts_with(KUBELET_ROOT));
        used.extend(paths.map(|path| format!("{path} (a hostPath of {}/{})", pod.namespace(), pod.name())));
    }
    for directory in directories {
        let on_host = cluster.root.join(directory);
        for (flag, values) in &cluster.settings.0 {
            let paths = values.iter().filter(|value| Path::new(value).starts_with(&on_host));
            used.extend(paths.map(|path| format!("{path} (the setting {flag})")));
        }
        let start = format!("{}/", directory.display());
        for file in cluster.files.iter().filter(|file| file.flag.is_some() && file.content.contains(&start)) {
            used.push(format!("the files in {} that {} names", directory.display(), file.path.display()));
        }
    }
    if cluster.root.join(SECCOMP_PROFILES).exists() {
        used.push(format!("{SECCOMP_PROFILES} (seccomp profiles)"));
    }
    used
}
