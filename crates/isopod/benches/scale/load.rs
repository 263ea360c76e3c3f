//! The load test: live nodes and their pods, then the steady state, churn, lists, a restart, and changes to the workload.
//! Once the pods run, a failed phase does not keep the next from running.

use crate::api::{JSON, PROTOBUF};
use crate::churn;
use crate::cluster::{Cluster, kib_each};
use crate::report::Report;
use crate::stats::percentile_ms;
use crate::workload::Workload;
use anyhow::Result;
use isopod_figures::Unit;
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub(crate) const NODES: usize = 5_000;
const MEMORY_BUDGET_MIB: f64 = 1_536.0;
pub(crate) const POD_BUDGET_KIB: f64 = 8.0;
const STEADY_BUDGET_CORES: f64 = 0.5;
const RESTART_BUDGET_SECONDS: f64 = 15.0;
/// Upstream's SLO for a LIST in a namespace or in the cluster.
const LIST_BUDGET_MS: f64 = 30_000.0;
/// A resumed watch is refused by an event after its headers, so the nodes must stay served for this long.
const SERVED_MIN: Duration = Duration::from_secs(1);

pub(crate) async fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut workload = Workload::new(cluster);
    println!("  {}", workload.describe());
    fill(cluster, &workload, report).await?;
    cluster.plane.print_long_polls()?;
    let result = steady(cluster, report).await;
    report.check("steady", result.and(cluster.plane.print_long_polls()));
    let result = churn::run(cluster, &workload.namespaces, "churn", report).await;
    report.check("churn", result.and(cluster.await_pods(workload.pods()).await));
    cluster.plane.print_long_polls()?;
    let result = lists(cluster, &workload, report).await;
    report.check("LIST", result.and(cluster.plane.print_long_polls()));
    let result = restart(cluster, report).await;
    report.check("restart", result.and(cluster.plane.print_long_polls()));
    change(cluster, "scale", report, workload.scale(cluster)).await?;
    change(cluster, "update", report, workload.update(cluster)).await?;
    change(cluster, "Jobs", report, workload.run_jobs(cluster)).await?;
    change(cluster, "delete", report, workload.delete(cluster)).await?;
    cluster.report_memory(report, "end", None)?;
    report.add_with_budget(
        "end: nodes ever marked NotReady",
        cluster.stats.marked_not_ready.get() as f64,
        Unit::Count,
        Some(0.0),
    );
    report.add("end: events", cluster.await_events().await?.0 as f64, Unit::Count);
    Ok(())
}

/// Starts the nodes, and then the pods.
async fn fill(cluster: &Cluster, workload: &Workload, report: &mut Report) -> Result<()> {
    let empty = cluster.report_memory(report, "empty", None)?;
    let mark = cluster.mark()?;
    cluster.start_kubelets().await?;
    let used = cluster.since(&mark)?;
    report.add("nodes: time until all are schedulable", used.seconds, Unit::Seconds);
    let with_nodes = cluster.report_memory(report, "nodes", None)?;
    report.add("nodes: memory per node", kib_each(&empty, &with_nodes, cluster.nodes), Unit::Kibibytes);

    let mark = cluster.mark()?;
    workload.prepare(cluster).await?;
    let used = cluster.since(&mark)?;
    report.add("Services, ConfigMaps and Secrets: time", used.seconds, Unit::Seconds);

    cluster.stats.take();
    let (mark, pods) = (cluster.mark()?, workload.pods());
    workload.create(cluster).await?;
    let (used, mut samples) = (cluster.since(&mark)?, cluster.stats.take());
    report.add("pods: time until all run", used.seconds, Unit::Seconds);
    report.add("pods: kubelets' writes, p99", percentile_ms(&mut samples.writes, 99), Unit::Milliseconds);
    report.add("pods: longest Lease gap", samples.lease_gap_max.as_secs_f64(), Unit::Seconds);
    report.add("pods: failed requests", samples.failures as f64, Unit::Count);
    if samples.failures > 0 {
        eprintln!("    last failed request: {}", cluster.stats.last_failure());
    }
    report.add("pods: watches of the kubelets", cluster.stats.watches.get() as f64, Unit::Count);
    let events = cluster.await_events().await.map(|(count, last)| {
        report.add("pods: events", count as f64, Unit::Count);
        report.add("pods: time until the last event", (last - mark.at).as_secs_f64(), Unit::Seconds);
    });
    report.check("events", events);
    let used = cluster.since(&mark)?;
    report.add(
        "pods: CPU per pod, with its events",
        used.cpu_seconds * 1e3 / pods as f64,
        Unit::Milliseconds,
    );
    report.add(
        "pods: CPU of the clients per pod",
        used.client_cpu_seconds * 1e3 / pods as f64,
        Unit::Milliseconds,
    );
    let with_pods = cluster.report_memory(report, "pods", Some(MEMORY_BUDGET_MIB))?;
    report.add("pods: peak memory", with_pods.peak_mib, Unit::Mebibytes);
    // It includes the pod's share of Deployments, ReplicaSets, events and watches.
    report.add_with_budget(
        "pods: memory per pod",
        kib_each(&with_nodes, &with_pods, pods),
        Unit::Kibibytes,
        Some(POD_BUDGET_KIB),
    );
    Ok(())
}

