//! Workloads at zero replicas: the time to the first byte of a request that wakes one, and the cost of a thousand.

use crate::node::{IDLE_SECONDS, IMAGE, anonymous_mebibytes, cpu_seconds, wait};
use crate::{binary, millis};
use anyhow::{Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_testkit::{Cluster, ClusterOptions, busybox, sleeper, until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The workloads that are woken, one after the other, by each way.
const WOKEN: usize = 15;
const SLEEPERS: usize = 1000;
/// Fewer than a node's pods.
const BATCH: usize = 100;
const METRIC: &str = "active_connections";

fn all_asleep(cluster: &Cluster) -> Result<()> {
    until("all workloads sleep", Duration::from_secs(600), || {
        wait(2);
        let pods = cluster.kubectl(&["get", "pods", "-o=name"])?;
        ensure!(pods.is_empty(), "{} pods", pods.lines().count());
        Ok(())
    })
}

fn deploy(cluster: &Cluster, numbers: std::ops::Range<usize>) -> Result<()> {
    let objects = numbers.flat_map(|number| sleeper::objects(&format!("web-{number}"), IMAGE, METRIC));
    cluster.apply(&sleeper::manifest(objects))?;
    all_asleep(cluster)
}

/// In milliseconds.
fn first_byte(cluster: &Cluster, address: &str, name: &str) -> Result<f64> {
    cluster.host.enter(|| {
        let (begin, mut status) = (Instant::now(), [0; 12]);
        let mut stream = TcpStream::connect((address, 80))?;
        stream.write_all(format!("GET /hostname HTTP/1.1\r\nHost: {name}.test\r\n\r\n").as_bytes())?;
        stream.read_exact(&mut status)?;
        ensure!(status.ends_with(b"200"), "{}", String::from_utf8_lossy(&status));
        Ok(millis(begin.elapsed()))
    })
}

fn wake(cluster: &Cluster, way: &str, address_of: impl Fn(&str) -> Result<String>) -> Result<()> {
    let mut times = Vec::new();
    for name in (0..WOKEN).map(|number| format!("web-{number}")) {
        times.push(first_byte(cluster, &address_of(&name)?, &name)?);
        wait(1);
    }
    times.sort_by(f64::total_cmp);
    let row = |what: &str, time| {
        Table::Sleep.row(format!("first byte through {way}, {what}")).result(time, Unit::Milliseconds)
    };
    row("p50", times[WOKEN / 2]).at_most(150.0).report();
    row("slowest", times[WOKEN - 1]).report();
    all_asleep(cluster)
}

/// Anonymous memory in MiB, and the share of a core.
fn idle(cluster: &Cluster) -> Result<(f64, f64)> {
    wait(IDLE_SECONDS / 2);
    let before = cpu_seconds(cluster.pid()?)?;
    wait(IDLE_SECONDS);
    Ok((anonymous_mebibytes(cluster)?, (cpu_seconds(cluster.pid()?)? - before) / IDLE_SECONDS as f64))
}

/// With `is_short`, only the time to wake.
pub(crate) fn measure(is_short: bool) -> Result<()> {
    let cluster =
        Cluster::start(binary(), &ClusterOptions { flags: sleeper::FLAGS.map(str::to_owned).into() })?;
    cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
    let empty = if is_short { None } else { Some(idle(&cluster)?) };
    let rules = (0..WOKEN).map(|number| format!("--rule=web-{number}.test/*=web-{number}:80"));
    isopod_testkit::run_ok(cluster.kubectl_command(&["create", "ingress", "web"]).args(rules))?;
    deploy(&cluster, 0..WOKEN)?;
    wake(&cluster, "a cluster IP", |name| {
        cluster.kubectl(&["get", "service", name, "-o=jsonpath={.spec.clusterIP}"])
    })?;
    wake(&cluster, "an Ingress", |_| Ok(cluster.host.address.to_string()))?;
    let Some((empty_mebibytes, empty_cores)) = empty else { return Ok(()) };
    cluster.kubectl(&["delete", "ingress", "web"])?;
    for first in (WOKEN..SLEEPERS).step_by(BATCH) {
        deploy(&cluster, first..SLEEPERS.min(first + BATCH))?;
    }
    let (mebibytes, cores) = idle(&cluster)?;
    let row = |what: &str, value, unit| {
        Table::Sleep.row(format!("1,000 sleeping Deployments: {what}")).result(value, unit)
    };
    row("additional memory", mebibytes - empty_mebibytes, Unit::Mebibytes).at_most(20.0).report();
    row("additional CPU", (cores - empty_cores).max(0.0) * 100.0, Unit::PercentOfCore).report();
    Ok(())
}
