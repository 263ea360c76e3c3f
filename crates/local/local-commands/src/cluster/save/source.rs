//! The snapshot that `--from` names: its spec, its files, and the pods to wait for in a copy.

use super::pods::SavedPods;
use super::{Steps, snapshots, spec_of};
use crate::cluster::arguments::FlagParser;
use crate::cluster::progress::Progress;
use crate::cluster::resources::require_disk;
use anyhow::Result;
use isopod_local_cluster::saved::{Method, Snapshot, link_tree};
use isopod_local_cluster::{ClusterDir, ClusterSpec, Name, StateDir};
use std::path::Path;

/// A snapshot that cannot be deleted while a cluster is created from it.
pub(in crate::cluster) struct Source {
    name: Name,
    snapshot: Snapshot,
    spec: ClusterSpec,
}

impl Source {
    pub(in crate::cluster) fn open(state: &StateDir, name: &Name, parser: FlagParser) -> Result<Self> {
        let snapshot = snapshots(state).open(name.as_str())?;
        let spec = spec_of(snapshot.manifest(), Path::new(name.as_str()), parser)?;
        Ok(Self { name: name.clone(), snapshot, spec })
    }

    /// The spec of a copy, with free host ports in place of the original's.
    pub(in crate::cluster) fn spec(&self) -> ClusterSpec {
        self.spec.clone()
    }

    /// Copies the nodes and images into the directory of a new cluster.
    pub(in crate::cluster) fn restore(self, cluster: &ClusterDir, progress: &Progress) -> Result<SavedPods> {
        let Self { name, snapshot, spec } = self;
        isopod_runtime::images::check_saved(&snapshot.images())?;
        let plan = snapshot.plan_copy(cluster.path())?;
        require_disk(cluster.path(), plan.disk_bytes(), &format!("a copy of snapshot {name}"))?;
        plan.run(&mut Steps::new(progress).meter("copying the nodes"))?;
        link_tree(&snapshot.images(), &cluster.images())?;
        let how = match plan.method() {
            Method::Reflink => " by reflink",
            Method::Overlay => ", with its volumes in an overlay",
            Method::Full => "",
        };
        progress.step(&format!("copied snapshot {name}{how}"));
        let running = spec.nodes.iter().filter(|node| !node.is_stopped);
        Ok(SavedPods {
            nodes: running.map(|node| node.name.to_string()).collect(),
            containers: snapshot.containers()?,
            ready: snapshot.manifest().ready_pods.clone(),
        })
    }
}
