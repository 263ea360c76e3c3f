//! A real Prometheus with kube-prometheus's monitors, rules and dashboards watches two nodes: healthy under load, then
//! with failing requests, then with a stopped node. Every query about Kubernetes must have data, except for the
//! series that docs/monitoring.md lists. Queries about Windows, the machine and other programs may have none.
//!
//! Unlike in a real installation, the operator and Grafana do not run: the test converts the ServiceMonitors to scrape
//! configs, and sets the dashboards' variables. Scrapes and rules run every 5 seconds, and each minute of an alert's
//! `for` is a second. The pods' disk is a renamed loop device, and a stub replaces kube-state-metrics.

mod coverage;
mod manual;
mod server;
mod state_metrics;
mod stock;
mod upstream;

use crate::{BUSYBOX, busybox_images, cluster_with, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Agent, Cluster, run, run_ok, until};
use manual::Exceptions;
use nix::sys::stat::{major, minor};
use server::Prometheus;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use stock::{Kind, Query, text};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The disk that `shop.yaml` reads and writes.
const DISK: &str = "/run/isopod/disk";

/// Each job, and its number of instances.
const JOBS: [(&str, usize); 8] = [
    ("apiserver", 1),
    ("kube-controller-manager", 1),
    ("kube-scheduler", 1),
    ("kubelet", 2),
    ("kube-proxy", 2),
    ("coredns", 2),
    ("node-exporter", 2),
    ("kube-state-metrics", 1),
];
/// What `faults.yaml` and the requests that it fails must fire.
const FAULT_ALERTS: [&str; 4] =
    ["KubeAPIErrorBudgetBurn", "KubeAggregatedAPIDown", "CPUThrottlingHigh", "KubePodNotReady"];
/// What a stopped node must fire.
const NODE_ALERTS: [&str; 4] =
    ["KubeNodeNotReady", "KubeNodeUnreachable", "KubeletInstanceUnreachable", "TargetDown"];
/// What the faults fire only with some timings: it needs the APIService to fail between two scrapes.
const POSSIBLE_ALERTS: [&str; 1] = ["KubeAggregatedAPIErrors"];

#[test]
fn kube_prometheus_has_data_and_alerts_on_faults_only() -> Result<()> {
    sandbox!();
    mount_disk()?;
    let mut cluster = cluster_with(&["--node-monitor-grace-period=25s"])?;
    let host = cluster.lan.host()?;
    let image = &busybox_images(cluster.directory.path())?[0];
    let mut agent = Agent::join(&cluster, host.clone(), "node-2", image)?;
    until("node-2 is ready", TIMEOUT, || cluster.kubectl(&["wait", "node/node-2", "--for=condition=Ready"]))?;
    crate::workloads::apply_with_quota(&cluster, &include_str!("shop.yaml").replace("BUSYBOX", BUSYBOX))?;
    cluster.kubectl(&["rollout", "status", "-n=shop", "statefulset/store", "--timeout=120s"])?;
    let prometheus = Prometheus::start(&cluster, &host)?;
    let mut test = MonitoredCluster { cluster: &cluster, prometheus, queries: stock::queries()?, rounds: 0 };

    until("every target is up", TIMEOUT, || test.targets_are_up()).with_context(|| {
        let objects =
            cluster.kubectl(&["get", "-n=monitoring", "daemonsets,pods,endpointslices,events", "-owide"]);
        objects.unwrap_or_default()
            + &cluster.kubectl(&["logs", "-n=monitoring", "prometheus"]).unwrap_or_default()
    })?;
    test.stays_healthy()?;

    cluster.apply(&include_str!("faults.yaml").replace("BUSYBOX", BUSYBOX))?;
    until("the faults fire alerts", TIMEOUT, || {
        test.fail_requests()?;
        test.have_fired(&FAULT_ALERTS)
    })?;
    test.nothing_fired_but(&[&FAULT_ALERTS[..], &POSSIBLE_ALERTS].concat())?;

    agent.kill();
    until("the stopped node fires alerts", TIMEOUT, || {
        test.load()?;
        test.have_fired(&NODE_ALERTS)
    })?;
    test.nothing_fired_but(&[&FAULT_ALERTS[..], &POSSIBLE_ALERTS, &NODE_ALERTS].concat())?;

    // By now, the series that count errors exist too.
    until("every query has data", Duration::from_secs(30), || test.has_all_series())
}

/// Mounts a loop device at [`DISK`]. It is detached when the test's mount namespace ends.
fn mount_disk() -> Result<()> {
    let image = format!("{DISK}.img");
    fs::File::create(&image)?.set_len(8 << 20)?;
    fs::create_dir(DISK)?;
    run_ok(Command::new("mke2fs").args(["-q", "-t", "ext4", &image]))?;
    run_ok(Command::new("mount").args(["-o", "loop", &image, DISK]))?;
    // On cgroup v1, recent kernels count a disk's I/O only once a cgroup has had a limit for it. 0 is "unlimited".
    let limits = Path::new("/sys/fs/cgroup/blkio/blkio.throttle.read_iops_device");
    if limits.exists() {
        let device = fs::metadata(DISK)?.dev();
        fs::write(limits, format!("{}:{} 0", major(device), minor(device)))?;
    }
    Ok(())
}

