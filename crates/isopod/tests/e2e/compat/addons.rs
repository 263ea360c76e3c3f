//! Published manifests as add-ons, with CRDs and their instances in separate files.

use crate::addons::wait_for_status;
use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, published_manifests};

#[test]
fn kube_prometheus_installs_from_its_files() -> Result<()> {
    sandbox!();
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions { flags: vec!["--disable-agent".into()] })?;
    let addons = cluster.data_dir().join("addons");
    std::fs::create_dir_all(&addons)?;
    let mut files = published_manifests()?;
    files.retain(|(path, _)| path.iter().any(|folder| folder == "kube-prometheus"));
    ensure!(files.len() > 50, "only {} files were found", files.len());
    // In reverse, since the project names its files so that the CRDs come first.
    for (number, (_, text)) in files.iter().rev().enumerate() {
        std::fs::write(addons.join(format!("{number:03}.yaml")), text)?;
    }
    cluster.launch()?;
    wait_for_status(&cluster, &format!("{0} of {0} files applied", files.len()))?;
    cluster.kubectl(&["-n", "monitoring", "get", "prometheus", "k8s"]).map(drop)
}
