//! PostgreSQL on PersistentVolumeClaims: every committed row survives failures of pods, server and node.

mod backup;
mod image;
mod rows;

use crate::{copy_binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, ClusterOptions};
use rows::Databases;
use std::fs;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn every_committed_row_is_there() -> Result<()> {
    sandbox!();
    // Programs of its own, since an upgrade takes them away.
    let programs = tempfile::tempdir()?;
    let (old, new) = (programs.path().join("isopod-old"), programs.path().join("isopod-new"));
    copy_binary(&old)?;
    let cluster = Cluster::start(&old, &ClusterOptions::default())?;
    cluster.import(&image::postgres(cluster.directory.path())?)?;
    cluster.apply(include_str!("../manifests/postgres.yaml"))?;
    cluster.apply(include_str!("../manifests/postgres-backup.yaml"))?;
    let mut db = Databases::fill(cluster)?;

    let running = db.running_since()?;
    db.write_until_killed()?;
    db.cluster.launch()?;
    db.cluster.wait_ready()?;
    db.whole("the server reaches the databases again")?;
    grow(&db)?;
    db.cluster.terminate()?;
    copy_binary(&new)?;
    db.cluster.exchange_binary(&new);
    fs::remove_file(&old)?;
    db.cluster.launch()?;
    db.cluster.wait_ready()?;
    db.whole("a newer server reaches the databases")?;
    ensure!(db.running_since()? == running, "a database was started again");

    db.cluster.kubectl(&["scale", "statefulset/db", "--replicas=1"])?;
    db.cluster.kubectl(&["wait", "--for=delete", "pod/db-1", "pod/db-2", "--timeout=60s"])?;
    db.cluster.kubectl(&["scale", "statefulset/db", "--replicas=3"])?;
    db.whole("the databases are as many as before")?;
    db.cluster.kubectl(&["delete", "pod", "-l", "app=db"])?;
    db.whole("the next pods have the data of the last")?;

    db.cluster.cut_power()?;
    db.cluster.launch()?;
    db.cluster.wait_ready()?;
    db.whole("the databases come back with the machine")?;

    backup::into_a_fresh_database(&db)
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
    db.whole("the database goes on")
}
