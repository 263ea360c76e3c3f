//! A local cluster as users get one from `isopod-test-cluster`, on a host that is cut off from the real network.

use crate::command::run_ok;
use crate::kubectl::Kubectl;
use crate::lan::{Host, Lan};
use anyhow::Result;
use isopod_test_cluster::TestCluster;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// A running local cluster, for tests that do not care how a node treats its host. Dropping it removes everything.
#[derive(Debug)]
pub struct LocalCluster {
    /// The cluster itself. It comes first, so that it is deleted before its network and directory.
    pub nodes: TestCluster,
    kubectl: Kubectl,
    /// The network that the host is in; more hosts can be added.
    pub lan: Lan,
    /// The host on which the cluster and its clients run.
    pub host: Host,
    /// A directory for the test's files.
    pub directory: TempDir,
}

impl LocalCluster {
    /// Starts a cluster with these flags of `isopod cluster run`, and waits until it is ready.
    pub fn start(binary: &Path, flags: &[&str]) -> Result<Self> {
        let mut lan = Lan::new()?;
        let (host, directory) = (lan.host()?, tempfile::tempdir()?);
        let builder = TestCluster::builder().program(binary).clusters_dir(directory.path().join("state"));
        let builder = flags.iter().fold(builder, |builder, flag| builder.flag(flag));
        let nodes = host.enter(|| Ok(builder.start()?))?;
        let kubeconfig = nodes.kubeconfig().into();
        let kubectl = Kubectl { host: host.clone(), kubeconfig, home: directory.path().into() };
        Ok(Self { nodes, kubectl, lan, host, directory })
    }

    /// Imports an image archive.
    pub fn import(&self, archive: &Path) -> Result<()> {
        Ok(self.nodes.import_image(archive)?)
    }

    /// Runs `isopod cluster node VERB` on the host.
    pub fn node(&self, verb: &str, arguments: &[&str]) -> Result<String> {
        self.host.enter(|| Ok(self.nodes.command(&["node", verb], arguments)?))
    }
}

impl Deref for LocalCluster {
    type Target = Kubectl;

    fn deref(&self) -> &Kubectl {
        &self.kubectl
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        if crate::sandbox::wants_logs() {
            let mut tail = Command::new("sh");
            tail.args(["-c", "tail -n 60 state/clusters/*/nodes/*/root/var/lib/isopod/server.log"]);
            let logs = run_ok(tail.current_dir(&self.directory)).unwrap_or_else(|error| error.to_string());
            eprintln!("--- the nodes' logs end with\n{logs}");
        }
    }
}
