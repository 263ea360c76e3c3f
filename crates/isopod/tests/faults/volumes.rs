//! The check that no volume loses an acknowledged byte.
//!
//! The StatefulSet `journal` has a pod and a `local` volume on each node. A pod appends a record to its volume, syncs
//! it, and then acknowledges it by appending it to a file in the shared directory, which no fault touches.

use crate::TIMEOUT;
use crate::cluster::TestCluster;
use crate::plan::NODES;
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The file of records in the volume that the claim of this ordinal is bound to now.
pub(crate) fn records(cluster: &TestCluster, ordinal: usize) -> Result<PathBuf> {
    let claim = format!("/api/v1/namespaces/default/persistentvolumeclaims/data-journal-{ordinal}");
    until("the claim has a volume", TIMEOUT, || {
        let claim = cluster.api.get(0, &claim)?;
        let name = claim["spec"]["volumeName"].as_str().context("it is not bound")?;
        let volume = cluster.api.get(0, &format!("/api/v1/persistentvolumes/{name}"))?;
        Ok(Path::new(volume["spec"]["local"]["path"].as_str().context("it is not local")?).join("records"))
    })
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Fails unless each volume has all records that were ever acknowledged for its claim. Returns their number.
///
/// After a recovery these include new ones, so the file that is read is also the one that the pod sees.
pub(crate) fn check(cluster: &TestCluster) -> Result<usize> {
    let mut all = 0;
    for ordinal in 0..NODES {
        let file = records(cluster, ordinal)?;
        // In this order, since the pod keeps writing.
        let acknowledged = acknowledged(cluster, ordinal)?;
        all += compare(ordinal, &acknowledged, &file)?;
    }
    Ok(all)
}

/// The records that the pods of this ordinal have acknowledged so far.
pub(crate) fn acknowledged(cluster: &TestCluster, ordinal: usize) -> Result<String> {
    read(&cluster.shared().join(format!("journal-{ordinal}")))
}

/// Fails unless the file has those records. Returns their number.
pub(crate) fn compare(ordinal: usize, acknowledged: &str, file: &Path) -> Result<usize> {
    let stored = read(file).with_context(|| format!("journal-{ordinal} has lost its volume"))?;
    let stored: HashSet<&str> = stored.lines().collect();
    // The last line may be incomplete.
    let acknowledged: Vec<&str> =
        acknowledged.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).collect();
    let lost: Vec<&&str> = acknowledged.iter().filter(|record| !stored.contains(**record)).collect();
    ensure!(
        lost.is_empty(),
        "the volume of journal-{ordinal} lacks {} of {} acknowledged records, first {:?}",
        lost.len(),
        acknowledged.len(),
        lost[0]
    );
    Ok(acknowledged.len())
}
