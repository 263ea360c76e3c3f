//! Resource usage of a node, and pod startup latency.

use crate::load;
use anyhow::{Context, Result, ensure};
use isopod_figures::{Headline, Table, Unit};
use isopod_testkit::Cluster;
use serde_json::Value;
use std::time::Duration;

/// Image of the pods that are started.
pub(crate) const IMAGE: &str = "bench.local/busybox:1";
/// Time over which an idle server is watched.
pub(crate) const IDLE_SECONDS: u64 = 60;
/// Time for the first work of a fresh server to be over.
const SETTLE_SECONDS: u64 = 10;

#[allow(clippy::disallowed_methods, reason = "measures what happens while nothing is done")]
pub(crate) fn wait(seconds: u64) {
    std::thread::sleep(Duration::from_secs(seconds));
}

/// CPU time of a process in seconds.
pub(crate) fn cpu_seconds(pid: u32) -> Result<f64> {
    sum_of_times(pid, 2)
}

/// Includes the children that the process has reaped.
pub(crate) fn cpu_seconds_with_children(pid: u32) -> Result<f64> {
    sum_of_times(pid, 4)
}

/// Of `utime`, `stime`, `cutime` and `cstime`, the first `count`.
fn sum_of_times(pid: u32, count: usize) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let times = stat.rsplit_once(')').context("stat")?.1.split_whitespace().skip(11).take(count);
    Ok(times.map(str::parse::<f64>).sum::<Result<f64, _>>()? / 100.0)
}

/// A field of a `name: value` file of /proc, in its own unit.
pub(crate) fn field(path: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path).with_context(|| path.to_owned())?;
    let line = text.lines().find_map(|l| l.strip_prefix(name)).with_context(|| name.to_owned())?;
    Ok(line.trim_start_matches(':').split_whitespace().next().context("a number")?.parse()?)
}

/// The server's anonymous memory.
pub(crate) fn anonymous_mebibytes(cluster: &Cluster) -> Result<f64> {
    Ok(field(&format!("/proc/{}/status", cluster.pid()?), "RssAnon")? as f64 / 1024.0)
}

/// Reports the server's resident memory and its anonymous part. The rest is the executable.
pub(crate) fn report_memory(
    cluster: &Cluster,
    table: Table,
    what: &str,
    budget_mib: Option<f64>,
    headline: Option<Headline>,
) -> Result<()> {
    let status = format!("/proc/{}/status", cluster.pid()?);
    let mebibytes = |name| field(&status, name).map(|kib| kib as f64 / 1024.0);
    let (resident, anonymous) = (mebibytes("VmRSS")?, mebibytes("RssAnon")?);
    let row = table.row(format!("{what}: resident memory")).result(resident, Unit::Mebibytes);
    row.at_most(budget_mib).headline(headline).report();
    table.row(format!("{what}: its anonymous part")).result(anonymous, Unit::Mebibytes).report();
    Ok(())
}

/// Memory of an idle server.
pub(crate) fn idle(cluster: &Cluster) -> Result<()> {
    wait(SETTLE_SECONDS + IDLE_SECONDS);
    report_memory(cluster, Table::Node, "idle", Some(40.0), Some(Headline::IdleMemory))
}

/// From the creation of a pod to the moment a client sees its container running.
pub(crate) fn pod_start(cluster: &Cluster) -> Result<()> {
    let [p50, p99] = load::figures(cluster, "pods")?;
    let row = Table::Node.row("pod startup latency, p50").result(p50, Unit::Milliseconds);
    row.at_most(50.0).headline(Headline::PodStartup).report();
    Table::Node.row("pod startup latency, p99").result(p99, Unit::Milliseconds).at_most(100.0).report();
    Ok(())
}

/// Pods of the crowd: as many as a node takes by default, but for what runs there anyway.
const CROWD: u32 = 100;
/// Interval between metrics requests, as from metrics-server and autoscalers.
const ASKED_SECONDS: u64 = 15;
const QUESTIONS: u64 = 10;

