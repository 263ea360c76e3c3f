//! Backups and moves of the journal's volumes, during which a node is killed.

use crate::cluster::TestCluster;
use crate::plan::{NODES, SERVERS, node_name};
use crate::{TIMEOUT, sleep, volumes};
use anyhow::{Context, Result, ensure};
use isopod_testkit::{run_ok, until};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Kills a node at a moment within the first two seconds of a command, and starts it again once that has ended.
fn kill_during(
    cluster: &mut TestCluster,
    mut command: Command,
    node: usize,
    choice: usize,
) -> Result<Option<i32>> {
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    sleep(Duration::from_millis(2 * choice as u64));
    cluster.nodes[node].kill();
    sleep(Duration::from_secs(1));
    cluster.nodes[node].launch(&[])?;
    Ok(child.wait()?.code())
}

/// The restore goes to a data directory of its own, since the records after the backup must not be lost.
pub(crate) fn back_up(cluster: &mut TestCluster, server: usize, agent: usize, choice: usize) -> Result<()> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("passphrase"), "correct horse battery")?;
    let backup = |cluster: &TestCluster, words: &[&str]| {
        let mut command = cluster.nodes[server].isopod("backup");
        command
            .args(words)
            .args(["--repository=repository", "--passphrase-file=passphrase"])
            .current_dir(directory.path());
        command
    };
    let code = kill_during(cluster, backup(cluster, &["create"]), agent, choice)?;
    ensure!(matches!(code, Some(0 | 3)), "the backup ended with {code:?}");
    let acknowledged =
        (0..NODES).map(|ordinal| volumes::acknowledged(cluster, ordinal)).collect::<Result<Vec<_>>>()?;
    until("a backup is whole", TIMEOUT, || run_ok(&mut backup(cluster, &["create"])))?;
    run_ok(&mut backup(cluster, &["prune", "--keep=1"]))?;
    run_ok(&mut backup(cluster, &["check", "--read-data"]))?;
    run_ok(&mut backup(cluster, &["restore", "latest", "--data-dir=restored"]))?;
    for (ordinal, acknowledged) in acknowledged.iter().enumerate() {
        let records = volumes::records(cluster, ordinal)?;
        let volume = records.parent().and_then(|path| path.file_name()).context("no volume")?;
        let restored = directory.path().join("restored/kubelet/local-volumes").join(volume).join("records");
        volumes::compare(ordinal, acknowledged, &restored).context("in the backup")?;
    }
    Ok(())
}

/// The volume returns, since its pod may not share a node with another of the journal.
pub(crate) fn relocate(
    cluster: &mut TestCluster,
    [from, to]: [usize; 2],
    killed: usize,
    choice: usize,
) -> Result<()> {
    let is_there = |ordinal: &usize| {
        volumes::records(cluster, *ordinal).is_ok_and(|path| path.starts_with(cluster.nodes[from].data_dir()))
    };
    let ordinal = (0..NODES).find(is_there).context("the node has no volume")?;
    let server = (0..SERVERS).find(|server| *server != killed).context("no server")?;
    let move_to = |cluster: &TestCluster, node: usize| {
        let mut command = cluster.nodes[server].isopod("volume");
        command.args(["move", &format!("data-journal-{ordinal}"), "--to", &node_name(node)]);
        command
    };
    kill_during(cluster, move_to(cluster, to), killed, choice)?;
    volumes::check(cluster).context("after the interrupted move")?;
    until("the volume is back, and its only copy", TIMEOUT, || {
        run_ok(&mut move_to(cluster, from))?;
        let copies = fs::read_dir(cluster.nodes[to].data_dir().join("kubelet/local-volumes"))?.flatten();
        let copies: Vec<_> =
            copies.map(|entry| entry.file_name()).filter(|name| name != ".staging").collect();
        ensure!(copies.len() == 1, "{} has {copies:?}", node_name(to));
        Ok(())
    })
}
