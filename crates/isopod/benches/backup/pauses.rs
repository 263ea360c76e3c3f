//! How long a pod that keeps writing is frozen for a backup, and stopped for a move.

use crate::{IMAGE, PASSPHRASE, TIMEOUT, cluster, fill, volume};
use anyhow::{Context, Result};
use isopod_figures::{Table, Unit};
use isopod_testkit::{Agent, Cluster, Packages, busybox, run_ok, until};
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const ROUNDS: usize = 5;
/// Changes a block of a file of 100 MB twenty times a second, as a database does.
const WRITER: &str = "while sleep 0.05; do dd if=/dev/urandom of=/data/0/0 bs=8192 count=1 seek=$((RANDOM % 12000)) conv=notrunc,fsync; done 2>/dev/null";

/// Gives the server's volumes an XFS on a loop device. It is unmounted with the sandbox.
fn mount_xfs(cluster: &Cluster) -> Result<()> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("debian");
    let packages = Packages::unpack(&cache, "xfsprogs", &["xfsprogs", "libinih1", "liburcu8"])?;
    let (disk, volumes) =
        (cluster.directory.path().join("xfs"), cluster.data_dir().join("kubelet/local-volumes"));
    File::create(&disk)?.set_len(4 << 30)?;
    let libraries = packages.root().join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
    run_ok(
        Command::new(packages.root().join("sbin/mkfs.xfs"))
            .env("LD_LIBRARY_PATH", libraries)
            .arg("-q")
            .arg(&disk),
    )?;
    fs::create_dir_all(&volumes)?;
    run_ok(Command::new("mount").args(["-o", "loop"]).arg(disk).arg(volumes)).map(drop)
}

/// The median of the number that follows `before` in the output of each round.
fn median(before: &str, mut round: impl FnMut(usize) -> Result<String>) -> Result<f64> {
    let mut numbers = Vec::new();
    for number in 0..ROUNDS {
        let said = round(number)?;
        let found =
            said.split_once(before).and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<f64>().ok());
        numbers.push(found.context(said)?);
    }
    numbers.sort_by(f64::total_cmp);
    Ok(numbers[ROUNDS / 2])
}

fn with_writer(prepare: impl FnOnce(&Cluster) -> Result<()>) -> Result<(Cluster, f64)> {
    let cluster = cluster(prepare)?;
    fill(&volume(&cluster, "writer", WRITER)?, 10, 100_000_000)?;
    let mut create = cluster
        .isopod_command(&["backup"], &["create", "--repository=ours", "--passphrase-file", PASSPHRASE]);
    create.current_dir(cluster.directory.path());
    let frozen = median("froze default/writer-0 for ", |_| run_ok(&mut create))?;
    Ok((cluster, frozen))
}

pub(crate) fn report() -> Result<()> {
    let row = |label, milliseconds| Table::BackupPauses.row(label).result(milliseconds, Unit::Milliseconds);
    let (_, frozen) = with_writer(mount_xfs)?;
    row("frozen for a backup, on XFS with reflinks", frozen).at_most(100.0).report();
    let (mut cluster, frozen) = with_writer(|_| Ok(()))?;
    row("frozen for a backup, without reflinks", frozen).report();
    let server = cluster.kubectl(&["get", "nodes", "-o", "jsonpath={.items[0].metadata.name}"])?;
    let (host, image) = (cluster.lan.host()?, busybox(IMAGE)?.write(cluster.directory.path())?);
    let _agent = Agent::join(&cluster, host, "agent-1", &image)?;
    until("the agent is Ready", TIMEOUT, || {
        cluster.kubectl(&["wait", "node/agent-1", "--for=condition=Ready"])
    })?;
    let stopped = median("stopped its pods for ", |round| {
        cluster.isopod(&["volume"], &["move", "data-writer-0", "--to", ["agent-1", &server][round % 2]])
    })?;
    row("stopped for a move", stopped * 1000.0).at_most(2000.0).report();
    Ok(())
}
