//! Breaks each promise on purpose at the end of a run, and fails unless its check notices.

use crate::cluster::TestCluster;
use crate::plan::{NODES, node_name};
use crate::traffic::{CONFIG_MAPS, Traffic};
use crate::usage::Usage;
use crate::{TIMEOUT, clock, readiness, volumes, workload};
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use jiff::Timestamp;
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;

const SCALE: &str = "/apis/apps/v1/namespaces/default/deployments/web/scale";
const MORE_PODS: &str =
    "{apiVersion: autoscaling/v1, kind: Scale, metadata: {name: web}, spec: {replicas: 6}}";

/// Waits until `check` fails with all of these words.
fn wait_for_failure<T>(what: &str, words: &[&str], mut check: impl FnMut() -> Result<T>) -> Result<()> {
    until(&format!("the test notices {what}"), TIMEOUT, || {
        let error = format!("{:#}", check().err().context("its check passes")?);
        ensure!(words.iter().all(|word| error.contains(word)), "its check says: {error}");
        Ok(())
    })
}

/// Leaves the cluster broken. `usage` is what it holds after the last `step`.
pub(crate) fn run(cluster: &mut TestCluster, traffic: &Traffic, usage: &Usage, step: usize) -> Result<()> {
    let write = traffic.writes().pop().context("no write was acknowledged")?;
    cluster.api.send(0, "DELETE", &format!("{CONFIG_MAPS}/{write}"), None)?;
    wait_for_failure("a lost write", &["lacks", &write], || traffic.check_writes(cluster))?;

    File::options().append(true).open(cluster.shared().join("ledger-0"))?.write_all(b"another\n")?;
    wait_for_failure("a second pod of an ordinal", &["same time"], || {
        workload::check_ordinals(&cluster.shared())
    })?;

    // The first byte of the first record.
    File::options().write(true).open(volumes::records(cluster, NODES - 1)?)?.write_all_at(b"?", 1)?;
    wait_for_failure("a changed byte in a volume", &["lacks 1 of"], || volumes::check(cluster))?;

    cluster.api.send(0, "PUT", SCALE, Some(MORE_PODS))?;
    wait_for_failure("surplus pods", &["web has 6"], || workload::converged(cluster, step))?;
    let leaks = ["mounts became", "cgroups became", "links became", "shims became"];
    wait_for_failure("what surplus pods hold", &leaks, || Usage::measure(cluster)?.check_against(usage))?;

    // With a fresh heartbeat, the Node stays Ready for 50 s.
    let deaf = NODES - 1;
    cluster.nodes[deaf].signal(Signal::SIGSTOP)?;
    clock::renew_leases(cluster, deaf, 0, Timestamp::now())?;
    let words = [&node_name(deaf), "is Ready, but has not started"];
    wait_for_failure("a Ready node that starts no pod", &words, || readiness::check(cluster, 0, &[deaf]))?;
    cluster.nodes[deaf].signal(Signal::SIGCONT)?;

    let mark = traffic.mark()?;
    cluster.nodes[0].kill();
    wait_for_failure("failing requests", &["fail"], || traffic.succeeds_since(&mark, false))
}
