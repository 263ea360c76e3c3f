//! The crate `isopod-test-cluster`, as a kube-rs test uses it.

use crate::{binary, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_test_cluster::{Builder, Error, TestCluster};
use isopod_testkit::{Lan, run, until};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams, ResourceExt};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Makes the test binary play a user's test, with a cluster in this directory.
const CHILD_DIRECTORY_VARIABLE: &str = "ISOPOD_TEST_VICTIM";

fn builder(directory: &Path) -> Builder {
    TestCluster::builder().program(binary()).clusters_dir(directory)
}

fn clusters(directory: &Path) -> Result<usize> {
    Ok(std::fs::read_dir(directory.join("clusters"))?.count())
}

async fn node_names(cluster: &TestCluster) -> Result<Vec<String>> {
    let nodes = Api::<Node>::all(cluster.client().await?).list(&ListParams::default()).await?;
    Ok(nodes.iter().map(ResourceExt::name_any).collect())
}

#[test]
fn each_test_gets_a_cluster_of_its_own() -> Result<()> {
    sandbox!();
    let (mut lan, state) = (Lan::new()?, tempfile::tempdir()?);
    let directory = state.path();
    lan.host()?.enter(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (first, second) = (builder(directory).agents(1).start()?, builder(directory).start()?);
        assert_eq!(runtime.block_on(node_names(&first))?, ["agent-1", "server-1"]);
        assert_eq!(runtime.block_on(node_names(&second))?, ["server-1"]);

        let failed = first.command(&["node", "stop"], &["agent-9"]).expect_err("there is no such node");
        ensure!(failed.to_string().contains("agent-9"), "{failed}");
        let failed = builder(directory).snapshot("absent").start().expect_err("there is no such snapshot");
        ensure!(matches!(&failed, Error::Failed { stderr, .. } if stderr.contains("absent")), "{failed}");
        let failed =
            TestCluster::builder().program("/absent/isopod").start().expect_err("there is no program");
        assert_eq!(failed.to_string(), "failed to run /absent/isopod");

        drop(first);
        assert_eq!(clusters(directory)?, 1);
        second.delete()?;
        assert_eq!(clusters(directory)?, 0);
        Ok(())
    })
}

#[test]
fn the_cluster_of_a_killed_test_is_deleted() -> Result<()> {
    if let Some(directory) = std::env::var_os(CHILD_DIRECTORY_VARIABLE) {
        let _cluster = builder(directory.as_ref()).start()?;
        println!("\nstarted");
        return Ok(std::io::stdin().read_exact(&mut [0])?);
    }
    sandbox!();
    let (mut lan, state) = (Lan::new()?, tempfile::tempdir()?);
    let mut command = lan.host()?.command(&std::env::current_exe()?.to_string_lossy());
    command.args(["ci::rust::the_cluster_of_a_killed_test_is_deleted", "--exact", "--nocapture"]);
    command
        .env(CHILD_DIRECTORY_VARIABLE, state.path())
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut victim = command.spawn()?;
    let mut lines = BufReader::new(victim.stdout.take().context("its output")?).lines();
    ensure!(lines.any(|line| line.is_ok_and(|line| line == "started")), "the cluster did not start");
    // The sandbox has its own PID namespace.
    let processes = || Ok::<_, anyhow::Error>(run(Command::new("pgrep").args(["-af", " server"]), None)?.out);
    ensure!(clusters(state.path())? == 1 && !processes()?.is_empty());

    killpg(Pid::from_raw(victim.id().try_into()?), Signal::SIGKILL)?;
    victim.wait()?;
    until("the cluster is deleted", Duration::from_secs(60), || {
        let left = processes()?;
        ensure!(clusters(state.path())? == 0 && left.is_empty(), "{left}");
        Ok(())
    })
}
