//! A repository that loses files, or whose files change.

use std::fs;
use std::path::PathBuf;

use isopod_backup_repository::{Access, Error, Repository, Share, Store};

use crate::samples::{describe, noise};
use crate::support::Fixture;

/// A repository with the backup `first` of two files in one pack. Returns that pack.
fn backed_up() -> (Fixture, PathBuf) {
    let fixture = Fixture::new();
    for number in 0..2 {
        fs::write(fixture.volume.join(number.to_string()), noise(number, 300_000)).unwrap();
    }
    fixture.back_up(&mut fixture.open(Access::Create).unwrap(), "first", 0).unwrap();
    let pack = fixture.files("data").into_iter().max_by_key(|pack| fs::metadata(pack).unwrap().len());
    (fixture, pack.unwrap())
}

fn flip(path: &PathBuf, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn whole(repository: &Repository) -> Vec<bool> {
    repository.backups().unwrap().iter().map(|backup| backup.is_whole()).collect()
}

#[test]
fn the_next_backup_is_whole_after_the_loss_or_truncation_of_any_file() {
    for (folder, is_cut) in
        ["data", "index", "snapshots"].into_iter().flat_map(|folder| [(folder, false), (folder, true)])
    {
        for number in 0..backed_up().0.files(folder).len() {
            let (fixture, _) = backed_up();
            let mut files = fixture.files(folder);
            files.sort_by_key(|file| fs::metadata(file).unwrap().len());
            let bytes = fs::read(&files[number]).unwrap();
            if is_cut {
                fs::write(&files[number], &bytes[..bytes.len() / 2])
            } else {
                fs::remove_file(&files[number])
            }
            .unwrap();
            fixture.back_up(&mut fixture.open(Access::Add).unwrap(), "second", 0).unwrap();
            let restored = fixture.restore(&fixture.open(Access::Read).unwrap(), "second").unwrap();
            assert_eq!(describe(&restored), describe(&fixture.volume), "{folder} {number} {is_cut}");
            let mut repository = fixture.open(Access::Exclusive).unwrap();
            let damaged = repository.check(true).unwrap().damaged_backups;
            repository.forget(&damaged.iter().collect::<Vec<_>>()).unwrap();
            repository.prune().unwrap();
            assert!(
                fixture.is_sound(&mut repository) && whole(&repository).last() == Some(&true),
                "{folder} {number} {is_cut}"
            );
        }
    }
}

#[test]
fn a_backup_that_has_lost_data_is_not_whole_and_keeps_data_from_being_pruned() {
    let (fixture, pack) = backed_up();
    fs::remove_file(pack).and_then(|()| fs::remove_file(fixture.volume.join("0"))).unwrap();
    assert_eq!(fixture.back_up(&mut fixture.open(Access::Add).unwrap(), "second", 0).unwrap(), 300_000);
    let mut repository = fixture.open(Access::Exclusive).unwrap();
    assert!(matches!(repository.prune(), Err(Error::DamagedBackups(names)) if names == ["first"]));
    assert_eq!(whole(&repository), [false, true]);
}

#[test]
fn a_prune_keeps_the_data_of_an_earlier_backup_that_listings_omit() {
    let (fixture, _) = backed_up();
    let (files, snapshots) = (describe(&fixture.volume), fixture.store.list("snapshots").unwrap());
    (0..2).for_each(|number| fs::remove_file(fixture.volume.join(number.to_string())).unwrap());
    fixture.back_up(&mut fixture.open(Access::Add).unwrap(), "second", 0).unwrap();
    *fixture.store.hidden.lock() = snapshots.into_iter().map(|(name, _)| name).collect();

    // The guard outlasts the only backup that has seen the hidden one in a listing.
    fixture.back_up(&mut fixture.open(Access::Add).unwrap(), "third", 0).unwrap();
    let mut repository = fixture.open(Access::Exclusive).unwrap();
    repository.forget(&[&repository.listed_backups()[1]]).unwrap();
    drop(repository);
    let pruned = fixture.open(Access::Exclusive).unwrap().prune();
    assert!(matches!(&pruned, Err(Error::DamagedBackups(names)) if *names == ["first"]), "{pruned:?}");

    fixture.store.hidden.lock().clear();
    let mut repository = fixture.open(Access::Exclusive).unwrap();
    repository.prune().unwrap();
    assert_eq!(describe(&fixture.restore(&repository, "first").unwrap()), files);
}

#[test]
fn a_flipped_bit_is_never_restored_and_costs_only_its_blob() {
    let (fixture, pack) = backed_up();
    flip(&pack, 1000);
    let mut repository = fixture.open(Access::Add).unwrap();
    assert!(matches!(fixture.restore(&repository, "first"), Err(Error::Damaged(_))));
    let (mut cursor, mut damaged) = (String::new(), 0);
    // One pack at a time, until all were read.
    for _ in 0..=fixture.files("data").len() {
        let verified = repository.verify(&Share::After { cursor, percent: 0, bytes_min: 1 }).unwrap();
        (cursor, damaged) = (verified.cursor, damaged + verified.damaged_packs.len());
    }
    assert_eq!((damaged, fixture.files("damaged/data").len(), whole(&repository)), (1, 1, vec![false]));
    assert_eq!(fixture.back_up(&mut repository, "second", 0).unwrap(), 300_000);
    assert_eq!(describe(&fixture.restore(&repository, "first").unwrap()), describe(&fixture.volume));
}

#[test]
fn a_backup_does_not_rely_on_a_directory_that_cannot_be_read() {
    let (fixture, data) = backed_up();
    fixture.files("data").iter().filter(|pack| **pack != data).for_each(|pack| flip(pack, 20));
    let mut repository = fixture.open(Access::Add).unwrap();
    fixture.back_up(&mut repository, "second", 0).unwrap();
    assert_eq!(describe(&fixture.restore(&repository, "second").unwrap()), describe(&fixture.volume));
}

#[test]
fn a_restore_needs_no_index() {
    let (fixture, _) = backed_up();
    fs::remove_dir_all(fixture.repository.join("index")).unwrap();
    let repository = fixture.open(Access::Read).unwrap();
    assert_eq!(whole(&repository), [true]);
    assert_eq!(describe(&fixture.restore(&repository, "first").unwrap()), describe(&fixture.volume));
}

#[test]
fn a_backup_fails_if_a_pack_or_its_lock_vanishes_meanwhile() {
    let (fixture, pack) = backed_up();
    let mut repository = fixture.open(Access::Add).unwrap();
    fs::remove_dir_all(fixture.repository.join("locks")).unwrap();
    assert!(matches!(fixture.back_up(&mut repository, "second", 0), Err(Error::LockLost)));
    let mut repository = fixture.open(Access::Add).unwrap();
    fs::remove_file(pack).unwrap();
    assert!(matches!(fixture.back_up(&mut repository, "second", 0), Err(Error::Damaged(_))));
}

#[test]
fn a_backup_that_has_lost_the_snapshot_of_a_volume_is_damaged_and_a_broken_key_blocks_nothing() {
    let found = (0..2).filter(|number| {
        let (fixture, _) = backed_up();
        fs::write(fixture.repository.join("keys").join("0".repeat(64)), "").unwrap();
        let mut snapshots = fixture.files("snapshots");
        snapshots.sort_by_key(|file| fs::metadata(file).unwrap().len());
        fs::remove_file(&snapshots[*number]).unwrap();
        let damaged = [Access::Read, Access::Exclusive]
            .map(|access| fixture.open(access).unwrap().check(false).unwrap().damaged_backups.len());
        damaged == [1, 1]
    });
    assert_eq!(found.count(), 1, "the other snapshot is the backup's own");
}
