//! PostgreSQL on PersistentVolumeClaims: every committed row survives failures of pods, server and node.

mod backup;
pub(crate) mod image;
mod rows;

use crate::{binary, copy_binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions, LocalCluster};
use rows::Databases;
use std::fs;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn every_committed_row_survives_a_crash_and_an_upgrade_of_the_server() -> Result<()> {
    sandbox!();
    // Programs of its own, since an upgrade takes them away.
    let programs = tempfile::tempdir()?;
    let (old, new) = (programs.path().join("isopod-old"), programs.path().join("isopod-new"));
    copy_binary(&old)?;
    let mut cluster = Cluster::start(&old, &ClusterOptions::default())?;
    cluster.import(&image::postgres(cluster.directory.path())?)?;
    let mut db = Databases::create(&cluster)?;

    let running = db.running_since()?;
    db.write_until(|| cluster.kill())?;
    cluster.launch()?;
    cluster.wait_ready()?;
    db.wait_for_all_rows("the server reaches the databases again")?;
    cluster.terminate()?;
    copy_binary(&new)?;
    cluster.replace_binary(&new);
    fs::remove_file(&old)?;
    cluster.launch()?;
    cluster.wait_ready()?;
    db.wait_for_all_rows("a newer server reaches the databases")?;
    ensure!(db.running_since()? == running, "a database was started again");
    cluster.kubectl(&["delete", "pod", "-l", "app=db"])?;
    db.wait_for_all_rows("the next pods have the data of the last")
}

#[test]
fn every_committed_row_survives_a_power_failure_and_is_in_the_backup() -> Result<()> {
    sandbox!();
    let cluster = LocalCluster::start(binary(), &[])?;
    cluster.import(&image::postgres(cluster.directory.path())?)?;
    cluster.apply(include_str!("../manifests/postgres-backup.yaml"))?;
    let mut db = Databases::create(&cluster)?;

    db.write_until(|| cluster.node("stop", &["server-1", "--kill"]).map(drop))?;
    cluster.node("start", &["server-1"])?;
    db.wait_for_all_rows("the databases come back with the machine")?;

    cluster.kubectl(&["scale", "statefulset/db", "--replicas=1"])?;
    cluster.kubectl(&["wait", "--for=delete", "pod/db-1", "pod/db-2", "--timeout=60s"])?;
    cluster.kubectl(&["scale", "statefulset/db", "--replicas=3"])?;
    db.wait_for_all_rows("the databases are as many as before")?;
    grow(&db)?;

    backup::into_a_fresh_database(&db, cluster.directory.path())
}

/// A claim gets larger under a database that runs.
fn grow(db: &Databases) -> Result<()> {
    let larger = r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#;
    db.cluster.kubectl(&["patch", "pvc", "data-db-0", "-p", larger])?;
    let grown = "--for=jsonpath={.status.capacity.storage}=2Gi";
    db.cluster.kubectl(&["wait", "pvc/data-db-0", grown, "--timeout=60s"])?;
    let path = "jsonpath={range .items[*]}{.spec.claimRef.name}={.spec.capacity.storage} {end}";
    let volumes = db.cluster.kubectl(&["get", "pv", "-o", path])?;
    ensure!(volumes.contains("data-db-0=2Gi") && volumes.contains("data-db-1=1Gi"), "{volumes}");
    db.wait_for_all_rows("the database goes on")
}
