//! Finds the files in k3s' directories that the import has no use for, so that the plan can name them.
//!
//! The tables list what is accounted for. A file that a later k3s or an administrator adds is therefore named too.

use isopod_api::view::View as _;
use std::path::{Path, PathBuf};

use super::kubelet::{DROP_INS, STATIC_PODS};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::root::list_entries;
use crate::volumes;

/// Paths in the data directory that the import reads. The last component may have one `*`.
const READ: [&str; 11] = [
    DROP_INS,
    STATIC_PODS,
    "agent/containerd",
    "server/agent-token",
    "server/cred",
    "server/db/etcd",
    "server/db/state.db*",
    "server/manifests",
    "server/node-token",
    "server/tls",
    "server/token",
];
/// The same for what k3s creates from its binary and its flags.
const GENERATED: [&str; 14] = [
    "agent/*.crt",
    "agent/*.key",
    "agent/*.kubeconfig",
    "agent/etc/*-load-balancer.json",
    "agent/etc/cni",
    "agent/etc/containerd/certs.d",
    "agent/etc/containerd/config.toml",
    "agent/etc/crictl.yaml",
    "agent/etc/flannel",
    "agent/etc/resolv.conf",
    "data",
    "server/etc",
    "server/kine.sock",
    "server/static/charts/traefik-*",
];
/// Both kinds in the configuration directory.
const CONFIGURATION: [&str; 4] = ["config.yaml", "config.yaml.d", "k3s.yaml", "registries.yaml"];

/// The note about the files in k3s' two directories that are neither read, generated, a volume nor named by a setting.
pub(super) fn note(cluster: &Cluster, data_dir: &Path, config_dir: &Path) -> Result<Option<String>, Error> {
    let mut known: Vec<PathBuf> = READ.iter().chain(&GENERATED).map(|path| data_dir.join(path)).collect();
    known.extend(CONFIGURATION.map(|path| config_dir.join(path)));
    known.extend(cluster.settings.0.values().flatten().map(PathBuf::from));
    let volumes = cluster.objects.list("", "PersistentVolume");
    known.extend(
        volumes
            .iter()
            .filter_map(|volume| volumes::path_of(volume.json().view()))
            .map(|path| cluster.root.join(path)),
    );
    let mut others = Vec::new();
    for directory in [config_dir, data_dir] {
        find(directory, &known, &mut others)?;
    }
    Ok((!others.is_empty()).then(|| format!("These files in k3s' directories: {}.", others.join(", "))))
}

fn find(directory: &Path, known: &[PathBuf], others: &mut Vec<String>) -> Result<(), Error> {
    for path in list_entries(directory)? {
        if known.iter().any(|pattern| matches(pattern, &path)) {
            continue;
        }
        if path.is_dir() && known.iter().any(|below| below.starts_with(&path)) {
            find(&path, known, others)?;
        } else if !path.is_dir() || !list_entries(&path)?.is_empty() {
            others.push(path.display().to_string());
        }
    }
    Ok(())
}

fn matches(pattern: &Path, path: &Path) -> bool {
    let [wanted, name] = [pattern, path].map(|path| path.file_name().unwrap_or_default().to_string_lossy());
    pattern.parent() == path.parent()
        && match wanted.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => wanted == name,
        }
}
