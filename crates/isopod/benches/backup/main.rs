//! `make bench BENCH=backup`: backups and restores beside restic in one run, and how long pods pause for a backup and for
//! a move.
//!
//! `restic` and `pauses` select a part. `scripts/install-deps compat` installs restic. Timings are only reported.

mod pauses;

use anyhow::{Context, Result, ensure};
use isopod_figures::{Table, Unit};
use isopod_testkit::{Cluster, ClusterOptions, busybox, product, run_ok, sandbox, until};
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const IMAGE: &str = "test.local/busybox:1";
const TIMEOUT: Duration = Duration::from_secs(120);
const PASSPHRASE: &str = "passphrase";
/// A file is read again by the next backup unless it is this old.
const SETTLED: Duration = Duration::from_secs(3);
const STEPS: [&str; 3] = ["first backup", "unchanged backup", "restore"];

/// The number of files and their mean size.
const SETS: [(&str, usize, usize); 2] =
    [("2 GB in 20 files", 20, 100_000_000), ("100,000 files of 4 kB", 100_000, 4000)];

fn binary() -> &'static Path {
    product(env!("CARGO_BIN_EXE_isopod"))
}

#[allow(clippy::disallowed_methods, reason = "it has no runtime")]
fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// Writes files of which half compresses, a thousand to a directory.
fn fill(root: &Path, count: usize, bytes: usize) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(count as u64);
    for number in 0..count {
        let mut content = vec![0; if count > 100 { random.random_range(1..2 * bytes) } else { bytes }];
        random.fill_bytes(&mut content);
        if number % 2 == 1 {
            content.iter_mut().for_each(|byte| *byte = b'a' + (*byte & 15));
        }
        let directory = root.join((number / 1000).to_string());
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(number.to_string()), content)?;
    }
    run_ok(Command::new("sync").arg("-f").arg(root))?;
    sleep(SETTLED);
    Ok(())
}

/// Starts a StatefulSet with one pod that runs a script, and returns the directory of its volume on the server.
fn volume(cluster: &Cluster, name: &str, script: &str) -> Result<PathBuf> {
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", format!("trap exit TERM; {script} & wait")],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}}]}});
    cluster.apply(&set.to_string())?;
    until("the pod runs", TIMEOUT, || cluster.kubectl(&["exec", &format!("{name}-0"), "--", "true"]))?;
    let volume =
        cluster.kubectl(&["get", "pvc", &format!("data-{name}-0"), "-o", "jsonpath={.spec.volumeName}"])?;
    Ok(cluster.data_dir().join("kubelet/local-volumes").join(volume))
}

/// `prepare` runs before the server starts.
fn cluster(prepare: impl FnOnce(&Cluster) -> Result<()>) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(binary(), &ClusterOptions::default())?;
    prepare(&cluster)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    cluster.import(&busybox(IMAGE)?.write(cluster.directory.path())?)?;
    fs::write(cluster.directory.path().join(PASSPHRASE), "correct horse battery")?;
    Ok(cluster)
}

/// A value of `/proc/PID/status`, in MiB.
fn memory(pid: u32, field: &str) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}

/// The seconds until what a command wrote is on disk, and its peak memory with the growth of the server's.
fn measure(command: &mut Command, directory: &Path, server: Option<u32>) -> Result<[f64; 2]> {
    if let Some(pid) = server {
        // This resets the peak.
        fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    }
    let (before, begun) = (server.and_then(|pid| memory(pid, "VmRSS:")), Instant::now());
    let mut child = command.current_dir(directory).stdout(Stdio::null()).spawn()?;
    let mut peak = 0.0;
    while child.try_wait()?.is_none() {
        peak = memory(child.id(), "VmHWM:").unwrap_or(peak);
        sleep(Duration::from_millis(5));
    }
    ensure!(child.wait()?.success(), "{command:?} failed");
    run_ok(Command::new("sync").arg("-f").arg(directory))?;
    let growth =
        server.and_then(|pid| memory(pid, "VmHWM:")).zip(before).map_or(0.0, |(peak, before)| peak - before);
    Ok([begun.elapsed().as_secs_f64(), peak + growth])
}

/// The measurements of each of the [`STEPS`], for isopod and for restic.
fn run_steps(count: usize, bytes: usize) -> Result<Vec<[[f64; 2]; 2]>> {
    let cluster = cluster(|_| Ok(()))?;
    let (directory, files) = (cluster.directory.path(), volume(&cluster, "idle", "sleep 100000")?);
    fill(&files, count, bytes)?;
    let restic = |words: &[&str]| {
        let mut command =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/restic/bin/restic"));
        command.args(["--repo=theirs", "--cache-dir=cache", "--password-file", PASSPHRASE]).args(words);
        command
    };
    let isopod = |words: &[&str]| {
        let mut command = cluster.isopod_command(&["backup"], words);
        command.args(["--repository=ours", "--passphrase-file", PASSPHRASE]);
        command
    };
    run_ok(restic(&["init"]).current_dir(directory)).context("run scripts/install-deps compat")?;
    let mut steps = Vec::new();
    for _ in 0..2 {
        steps.push([
            measure(&mut isopod(&["create"]), directory, Some(cluster.pid()?))?,
            measure(restic(&["backup"]).arg(&files), directory, None)?,
        ]);
    }
    steps.push([
        measure(&mut isopod(&["restore", "latest", "--data-dir=by-isopod"]), directory, None)?,
        measure(&mut restic(&["restore", "latest", "--target=by-restic"]), directory, None)?,
    ]);
    let restored = directory.join("by-isopod").join(files.strip_prefix(cluster.data_dir())?);
    run_ok(Command::new("diff").arg("-r").arg(&files).arg(restored))?;
    Ok(steps)
}

fn beside_restic() -> Result<()> {
    for (name, count, bytes) in SETS {
        let (tenth, whole) = (run_steps(count / 10, bytes)?, run_steps(count, bytes)?);
        for ((step, [ours, theirs]), [small, _]) in STEPS.iter().zip(whole).zip(tenth) {
            let row = Table::Backup.row(format!("{name}: {step}"));
            let row = row.column("isopod", ours[0], Unit::Seconds).column("restic", theirs[0], Unit::Seconds);
            let row = row.column("Speed-up", theirs[0] / ours[0], Unit::Times).at_least(1.0);
            let row = row.column("Memory", ours[1], Unit::Mebibytes).at_most(theirs[1].round());
            let row = row.column("restic's memory", theirs[1], Unit::Mebibytes);
            row.column("Time for ten times the data", ours[0] / small[0], Unit::Times).at_most(10.0).report();
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    if !sandbox::enter()? {
        return sandbox::run_program();
    }
    let is_named = |part: &str| std::env::args().any(|word| word == part);
    if !is_named("pauses") {
        beside_restic()?;
    }
    if !is_named("restic") {
        pauses::report()?;
    }
    Ok(())
}
