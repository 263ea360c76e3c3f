//! The real restic reads what isopod writes, and isopod continues after restic has changed it.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use isopod_repository::{Access, surplus};

use crate::samples::{create_varied, describe};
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
    let mut repository = fixture.open(Access::Add).unwrap();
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
    let backups = repository.backups();
    repository.prune(&surplus(&backups, 1)).unwrap();
    drop(repository);
    assert_eq!(fs::read_dir(fixture.repository.join("snapshots")).unwrap().count(), 3, "restic's own stays");
    succeeds(&fixture, &["check", "--read-data"]);
    succeeds(&fixture, &["prune", "--max-unused", "0"]);
    let repository = fixture.open(Access::Read).unwrap();
    assert_eq!(describe(&fixture.restore(&repository, "second").unwrap()), describe(&fixture.volume));
}
