//! `isopod backup schedule`, with a repository that is damaged or gone.

use super::backups::{REPOSITORY, backups, largest_pack};
use super::{Fixture, TIMEOUT};
use crate::sandbox;
use anyhow::{Context, Result, ensure};
use isopod_testkit::until;
use serde_json::json;
use std::fs;

fn await_schedule(it: &Fixture, text: &str) -> Result<()> {
    until(text, TIMEOUT, || {
        let said = it.must("backup schedule")?;
        ensure!(said.contains(text), "{said}");
        Ok(())
    })
}

#[test]
fn a_scheduled_backup_finds_a_flipped_bit_and_status_fails_until_the_damaged_backup_is_deleted() -> Result<()>
{
    sandbox!();
    let it = Fixture::new()?;
    let files = it.fill("shop", "db", None)?;
    it.exec("shop/db-0", "head -c 3000000 /dev/urandom > /data/large")?;
    ensure!(it.must(&format!("backup create {REPOSITORY}"))?.contains("created a repository"));
    it.exec("shop/db-0", "rm /data/large")?;
    let pack = largest_pack(&it)?;
    let flipped: Vec<u8> =
        fs::read(&pack)?.iter().zip(0..).map(|(byte, at)| byte ^ u8::from(at % 100_000 == 0)).collect();
    fs::write(pack, flipped)?;

    it.must(&format!("backup schedule --every 24h --keep 3 --keep-daily 7 {REPOSITORY}"))?;
    await_schedule(&it, "last made: ")?;
    let damaged = backups(&it, "")?[0]["name"].as_str().context("no name")?.to_owned();
    it.refuses("status --timeout-seconds 20", &format!("are damaged ({damaged})"))?;
    ensure!(it.must("backup list")?.matches("DAMAGED").count() == 1);
    it.refuses(&format!("backup restore {damaged} -n shop --as copy"), "the repository is damaged")?;
    it.must("backup restore latest -n shop --as copy")?;
    it.verify("copy/db-0", &files)?;
    ensure!(it.must("backup prune --keep 1 --dry-run")?.contains(&format!("would delete {damaged}")));
    it.must(&format!("backup delete {damaged}"))?;
    it.must("backup check --read-data")?;
    it.must("status --timeout-seconds 20")?;

    ensure!(it.must("backup schedule --every 12h")?.contains("keeping 3, 7 daily"));
    await_schedule(&it, "last made: ")?;
    it.refuses(
        &format!("backup schedule --name short --every 1h --keep 1 {REPOSITORY}"),
        "prunes the same backups",
    )?;
    fs::remove_dir_all(it.path("repository/snapshots"))?;
    it.refuses("backup check", "is gone from the repository")?;
    it.refuses("status --timeout-seconds 20", "is gone from the repository")?;
    it.refuses("backup prune --keep 100", "no space was freed")?;
    it.must("backup check")?;

    fs::rename(it.path("repository"), it.path("unmounted"))?;
    it.refuses("backup create", "mount its disk")?;
    it.refuses("backup check", "there is no repository")?;
    it.refuses("status --timeout-seconds 20", "a check of the backups")?;
    ensure!(!it.path("repository").exists());
    Ok(())
}

#[test]
fn the_schedule_of_an_earlier_release_becomes_the_clusters_and_is_reported_when_overdue() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let location =
        json!({"place": {"directory": it.path("unmounted")}, "passphrase": "correct horse battery"});
    let file = json!({"every": "6h", "keep": 3, "since": "2020-01-01T00:00:00Z", "settings": {}, "location": location});
    it.cluster.kill()?;
    fs::write(it.cluster.data_dir().join("backup-schedule.json"), file.to_string())?;
    it.cluster.launch()?;
    it.cluster.wait_ready()?;
    until("the backup is overdue", TIMEOUT, || it.refuses("status --timeout-seconds 20", "is overdue"))?;
    fs::write(it.cluster.data_dir().join("backup-schedule.json"), "damaged")?;
    await_schedule(&it, "keeping 3")?;
    it.must("backup schedule --off")?;
    ensure!(!it.cluster.data_dir().join("backup-schedule.json").exists());
    until("the server is healthy", TIMEOUT, || it.must("status --timeout-seconds 20")).map(drop)
}
