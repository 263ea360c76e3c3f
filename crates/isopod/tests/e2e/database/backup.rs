//! A database that is backed up by a CronJob, and restored into an empty one.

use super::MINUTE;
use super::rows::Databases;
use anyhow::{Result, ensure};
use isopod_testkit::until;
use std::path::Path;

/// Takes a backup out of the cluster, and into a database that has just been made.
pub(super) fn into_a_fresh_database(db: &Databases, directory: &Path) -> Result<()> {
    let Databases { cluster, rows } = db;
    // One that is made now has all rows, and those of the schedule are made as well.
    cluster.kubectl(&["create", "job", "now", "--from=cronjob/backup"])?;
    cluster.kubectl(&["scale", "statefulset/db", "--replicas=4"])?;
    cluster.kubectl(&["wait", "job/now", "--for=condition=Complete", "--timeout=120s"])?;
    cluster.kubectl(&["wait", "pod/shelf", "--for=condition=Ready", "--timeout=120s"])?;
    let file = cluster.kubectl(&["exec", "shelf", "--", "sh", "-c", "ls /backup/now-*.sql"])?;
    let local = directory.join("backup.sql").to_string_lossy().into_owned();
    cluster.kubectl(&["cp", &format!("shelf:{}", file.trim()), &local])?;

    db.ready()?;
    cluster.kubectl(&["cp", &local, "db-3:/tmp/backup.sql"])?;
    let restore = ["psql", "-q", "-v", "ON_ERROR_STOP=1", "-f", "/tmp/backup.sql"];
    cluster.kubectl(&[&["exec", "db-3", "--"][..], &restore].concat())?;
    let restored =
        db.sql("db-3", &format!("select count(*), name from log, owner where n <= {rows} group by name"))?;
    ensure!(restored == format!("{rows}|db-0"), "{restored} of {rows} rows");

    until("a backup by the schedule", 3 * MINUTE, || {
        let path = "jsonpath={.status.lastSuccessfulTime}";
        ensure!(!cluster.kubectl(&["get", "cronjob", "backup", "-o", path])?.is_empty());
        Ok(())
    })
}
