//! The real restic reads what isopod writes, and isopod continues after restic has changed it.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use isopod_backup_repository::{Access, Retention};

use crate::samples::{create_varied, describe, noise};
use crate::support::{Fixture, PASSPHRASE};

fn restic(fixture: &Fixture, arguments: &[&str]) -> Output {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/tools/restic/bin/restic");
    let mut command = Command::new(program);
    command.env("RESTIC_PASSWORD", PASSPHRASE).arg("--no-cache").arg("--repo").arg(&fixture.repository);
    command.args(arguments).output().expect("scripts/install-deps compat installs restic")
}

fn succeeds(fixture: &Fixture, arguments: &[&str]) {
    let output = restic(fixture, arguments);
    assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {output:?}");
}

#[test]
fn restic_checks_restores_and_prunes_a_backup_and_honors_its_lock() {
    let fixture = Fixture::new();
    create_varied(&fixture.volume);
    let mut repository = fixture.open(Access::Create).unwrap();
    fixture.back_up(&mut repository, "first", 0).unwrap();
    fs::write(fixture.volume.join("a/none"), "later").unwrap();
    fixture.back_up(&mut repository, "second", 0).unwrap();
    assert!(String::from_utf8_lossy(&restic(&fixture, &["prune"]).stderr).contains("already locked"));
    drop(repository);

    succeeds(&fixture, &["check", "--read-data"]);
    let target = fixture.dir.path().join("by-restic");
    succeeds(
        &fixture,
        &["restore", "latest", "--path", "/volumes/shop/data", "--target", target.to_str().unwrap()],
    );
    assert_eq!(describe(&target.join("volumes/shop/data")), describe(&fixture.volume));

    succeeds(&fixture, &["backup", fixture.volume.join("a").to_str().unwrap()]);
    let mut repository = fixture.open(Access::Exclusive).unwrap();
    let backups = repository.backups().unwrap();
    repository.forget(&Retention::default().surplus(&backups)).and_then(|()| repository.prune()).unwrap();
    drop(repository);
    assert_eq!(fs::read_dir(fixture.repository.join("snapshots")).unwrap().count(), 3, "restic's own stays");
    succeeds(&fixture, &["check", "--read-data"]);
    succeeds(&fixture, &["prune", "--max-unused", "0"]);
    let repository = fixture.open(Access::Read).unwrap();
    assert_eq!(describe(&fixture.restore(&repository, "second").unwrap()), describe(&fixture.volume));
}

#[test]
fn a_repository_of_restic_keeps_its_content_defined_chunks() {
    for version in ["1", "2"] {
        let (fixture, data) = (Fixture::new(), noise(1, 12 << 20));
        succeeds(&fixture, &["init", "--repository-version", version]);
        let mut repository = fixture.open(Access::Add).unwrap();
        for (name, prefix) in [("first", &b""[..]), ("shifted", b"inserted")] {
            fs::write(fixture.volume.join("dump"), [prefix, &data].concat()).unwrap();
            fixture.back_up(&mut repository, name, 0).unwrap();
        }
        assert_eq!(describe(&fixture.restore(&repository, "shifted").unwrap()), describe(&fixture.volume));
        drop(repository);
        let stored: u64 = fixture.files("data").iter().map(|pack| fs::metadata(pack).unwrap().len()).sum();
        assert!(stored < 21 << 20, "a chunk has at most 8 MiB, and only the first has changed: {stored}");
        succeeds(&fixture, &["check", "--read-data"]);
    }
}

#[test]
fn retention_keeps_the_backups_that_restic_keeps() {
    let fixture = Fixture::new();
    let mut repository = fixture.open(Access::Create).unwrap();
    let mut time: jiff::Timestamp = "2025-11-20T03:00:00Z".parse().unwrap();
    for number in 0..30 {
        time += jiff::SignedDuration::from_hours(number * 37 % 120 + 1);
        fixture.back_up_at(&mut repository, &format!("b{number:02}"), 0, time).unwrap();
    }
    let backups = repository.backups().unwrap();
    drop(repository);
    for [last, daily, weekly, monthly] in [[2, 5, 4, 2], [0, 0, 8, 0], [0, 3, 0, 12]] {
        let flags =
            format!("forget --dry-run --json --path /cluster -l {last} -d {daily} -w {weekly} -m {monthly}");
        let groups: serde_json::Value =
            serde_json::from_slice(&restic(&fixture, &flags.split(' ').collect::<Vec<_>>()).stdout).unwrap();
        let tags = groups[0]["remove"]
            .as_array()
            .unwrap()
            .iter()
            .rev()
            .flat_map(|snapshot| snapshot["tags"].as_array().unwrap());
        let theirs: Vec<&str> = tags.filter_map(|tag| tag.as_str()?.strip_prefix("backup=")).collect();
        let ours = Retention { last, daily, weekly, monthly }.surplus(&backups);
        assert_eq!(ours.iter().map(|backup| backup.name.as_str()).collect::<Vec<_>>(), theirs, "{flags}");
    }
}

#[test]
fn a_backup_from_which_restic_has_cut_lost_data_stays_damaged() {
    let fixture = Fixture::new();
    fs::write(fixture.volume.join("data"), noise(1, 300_000)).unwrap();
    fixture.back_up(&mut fixture.open(Access::Create).unwrap(), "first", 0).unwrap();
    fs::remove_file(
        fixture.files("data").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap(),
    )
    .unwrap();
    for repair in [&["repair", "index"][..], &["repair", "snapshots", "--forget"]] {
        assert!(restic(&fixture, repair).status.success());
    }
    assert_eq!(fixture.open(Access::Read).unwrap().backups().unwrap()[0].damaged, [crate::support::place()]);
}
