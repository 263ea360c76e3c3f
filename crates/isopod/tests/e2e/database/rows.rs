//! Compares the rows in the databases with the expected ones.

use super::MINUTE;
use anyhow::{Context, Result, ensure};
use isopod_testkit::{Kubectl, until};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const PODS: [&str; 3] = ["db-0", "db-1", "db-2"];
/// Rows that a client has to get acknowledged before the server is killed.
const ACKNOWLEDGED_MIN: usize = 20;

/// Three databases; the first has a log with a row for each transaction.
pub(super) struct Databases {
    pub(super) cluster: Kubectl,
    /// The last row that was acknowledged.
    pub(super) rows: usize,
}

impl Databases {
    /// Starts the databases, and writes into each whose it is.
    pub(super) fn create(cluster: &Kubectl) -> Result<Self> {
        cluster.apply(include_str!("../manifests/postgres.yaml"))?;
        let db = Databases { cluster: cluster.clone(), rows: 0 };
        db.ready()?;
        for pod in PODS {
            db.sql(pod, "create table log (n int primary key); create table owner (name text)")?;
            db.sql(pod, &format!("insert into owner values ('{pod}')"))?;
        }
        Ok(db)
    }

    pub(super) fn sql(&self, pod: &str, statement: &str) -> Result<String> {
        Ok(self.cluster.kubectl(&["exec", pod, "--", "psql", "-qAt", "-c", statement])?.trim().to_owned())
    }

    /// Waits until as many databases as wanted answer.
    pub(super) fn ready(&self) -> Result<()> {
        self.cluster.kubectl(&["rollout", "status", "statefulset/db", "--timeout=120s"]).map(drop)
    }

    /// When each database was started.
    pub(super) fn running_since(&self) -> Result<Vec<String>> {
        PODS.iter().map(|pod| self.sql(pod, "select pg_postmaster_start_time()")).collect()
    }

    /// Waits until every row can be read, in the database where it was written.
    pub(super) fn wait_for_all_rows(&self, what: &str) -> Result<()> {
        let rows = self.rows;
        until(what, 2 * MINUTE, || {
            let count = self.sql("db-0", &format!("select count(*) from log where n <= {rows}"))?;
            ensure!(count == rows.to_string(), "{count} of {rows} rows");
            for pod in PODS {
                ensure!(self.sql(pod, "select name from owner")? == pod, "{pod} has the data of another");
            }
            Ok(())
        })
    }

    /// Writes row after row, each a transaction, until `kill` ends the server under it.
    pub(super) fn write_until(&mut self, kill: impl FnOnce() -> Result<()>) -> Result<()> {
        let script =
            "n=1; while psql -qAt -c \"insert into log values ($n) returning n\"; do n=$((n + 1)); done";
        let mut writer = self
            .cluster
            .kubectl_command(&["exec", "db-0", "--", "sh", "-c", script])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .context("start the writer")?;
        let mut rows = BufReader::new(writer.stdout.take().context("its output")?).lines();
        while self.rows < ACKNOWLEDGED_MIN {
            self.rows = rows.next().context("the writer ended early")??.parse()?;
        }
        kill()?;
        for row in rows {
            self.rows = row?.parse().unwrap_or(self.rows);
        }
        writer.wait()?;
        Ok(())
    }
}
