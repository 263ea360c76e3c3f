//! Breaks each promise on purpose at the end of a run, and fails unless its check notices.

use crate::cluster::TestCluster;
use crate::traffic::{CONFIG_MAPS, Traffic};
use crate::usage::Usage;
use crate::{PATIENCE, workload};
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use std::fs::File;
use std::io::Write;

const SCALE: &str = "/apis/apps/v1/namespaces/default/deployments/web/scale";
const MORE_PODS: &str =
    "{apiVersion: autoscaling/v1, kind: Scale, metadata: {name: web}, spec: {replicas: 6}}";

/// Waits until `check` fails with all of these words.
fn notices<T>(what: &str, words: &[&str], mut check: impl FnMut() -> Result<T>) -> Result<()> {
    until(&format!("the test notices {what}"), PATIENCE, || {
        let error = format!("{:#}", check().err().context("its check passes")?);
        ensure!(words.iter().all(|word| error.contains(word)), "its check says: {error}");
        Ok(())
    })
}

/// Leaves the cluster broken. `usage` is what it holds after the last `step`.
pub(crate) fn run(cluster: &mut TestCluster, traffic: &Traffic, usage: &Usage, step: usize) -> Result<()> {
    let write = traffic.writes().pop().context("no write was acknowledged")?;
    cluster.api.send(0, "DELETE", &format!("{CONFIG_MAPS}/{write}"), None)?;
    notices("a lost write", &["lacks", &write], || traffic.check_writes(cluster))?;

    File::options().append(true).open(cluster.shared().join("ledger-0"))?.write_all(b"another\n")?;
    notices("a second pod of an ordinal", &["same time"], || workload::check_ordinals(&cluster.shared()))?;

    cluster.api.send(0, "PUT", SCALE, Some(MORE_PODS))?;
    notices("surplus pods", &["web has 6"], || workload::converged(cluster, step))?;
    let leaks = ["mounts became", "cgroups became", "links became", "shims became"];
    notices("what surplus pods hold", &leaks, || Usage::measure(cluster)?.check_against(usage))?;

    let mark = traffic.mark()?;
    cluster.nodes[0].kill();
    notices("failing requests", &["fail"], || traffic.succeeds_since(&mark, false))
}
