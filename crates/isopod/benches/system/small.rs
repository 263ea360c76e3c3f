//! The smallest memory limit under which a server runs ten pods and answers requests without thrashing.
//!
//! The server, its shims and its pods are in one memory cgroup without swap, which the node sees as a container sees its
//! own. A page counts for the cgroup that reads it first, so each limit gets a copy of the binary that is not cached yet.
//! The clients are outside. `limits=64,48` selects the limits in MiB, and `seconds=60` the length of the steady state.

use crate::binary;
use crate::node::IMAGE;
use anyhow::{Context, Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_host::cgroups::CGROUP_MOUNT;
use isopod_host::cgroups::files::{self, field, number};
use isopod_installation::data_dir::RUNTIME;
use isopod_testkit::{Cluster, ClusterOptions, busybox, run_ok, sleeper, until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Tried in this order, until one is too small.
const LIMITS_MIB: &str = "80,64,56,48,44,40";
const BUDGET_MIB: f64 = 48.0;
const PODS: usize = 10;
/// Requests run for this long before faults count. Pages that only the start needed make room meanwhile, and the work that
/// a node does every ten seconds reads its code for the first time.
const WARM_UP: Duration = Duration::from_secs(15);
/// Three periods of a node's lease and of its eviction checks.
const STEADY_SECONDS: &str = "30";
const FAULTS_PER_SECOND_MAX: f64 = 1.0;
/// For the node to be Ready, and again for the pods.
const START_TIME_MAX: Duration = Duration::from_secs(8);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: &str = "--request-timeout=2s";

/// A memory cgroup below the sandbox's.
struct Cgroup {
    /// Where its hierarchy is mounted.
    mount: PathBuf,
    dir: PathBuf,
    is_v2: bool,
}

impl Cgroup {
    fn create(mebibytes: u64) -> Result<Self> {
        let is_v2 = files::is_v2(Path::new(CGROUP_MOUNT));
        let mount = if is_v2 { CGROUP_MOUNT.into() } else { Path::new(CGROUP_MOUNT).join("memory") };
        if is_v2 {
            files::enable(&mount, &files::controllers(&mount)?)?;
        }
        let cgroup = Self { dir: mount.join(format!("small-{mebibytes}")), mount, is_v2 };
        fs::create_dir(&cgroup.dir)?;
        cgroup.limit(mebibytes)?;
        // A kernel without swap lacks the file.
        let _ = fs::write(cgroup.dir.join(if is_v2 { "memory.swap.max" } else { "memory.swappiness" }), "0");
        Ok(cgroup)
    }

    fn limit(&self, mebibytes: u64) -> Result<()> {
        let file = if self.is_v2 { "memory.max" } else { "memory.limit_in_bytes" };
        fs::write(self.dir.join(file), format!("{mebibytes}M")).context("failed to set the memory limit")
    }

    /// A value of a keyed file, by its names on cgroup v1 and v2.
    fn value(&self, v1: (&str, &str), v2: (&str, &str)) -> Result<u64> {
        let (file, key) = if self.is_v2 { v2 } else { v1 };
        field(&fs::read_to_string(self.dir.join(file))?, key).with_context(|| format!("no {key} in {file}"))
    }

    fn stat(&self, v1: &str, v2: &str) -> Result<u64> {
        self.value(("memory.stat", v1), ("memory.stat", v2))
    }

    fn major_faults(&self) -> Result<u64> {
        self.stat("total_pgmajfault", "pgmajfault")
    }

    /// cgroup v1 counts only the server and the shims here; a pod that was killed shows as a restart.
    fn oom_kills(&self) -> Result<u64> {
        self.value(("memory.oom_control", "oom_kill"), ("memory.events", "oom_kill"))
    }

    /// Anonymous memory, the kernel's, and page cache, in MiB.
    fn parts(&self) -> Result<[f64; 3]> {
        let kernel =
            number(&self.dir, "memory.kmem.usage_in_bytes").map_or_else(|| self.stat("", "kernel"), Ok);
        let parts = [self.stat("total_rss", "anon")?, kernel?, self.stat("total_cache", "file")?];
        Ok(parts.map(|bytes| bytes as f64 / f64::from(1 << 20)))
    }

    /// A program that runs `copy` as a server with this cgroup as its root, and the binary for other commands.
    fn launcher(&self, copy: &Path) -> String {
        let (binary, copy) = (binary().display(), copy.display());
        let (mount, dir) = (self.mount.display(), self.dir.display());
        // Only a cgroup v2 without processes can enable controllers. The sandbox has left the root of a hybrid layout's
        // cgroup v2 for the same reason, and the new namespace must begin where that is mounted.
        let (outside, inside) = if self.is_v2 {
            (
                String::new(),
                format!(
                    "mount -t cgroup2 none {mount}; mkdir {mount}/init; echo $$ > {mount}/init/cgroup.procs"
                ),
            )
        } else {
            let unified = format!("{CGROUP_MOUNT}/unified/cgroup.procs");
            (
                format!("[ ! -e {unified} ] || echo $$ > {unified}"),
                format!("mount -t cgroup -o memory none {mount}"),
            )
        };
        format!(
            r#"#!/bin/sh -e
[ "$1" = server ] || exec "{binary}" "$@"
echo $$ > {dir}/cgroup.procs
{outside}
exec unshare --cgroup --mount --propagation unchanged sh -ec \
    'mount --make-rprivate /sys; umount --lazy {mount}; {inside}; exec "$0" "$@"' "{copy}" "$@"
"#
        )
    }
}

/// Drops the files at or below a path from the page cache.
fn uncache(path: &Path) -> Result<()> {
    let actions = "-type f -exec sync {} ; -exec dd if={} iflag=nocache count=0 status=none ;";
    run_ok(Command::new("find").arg(path).args(actions.split(' '))).map(drop)
}

/// Starts the server and the pods, and returns the URL of their Service.
fn start(cluster: &mut Cluster) -> Result<String> {
    cluster.launch()?;
    let get =
        |object, path| cluster.kubectl(&["get", object, &format!("-o=jsonpath={path}"), REQUEST_TIMEOUT]);
    let wait_for = |object, path, wanted: &str| {
        until(object, START_TIME_MAX, || {
            let found = get(object, path)?;
            ensure!(found == wanted, "{path} is {found:?}");
            Ok(())
        })
    };
    wait_for("node/node-1", r#"{.status.conditions[?(@.type=="Ready")].status}"#, "True")?;
    cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
    uncache(&cluster.data_dir().join(RUNTIME))?;
    let [mut deployment, service, _] = sleeper::objects("web", IMAGE, "");
    deployment["spec"]["replicas"] = PODS.into();
    cluster.apply(&sleeper::manifest([deployment, service]))?;
    wait_for("deployment/web", "{.status.readyReplicas}", &PODS.to_string())?;
    let url = format!("http://{}/hostname", get("service/web", "{.spec.clusterIP}")?);
    until("the Service", START_TIME_MAX, || fetch(cluster, &url))?;
    Ok(url)
}

fn fetch(cluster: &Cluster, url: &str) -> Result<()> {
    let mut curl = cluster.host.command("curl");
    run_ok(curl.args(["-sSf", "--max-time", "2"]).arg(format!("{url}?[1-{PODS}]"))).map(drop)
}

/// Reads and writes through the API, and sends requests through the Service. Every request must succeed.
#[allow(clippy::disallowed_methods, reason = "paces the requests")]
fn send_requests(cluster: &Cluster, url: &str, time: Duration) -> Result<()> {
    let begin = Instant::now();
    while begin.elapsed() < time {
        let pods = cluster.kubectl(&["get", "pods", "--no-headers", REQUEST_TIMEOUT])?;
        let is_healthy = |line: &&str| line.split_whitespace().skip(1).take(3).eq(["1/1", "Running", "0"]);
        ensure!(
            pods.lines().count() == PODS && pods.lines().all(|line| is_healthy(&line)),
            "pods failed:\n{pods}"
        );
        let annotation = format!("round={}", begin.elapsed().as_micros());
        cluster.kubectl(&["annotate", "--overwrite", "namespace/default", &annotation, REQUEST_TIMEOUT])?;
        fetch(cluster, url)?;
        std::thread::sleep(ROUND_PAUSE);
    }
    Ok(())
}

/// The parts of the memory in the steady state, or why the limit is too small.
fn serve(cluster: &mut Cluster, cgroup: &Cgroup, steady: Duration) -> Result<[f64; 3]> {
    let url = start(cluster)?;
    send_requests(cluster, &url, WARM_UP)?;
    let (begin, before) = (Instant::now(), cgroup.major_faults()?);
    send_requests(cluster, &url, steady)?;
    let rate = (cgroup.major_faults()? - before) as f64 / begin.elapsed().as_secs_f64();
    let parts @ [anonymous, kernel, cache] = cgroup.parts()?;
    println!(
        "  {rate:.1} major faults/s; {anonymous:.1} MiB anonymous, {kernel:.1} kernel, {cache:.1} page cache"
    );
    ensure!(cgroup.oom_kills()? == 0, "a process was OOM-killed");
    ensure!(rate < FAULTS_PER_SECOND_MAX, "it thrashes");
    Ok(parts)
}

/// `None` if the limit is too small.
fn try_limit(mebibytes: u64, steady: Duration) -> Result<Option<[f64; 3]>> {
    println!("{mebibytes} MiB:");
    let cgroup = Cgroup::create(mebibytes)?;
    // Beside the binary, since the temporary directory may be in memory.
    let directory = tempfile::tempdir_in(binary().parent().context("the binary's directory")?)?;
    let [copy, launcher] = ["isopod", "launcher"].map(|name| directory.path().join(name));
    fs::copy(binary(), &copy)?;
    uncache(&copy)?;
    fs::write(&launcher, cgroup.launcher(&copy))?;
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755))?;
    let mut cluster = Cluster::prepare(&launcher, &ClusterOptions::default())?;
    let served = serve(&mut cluster, &cgroup, steady);
    // A server that thrashes would be slow to stop.
    cgroup.limit(mebibytes + 1024)?;
    Ok(served.inspect_err(|error| println!("  too small: {error:#}")).ok())
}

pub(crate) fn measure(arguments: &[String]) -> Result<()> {
    let setting =
        |name, default| arguments.iter().find_map(|word| word.strip_prefix(name)).unwrap_or(default);
    let steady = Duration::from_secs(setting("seconds=", STEADY_SECONDS).parse().context("seconds=")?);
    let limits = setting("limits=", LIMITS_MIB).split(',').map(str::parse);
    let mut smallest = None;
    for mebibytes in limits.collect::<Result<Vec<u64>, _>>().context("limits=")? {
        let Some(parts) = try_limit(mebibytes, steady)? else { break };
        smallest = Some((mebibytes, parts));
    }
    let (mebibytes, parts) = smallest.context("the first limit is too small")?;
    let row = Table::Small.row(format!("smallest memory limit for a server with {PODS} pods"));
    row.result(mebibytes as f64, Unit::Mebibytes).at_most(BUDGET_MIB).report();
    for (name, part) in ["anonymous memory", "kernel memory", "page cache"].into_iter().zip(parts) {
        Table::Small.row(format!("its {name}")).result(part, Unit::Mebibytes).report();
    }
    Ok(())
}
