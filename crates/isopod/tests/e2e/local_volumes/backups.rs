//! `isopod backup`.

use super::{AGENT, Fixture, TIMEOUT, directories};
use crate::{binary, console, sandbox};
use anyhow::{Context, Result, ensure};
use isopod_testkit::bucket::{self, Bucket};
use isopod_testkit::{Browser, run, run_ok, until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

pub(super) const REPOSITORY: &str = "--repository repository --passphrase-file passphrase";

pub(super) fn backups(it: &Fixture, repository: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&it.must(&format!("backup list -o json {repository}"))?)?)
}

pub(super) fn largest_pack(it: &Fixture) -> Result<std::path::PathBuf> {
    let packs = fs::read_dir(it.path("repository/data"))?
        .flatten()
        .flat_map(|dir| fs::read_dir(dir.path()))
        .flatten();
    Ok(packs
        .flatten()
        .max_by_key(|pack| pack.metadata().map_or(0, |found| found.len()))
        .context("no pack")?
        .path())
}

#[test]
fn a_node_that_is_down_makes_the_backup_partial_and_the_last_whole_one_stays() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let mut agent = it.agent()?;
    let (near, far) = (it.fill("shop", "near", None)?, it.fill("shop", "far", Some(AGENT))?);
    ensure!(it.must("volume list")?.matches("never").count() == 2);
    it.must(&format!("backup create {REPOSITORY}"))?;
    let listed = it.must("volume list")?;
    ensure!(listed.matches("s ago").count() == 2 && listed.matches(" KiB").count() == 2, "{listed}");

    agent.kill();
    for _ in 0..2 {
        let partial = it.isopod(&format!("backup create {REPOSITORY}"))?;
        ensure!(
            partial.code == Some(3) && partial.out.contains("shop/data-far-0: MISSING: node agent-1"),
            "{partial:?}"
        );
    }
    let status = it.isopod("status --timeout-seconds 20")?.out;
    ensure!(status.contains("PARTIAL") && status.contains("lacks shop/data-far-0"), "{status}");
    let metrics =
        it.kubectl("--server https://127.0.0.1:10257 --insecure-skip-tls-verify get --raw /metrics")?;
    ensure!(metrics.contains("\nisopod_backup_missing_volumes 1\n"), "{metrics}");
    let browser = Browser::start(&it.cluster.lan.host()?)?;
    browser.open(&console::address(&it.cluster)?)?;
    browser.click("//nav[@id='pages']//a[.='Volumes and backups']")?;
    browser.wait_for_element(
        "//tr[td/a[.='shop/data-far-0']][td='agent-1'][td[contains(., 'Not in the latest')]]",
    )?;
    browser.wait_for_element("//tbody[tr[1]/td='Partial: 1 missing'][tr[3]/td='Whole']")?;
    drop(browser);

    it.must(&format!("backup prune --keep 1 {REPOSITORY}"))?;
    let left = backups(&it, REPOSITORY)?;
    ensure!(left.iter().map(|backup| &backup["missing"]).eq([0, 1].map(Value::from).iter()), "{left:?}");
    it.must(&format!("backup check --read-data {REPOSITORY}"))?;
    it.refuses(&format!("backup restore latest -n shop --as copy {REPOSITORY}"), "lacks shop/data-far-0")?;
    let whole = left[0]["name"].as_str().context("no name")?;
    it.kubectl(&format!("cordon {AGENT}"))?;
    it.must(&format!("backup restore {whole} -n shop --as copy {REPOSITORY}"))?;
    it.verify("copy/near-0", &near)?;
    it.verify("copy/far-0", &far)?;

    // A deleted backup is no volume's last one.
    let times = || -> Result<BTreeSet<String>> {
        let times = it.kubectl(r"get pv -o jsonpath={..annotations.isopod\.io/last-backup}")?;
        Ok(times.split_whitespace().map(str::to_owned).collect())
    };
    let oldest = times()?.pop_first();
    for (backup, rest) in [(&left[1], oldest), (&left[0], None)] {
        it.must(&format!("backup delete {} {REPOSITORY}", backup["name"].as_str().context("no name")?))?;
        assert_eq!(times()?, BTreeSet::from_iter(rest));
    }
    Ok(())
}

