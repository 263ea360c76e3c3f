//! Compares `isopod snapshot` with the AWS SDK for Python, on a server that records their requests. The cases are in
//! `compare.py`.

use crate::{binary, sandbox};
use anyhow::{Result, ensure};
use isopod_testkit::{Cluster, netns, run};
use std::process::Command;

fn compare(cluster: &Cluster, parts: &[&str]) -> Result<()> {
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/compat/s3/compare.py")]);
    python.arg(binary()).arg(cluster.data_dir()).args(parts).env_clear().env("PYTHONUTF8", "1");
    // With nothing but loopback, neither client can reach AWS or a metadata service.
    let compared = netns::isolated(move || run(&mut python, None))?;
    ensure!(compared.ok, "{}{}", compared.out, compared.err);
    Ok(())
}

#[test]
fn s3_requests_and_results_are_those_of_the_aws_sdk() -> Result<()> {
    sandbox!();
    let cluster = crate::snapshots::server_without_node(&[])?;
    compare(&cluster, &["odd_keys", "endpoints", "credentials", "instance_role", "errors"])?;
    let large = tempfile::NamedTempFile::new()?;
    std::fs::write(&large, "x".repeat(1_000_000))?;
    let from_file = format!("--from-file={}", large.path().display());
    for number in 0..9 {
        cluster.kubectl(&["create", "configmap", &format!("large-{number}"), &from_file])?;
    }
    compare(&cluster, &["multipart"])
}