struct MonitoredCluster<'c> {
    cluster: &'c Cluster,
    prometheus: Prometheus,
    queries: Vec<Query>,
    rounds: usize,
}

impl MonitoredCluster<'_> {
    fn targets_are_up(&self) -> Result<()> {
        let targets = self.prometheus.targets()?;
        let mut instances = BTreeMap::<&str, BTreeSet<&str>>::new();
        for target in &targets {
            ensure!(target["health"] == "up", "{}: {}", target["scrapeUrl"], target["lastError"]);
            let labels = &target["labels"];
            instances.entry(text(&labels["job"])).or_default().insert(text(&labels["instance"]));
        }
        let counts: BTreeMap<&str, usize> = instances.iter().map(|(job, all)| (*job, all.len())).collect();
        ensure!(counts == BTreeMap::from(JOBS), "the targets are {instances:?}");
        Ok(())
    }

    /// One round of work for every component, which takes a second or more.
    fn load(&mut self) -> Result<()> {
        self.rounds += 1;
        let kubectl = |line: &str| self.cluster.kubectl(&Vec::from_iter(line.split(' ')));
        kubectl(&format!("scale -n=shop deployment/web --replicas={}", 1 + self.rounds / 2 % 2))?;
        kubectl(&format!("create -n=shop configmap round-{}", self.rounds))?;
        kubectl("get -n=shop pods,services,componentstatuses")?;
        let watch_list =
            "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
        kubectl(&format!("get --raw=/api/v1/namespaces?{watch_list}&timeoutSeconds=1")).map(drop)
    }

    /// Loads the cluster for longer than most alerts are pending. The others must not even be pending.
    fn stays_healthy(&mut self) -> Result<()> {
        until("no alert is active", TIMEOUT, || {
            self.load()?;
            let scrapes = self.prometheus.values("min(count_over_time(up[5m]))")?;
            ensure!(scrapes.iter().any(|count| *count >= 7.0), "only {scrapes:?} scrapes");
            let mut active = self.prometheus.active()?;
            ensure!(active.contains_key("Watchdog"), "rules are not evaluated");
            active.retain(|name, _| self.reports_a_problem(name));
            ensure!(active.is_empty(), "{active:#?}");
            Ok(())
        })?;
        self.nothing_fired_but(&[])
    }

    /// Sends writes and a read that fail with 500, because their webhooks do not exist.
    fn fail_requests(&mut self) -> Result<()> {
        let manifest = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, labels: {reviewed: 'true'}}";
        let mut create = self.cluster.kubectl_command(&["create", "-n=faults", "--validate=false", "-f-"]);
        let created = run(&mut create, Some(&format!("---\n{manifest}\n").repeat(50)))?;
        ensure!(created.err.contains("failed calling webhook"), "{created:?}");
        self.cluster.apply("---\n{apiVersion: example.com/v1, kind: Widget, metadata: {name: one}}")?;
        let read = self.cluster.kubectl_try(&["get", "--raw=/apis/example.com/v1beta1/widgets/one"])?;
        ensure!(read.err.contains("conversion webhook"), "{read:?}");
        self.load()
    }

    /// Whether an alert is about the cluster. Two are meant to fire, and others describe the machine of the test.
    fn reports_a_problem(&self, alert: &str) -> bool {
        !["Watchdog", "InfoInhibitor", "NodeNetworkInterfaceFlapping"].contains(&alert)
            && self
                .queries
                .iter()
                .any(|query| query.kind == Kind::Alert && query.about_kubernetes && query.name == alert)
    }

    fn have_fired(&self, alerts: &[&str]) -> Result<()> {
        let fired = self.prometheus.fired()?;
        let silent: Vec<_> = alerts.iter().filter(|alert| !fired.contains(**alert)).collect();
        ensure!(silent.is_empty(), "{silent:?} did not fire");
        Ok(())
    }

    fn nothing_fired_but(&self, alerts: &[&str]) -> Result<()> {
        let mut fired = self.prometheus.fired()?;
        fired.retain(|name| self.reports_a_problem(name) && !alerts.contains(&name.as_str()));
        ensure!(fired.is_empty(), "{fired:?} fired; active: {:#?}", self.prometheus.active()?);
        Ok(())
    }

    fn has_all_series(&self) -> Result<()> {
        let exceptions = Exceptions::read(&self.prometheus).context("failed to read the manual's lists")?;
        let mut coverage = coverage::check(&self.prometheus, &self.queries, &exceptions)?;
        coverage.problems.extend(upstream::check(self.cluster, &self.prometheus, &exceptions)?);
        println!("{} queries: {:?}", self.queries.len(), coverage.outcomes);
        ensure!(coverage.problems.is_empty(), "\n{}", Vec::from_iter(coverage.problems).join("\n"));
        Ok(())
    }
}