#[test]
fn a_namespace_comes_back_from_a_bucket_and_nothing_is_overwritten() -> Result<()> {
    sandbox!();
    let it = Fixture::new()?;
    let bucket = Bucket::serve(&it.cluster.host)?;
    let keys =
        format!("aws_access_key_id={}\naws_secret_access_key={}", bucket::ACCESS_KEY, bucket::SECRET_KEY);
    fs::write(it.path("keys"), keys)?;
    let repository = format!(
        "--repository s3:http://127.0.0.1:9000/{}/backups --s3-region {} --s3-credentials-file keys --passphrase-file passphrase",
        bucket::BUCKET,
        bucket::REGION
    );
    let files = it.fill("shop", "db", None)?;
    it.kubectl("create secret generic -n shop word --from-literal word=sesame")?;
    it.kubectl("create service nodeport -n shop front --tcp 80")?;
    it.must(&format!("backup schedule --every 1h --namespace shop {repository}"))?;
    until("the schedule makes its first backup", TIMEOUT, || {
        let said = it.must("backup schedule")?;
        ensure!(said.contains("last made: "), "{said}");
        Ok(())
    })?;
    ensure!(backups(&it, "")?.len() == 1, "the schedule's repository is the default");
    ensure!(it.must("backup schedule --off")?.contains("no schedule"));

    it.exec("shop/db-0", "echo later > /data/later")?;
    let restore = format!("backup restore latest --namespace shop {repository}");
    it.refuses(&restore, "has the claims data-db-0, which are never overwritten")?;
    it.must(&format!("{restore} --as copy"))?;
    ensure!(it.must(&format!("{restore} --as copy"))?.contains("created 0 objects"), "it can be repeated");
    it.verify("copy/db-0", &files)?;
    it.exec("copy/db-0", "test ! -e /data/later")?;
    it.exec("shop/db-0", "test -e /data/later")?;

    it.kubectl("delete namespace shop copy --timeout=120s")?;
    it.must(&restore)?;
    it.verify("shop/db-0", &files)?;
    ensure!(it.kubectl("get secret -n shop word -o jsonpath={.data.word}")? == "c2VzYW1l");
    it.kubectl("get service -n shop front")?;

    // The directory of a retained volume stays, with what its pod has done to it.
    it.exec("shop/db-0", "echo damage > /data/twin")?;
    let volume = it.kubectl("get pvc -n shop data-db-0 -o jsonpath={.spec.volumeName}")?;
    it.kubectl(&format!(r#"patch pv {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#))?;
    it.kubectl("delete -n shop statefulset/db pvc/data-db-0")?;
    it.kubectl(&format!("delete pv {volume}"))?;
    it.must(&restore)?;
    it.verify("shop/db-0", &files)?;

    bucket.state().closed = true;
    it.refuses(&format!("backup create {repository}"), "AccessDenied")?;
    let status = it.isopod("status --timeout-seconds 20")?.out;
    ensure!(status.contains("the last backup failed"), "{status}");
    bucket.state().closed = false;
    fs::write(it.path("passphrase"), "another long passphrase")?;
    it.refuses(&format!("backup create {repository}"), "the passphrase is wrong")
}

#[test]
fn a_restore_that_fails_lets_no_server_start_and_continues_when_it_is_repeated() -> Result<()> {
    sandbox!();
    let mut it = Fixture::new()?;
    let spare = it.cluster.lan.host()?;
    it.fill("shop", "db", None)?;
    it.exec("shop/db-0", "head -c 3000000 /dev/urandom > /data/large")?;
    it.must(&format!("backup create {REPOSITORY}"))?;
    it.refuses(&format!("backup restore latest {REPOSITORY}"), "is running")?;
    let isopod = |line: &str| {
        let mut command = Command::new(binary());
        run(command.args(line.split_whitespace()).args(["--data-dir", "new"]).current_dir(it.path("")), None)
    };
    let restore = format!("backup restore latest {REPOSITORY}");

    fs::create_dir(it.path("small"))?;
    run_ok(Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "none"]).arg(it.path("small")))?;
    fs::write(it.path("small/other"), vec![1; 13 << 20])?;
    let mut command = Command::new(binary());
    let full = run(
        command.args(restore.split_whitespace()).args(["--data-dir", "small/new"]).current_dir(it.path("")),
        None,
    );
    let is_untouched = !it.path("small/new").exists();
    run_ok(Command::new("umount").arg(it.path("small")))?;
    ensure!(
        full.as_ref().is_ok_and(|full| !full.ok && full.err.contains(" free")) && is_untouched,
        "{full:?}"
    );

    let pack = largest_pack(&it)?;
    let intact = fs::read(&pack)?;
    fs::write(&pack, vec![0; intact.len()])?;
    let failed = isopod(&restore)?;
    ensure!(!failed.ok && failed.err.contains("the repository is damaged"), "{failed:?}");
    ensure!(directories(&it.path("new")).iter().all(|name| name.starts_with(".incoming-")));
    let mut server = spare.command(&binary().to_string_lossy());
    let started = run(
        server.args(["server", "--data-dir", "new", "--run-dir", "new-run"]).current_dir(it.path("")),
        None,
    )?;
    ensure!(started.err.contains("restoring a backup was interrupted"), "{started:?}");

    ensure!(
        it.must(&format!("backup list {REPOSITORY}"))?.contains("DAMAGED"),
        "the restore has left its finding"
    );
    fs::write(&pack, intact)?;
    let restored = isopod(&restore)?;
    let [volume] = &directories(&it.path("new"))[..] else { anyhow::bail!("{restored:?}") };
    let large =
        |data_dir: std::path::PathBuf| data_dir.join("kubelet/local-volumes").join(volume).join("large");
    ensure!(
        restored.ok && fs::read(large(it.path("new")))? == fs::read(large(it.cluster.data_dir()))?,
        "{restored:?}"
    );

    fs::write(large(it.path("new")), "newer")?;
    let refused = isopod(&restore)?;
    ensure!(!refused.ok && refused.err.contains("--overwrite"), "{refused:?}");
    ensure!(isopod(&format!("{restore} --overwrite"))?.ok);
    let aside = directories(&it.path("new")).into_iter().find(|name| name.starts_with(".before-restore-"));
    let aside = it.path("new/kubelet/local-volumes").join(aside.context("nothing was moved aside")?);
    ensure!(fs::read(aside.join(volume).join("large"))? == b"newer");
    Ok(())
}