/// The extra cost of serving metrics for many pods, compared with the same pods without requests.
pub(crate) fn metrics(cluster: &Cluster) -> Result<()> {
    let image = format!("--image={IMAGE}");
    let replicas = format!("--replicas={CROWD}");
    cluster.kubectl(&["create", "deployment", "crowd", &image, &replicas, "--", "sleep", "36000"])?;
    cluster.kubectl(&["rollout", "status", "deployment/crowd", "--timeout=300s"])?;
    wait(SETTLE_SECONDS);
    let pid = cluster.pid()?;
    let path = "/apis/metrics.k8s.io/v1beta1/namespaces/default/pods";
    let span = ASKED_SECONDS * QUESTIONS;
    let share = |from: f64, to: f64| (to - from) / span as f64 * 100.0;
    let begin = cpu_seconds(pid)?;
    wait(span);
    let quiet = cpu_seconds(pid)?;
    for _ in 0..QUESTIONS {
        let list: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", path])?)?;
        let pods = list["items"].as_array().map_or(0, Vec::len);
        ensure!(pods >= CROWD as usize, "metrics of {pods} pods alone");
        wait(ASKED_SECONDS);
    }
    let (quiet, asked) = (share(begin, quiet), share(quiet, cpu_seconds(pid)?));
    Table::Metrics
        .row(format!("{CROWD} pods: CPU without scraping"))
        .result(quiet, Unit::PercentOfCore)
        .report();
    let what = format!("{CROWD} pods: additional CPU for resource metrics every {ASKED_SECONDS} s");
    Table::Metrics.row(what).result(asked - quiet, Unit::PercentOfCore).at_most(0.1).report();
    scrapes(cluster)?;
    cluster.kubectl(&["delete", "deployment", "crowd", "--cascade=foreground"])?;
    Ok(())
}

/// The kubelet's default `maxPods`.
const FULL_NODE: u32 = 110;
/// The kubelet's paths that Prometheus and metrics-server scrape.
const SCRAPED: [&str; 5] =
    ["metrics", "metrics/cadvisor", "metrics/probes", "metrics/resource", "metrics/slis"];
/// Scrapes to average over, since CPU time is counted in steps of 10 ms.
const SCRAPES: u32 = 50;

/// The CPU time of a scrape of a full node. Scrapes are a second apart, so that CPU caches are cold.
fn scrapes(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["scale", "deployment/crowd", &format!("--replicas={FULL_NODE}")])?;
    cluster.kubectl(&["rollout", "status", "deployment/crowd", "--timeout=300s"])?;
    cluster.kubectl(&["create", "serviceaccount", "scraper"])?;
    let (role, account) = ("--clusterrole=system:kubelet-api-admin", "--serviceaccount=default:scraper");
    cluster.kubectl(&["create", "clusterrolebinding", "scraper", role, account])?;
    let header =
        format!("Authorization: Bearer {}", cluster.kubectl(&["create", "token", "scraper"])?.trim());
    let address =
        cluster.kubectl(&["get", "nodes", "-o", "jsonpath={.items[0].status.addresses[0].address}"])?;
    let pid = cluster.pid()?;
    for (what, paths, budget) in
        [("all metrics paths", &SCRAPED[..], Some(20.0)), ("`/stats/summary`", &["stats/summary"][..], None)]
    {
        let scrape = || {
            let mut curl = cluster.host.command("curl");
            curl.args([
                "--silent",
                "--show-error",
                "--fail",
                "--fail-early",
                "--insecure",
                "--header",
                &header,
            ]);
            isopod_testkit::run_ok(
                curl.args(paths.iter().map(|path| format!("https://{address}:10250/{path}"))),
            )
        };
        ensure!(scrape()?.matches("crowd-").count() >= FULL_NODE as usize, "{what}: pods are missing");
        wait(SETTLE_SECONDS);
        let begin = cpu_seconds(pid)?;
        for _ in 0..SCRAPES {
            scrape()?;
            wait(1);
        }
        let millis = (cpu_seconds(pid)? - begin) * 1000.0 / f64::from(SCRAPES);
        let row = Table::Metrics.row(format!("{FULL_NODE} pods: CPU time of a scrape of {what}"));
        row.result(millis, Unit::Milliseconds).at_most(budget).report();
    }
    Ok(())
}
