//! Measures the ephemeral storage usage of pods: writable layers, logs and local volumes.

use isopod_cri::v1;
use isopod_kubelet_core::stored::{self, StorageUsage};

use crate::kubelet::Kubelet;
use crate::pods::PodShared;
use crate::volumes::usage;
use crate::{labels, sandbox_config};

/// Measures a pod's local storage. `stats` covers all containers on the node.
pub(crate) async fn of(kubelet: &Kubelet, p: &PodShared, stats: &[v1::ContainerStats]) -> StorageUsage {
    let (pod, view) = (p.pod(), p.view());
    let mut out = StorageUsage::default();
    let own = |s: &&v1::ContainerStats| {
        s.attributes.as_ref().and_then(|a| a.labels.get(labels::POD_UID)) == Some(&p.uid)
    };
    for s in stats.iter().filter(own) {
        let metadata = s.attributes.as_ref().and_then(|a| a.metadata.as_ref());
        let name = metadata.map_or("", |m| m.name.as_str());
        let written = s.writable_layer.as_ref().and_then(|w| w.used_bytes).map_or(0, |v| v.value);
        let written = i64::try_from(written).unwrap_or(i64::MAX);
        *out.containers.entry(name.to_owned()).or_default() += written;
        *out.written.entry(name.to_owned()).or_default() += written;
        let files = s.writable_layer.as_ref().and_then(|w| w.inodes_used).map_or(0, |v| v.value);
        let files = i64::try_from(files).unwrap_or(0);
        (out.files, out.files_written) = (out.files + files, out.files_written + files);
    }
    let logs = sandbox_config::log_directory(kubelet, &pod);
    let volumes: Vec<_> = stored::volumes(&pod)
        .filter_map(|(name, _)| Some((name.to_owned(), view.volumes.paths.get(name)?.clone())))
        .collect();
    // A volume may have millions of files.
    let counted = tokio::task::spawn_blocking(move || {
        let look = |path: &std::path::Path| usage::of(path).unwrap_or_default();
        for (name, used) in &mut out.containers {
            let held = look(&logs.join(name));
            *used += held.bytes;
            out.log_files.insert(name.clone(), held.files);
            out.files += held.files;
        }
        for (name, path) in volumes {
            let held = look(&path);
            out.volumes.insert(name, held.bytes);
            out.files += held.files;
        }
        out
    });
    counted.await.unwrap_or_default()
}
