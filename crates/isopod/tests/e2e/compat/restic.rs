//! The real restic gets a volume's files out of a backup, with the commands of the manual.

use crate::local_volumes::Fixture;
use crate::recovery::page;
use crate::sandbox;
use anyhow::{Context, Result};
use isopod_testkit::run_ok;
use std::process::Command;

#[test]
fn restic_checks_a_backup_of_a_cluster_and_restores_its_volume() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    it.fill("shop", "db", None)?;
    it.must("backup create --repository repository --passphrase-file passphrase")?;
    let [commands] = page::commands("restore-reference.md", "Get files out with restic")?;
    let volume = std::fs::read_dir(it.cluster.data_dir().join("kubelet/local-volumes"))?.flatten();
    let volume =
        volume.map(|entry| entry.path()).find(|path| path.join("twin").exists()).context("no volume")?;
    let compare = "diff -r --no-dereference \"$0\" files/volumes/shop/data-db-0";
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{}{compare}", commands.replace("/mnt/backups", "repository"))]).arg(volume);
    let path =
        format!("{}/../../target/tools/restic/bin:{}", env!("CARGO_MANIFEST_DIR"), std::env::var("PATH")?);
    run_ok(shell.env("PATH", path).env("HOME", it.path("")).current_dir(it.path(""))).map(drop)
}