async fn steady(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let (mark, before) = (cluster.mark()?, cluster.plane.usage_by_process()?);
    sleep(cluster.options.window).await;
    let (used, after) = (cluster.since(&mark)?, cluster.plane.usage_by_process()?);
    report.add_with_budget(
        "steady: CPU",
        used.cpu_seconds / used.seconds,
        Unit::Cores,
        Some(STEADY_BUDGET_CORES),
    );
    report.add("steady: CPU of the clients", used.client_cpu_seconds / used.seconds, Unit::Cores);
    cluster.report_memory(report, "steady", Some(MEMORY_BUDGET_MIB))?;
    if after.len() > 1 {
        for ((name, before), (_, after)) in before.iter().zip(&after) {
            let (mib, total) = (after.resident_mib, after.cpu_seconds);
            let cores = (total - before.cpu_seconds) / used.seconds;
            println!("    {name}: {mib:.0} MiB, {cores:.3} cores, {total:.1} s of CPU since its start");
        }
    }
    Ok(())
}

/// Consistent lists without pagination or compression. The first one in JSON makes the cache encode its objects so.
async fn lists(cluster: &Cluster, workload: &Workload, report: &mut Report) -> Result<()> {
    let in_namespace = format!("/api/v1/namespaces/{}/pods", workload.namespaces[0]);
    let lists = [
        ("nodes in protobuf", "/api/v1/nodes", PROTOBUF),
        ("all pods in protobuf", "/api/v1/pods", PROTOBUF),
        ("all pods in JSON, the first time", "/api/v1/pods", JSON),
        ("pods of a namespace in JSON", &in_namespace, JSON),
        ("all pods in JSON", "/api/v1/pods", JSON),
    ];
    cluster.plane.reset_peak()?;
    for (what, path, accept) in lists {
        let began = Instant::now();
        cluster.admin.drain(path, accept).await?;
        let milliseconds = began.elapsed().as_secs_f64() * 1e3;
        report.add_with_budget(
            format!("LIST: {what}"),
            milliseconds,
            Unit::Milliseconds,
            Some(LIST_BUDGET_MS),
        );
    }
    report.add("LIST: peak memory", cluster.plane.usage()?.peak_mib, Unit::Mebibytes);
    Ok(())
}

/// A node is served when it has a new connection, all its watches are established, and no Lease renewal is failing.
async fn restart(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let stats = cluster.stats.clone();
    stats.take();
    let (relists, not_ready) = (stats.relists.get(), stats.marked_not_ready.get());
    let (connections, began) = (stats.connections.get() + cluster.nodes, Instant::now());
    cluster.plane.restart(cluster.options.stop_signal).await?;
    report.add(
        format!("restart: time to stop on {}", cluster.options.stop_signal),
        began.elapsed().as_secs_f64(),
        Unit::Seconds,
    );
    let cluster = &*cluster;
    // The old process has ended, so the new one has served whatever these count next.
    let (renewed, accepted) = (stats.renewed.get(), stats.accepted.get());
    let stage = async |what: &str, missing: &dyn Fn() -> usize| {
        cluster.wait(what, missing).await.map(|()| (format!("restart: time until {what}"), began.elapsed()))
    };
    let stages = async {
        let missing = [
            &(|| usize::from(stats.renewed.get() == renewed)) as &dyn Fn() -> usize,
            &|| connections.saturating_sub(stats.connections.get()),
            &|| usize::from(stats.accepted.get() == accepted),
        ];
        let names = ["the first Lease is renewed", "all nodes are connected", "the first watch is served"];
        futures::future::try_join_all(
            names.into_iter().zip(missing).map(|(what, missing)| stage(what, missing)),
        )
        .await
    };
    let ready = async { cluster.plane.await_ready().await.map(|()| began.elapsed()) };
    let served = async {
        cluster.wait("kubelets to connect", || connections.saturating_sub(stats.connections.get())).await?;
        loop {
            cluster.wait("watches and Leases to be served", || stats.unserved.get()).await?;
            let (served, relists) = (began.elapsed(), stats.relists.get());
            sleep(SERVED_MIN).await;
            if stats.relists.get() == relists {
                return anyhow::Ok(served);
            }
            anyhow::ensure!(
                served < cluster.options.timeout,
                "watches keep expiring: {}",
                stats.last_failure()
            );
        }
    };
    let (stages, ready, served) = tokio::join!(stages, ready, served);
    for (name, time) in stages? {
        report.add(name, time.as_secs_f64(), Unit::Seconds);
    }
    report.add("restart: time until /readyz succeeds", ready?.as_secs_f64(), Unit::Seconds);
    let served = served.map(|served| {
        let budget = Some(RESTART_BUDGET_SECONDS);
        report.add_with_budget(
            "restart: time until all nodes are served",
            served.as_secs_f64(),
            Unit::Seconds,
            budget,
        );
    });
    // The controllers start after the API, and may only then mark nodes.
    sleep(cluster.options.window).await;
    report.add("restart: longest Lease gap", stats.take().lease_gap_max.as_secs_f64(), Unit::Seconds);
    let marked = stats.marked_not_ready.get() - not_ready;
    report.add_with_budget("restart: nodes marked NotReady", marked as f64, Unit::Count, Some(0.0));
    report.add(
        "restart: watches that had to list again",
        (stats.relists.get() - relists) as f64,
        Unit::Count,
    );
    let usage = cluster.report_memory(report, "restart", None)?;
    report.add("restart: peak memory", usage.peak_mib, Unit::Mebibytes);
    served
}

/// Measures a change of the workload, which returns the number of pods that it affects.
async fn change(
    cluster: &Cluster,
    phase: &str,
    report: &mut Report,
    work: impl Future<Output = Result<usize>>,
) -> Result<()> {
    let mark = cluster.mark()?;
    let result = work.await;
    let used = cluster.since(&mark)?;
    let result = result.map(|pods| {
        report.add(format!("{phase}: time for {pods} pods"), used.seconds, Unit::Seconds);
        report.add(format!("{phase}: CPU per pod"), used.cpu_seconds * 1e3 / pods as f64, Unit::Milliseconds);
    });
    report.check(phase, result.and(cluster.plane.print_long_polls()));
    Ok(())
}
