//! Backups in a real directory. They need root, to set owners.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod compat;
mod damage;
#[path = "../../../../support/dir-tree/tests/dir-tree/samples.rs"]
mod samples;
mod support;

use std::ffi::OsStr;
use std::fs;
use std::io::Cursor;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use isopod_backup_repository::{Access, Error, Holder, Repository, Retention, Stream};
use isopod_dir_tree::copy::{Entry, Kind, Metadata};
use isopod_dir_tree::transfer::{Item, Listing, Sender, Version};
use jiff::SignedDuration;
use rustix::fs::{XattrFlags, setxattr};
use samples::{create_varied, describe, has_holes, noise};
use support::{Fixture, NODE, PASSPHRASE, holder, place};

#[test]
fn a_volume_comes_back_with_its_metadata_links_and_holes() {
    let fixture = Fixture::new();
    create_varied(&fixture.volume);
    setxattr(fixture.volume.join("a/none"), OsStr::from_bytes(b"user.\xff"), b"", XattrFlags::empty())
        .unwrap();
    let mut repository = fixture.open(Access::Create).unwrap();
    fixture.back_up(&mut repository, "first", 0).unwrap();
    let restored = fixture.restore(&repository, "first").unwrap();
    assert_eq!(describe(&restored), describe(&fixture.volume));
    assert!(has_holes(&restored));
}

#[test]
fn a_later_backup_reads_only_changed_files_and_leaves_the_earlier_one_intact() {
    let fixture = Fixture::new();
    create_varied(&fixture.volume);
    let (mut repository, before) = (fixture.open(Access::Create).unwrap(), describe(&fixture.volume));
    fixture.back_up(&mut repository, "first", 0).unwrap();
    assert_eq!(fixture.back_up(&mut repository, "same", 0).unwrap(), 0);
    fs::write(fixture.volume.join("a/none"), "new").unwrap();
    assert_eq!(fixture.back_up(&mut repository, "changed", 0).unwrap(), 3);
    assert_eq!(describe(&fixture.restore(&repository, "first").unwrap()), before);
    assert_eq!(describe(&fixture.restore(&repository, "changed").unwrap()), describe(&fixture.volume));
}

#[test]
fn a_lost_connection_makes_no_backup_and_the_next_one_continues() {
    let fixture = Fixture::new();
    for number in 0..4 {
        fs::write(fixture.volume.join(number.to_string()), noise(number, 100_000)).unwrap();
    }
    let mut repository = fixture.open(Access::Create).unwrap();
    let baseline = repository.baseline(&place(), NODE).unwrap();
    let mut bytes = support::encode(&fixture.volume, &baseline.known);
    bytes.truncate(250_000);
    let mut stream = Stream::new(Cursor::new(bytes), |_| {});
    let failed = repository.save(baseline, &stream.listing().unwrap(), &mut stream).err().unwrap();
    assert_eq!(failed.to_string(), "the connection was lost");
    repository.load().unwrap();
    assert!(repository.listed_backups().is_empty());
    assert_eq!(fixture.back_up(&mut repository, "second", 0).unwrap(), 200_000);
    assert_eq!(describe(&fixture.restore(&repository, "second").unwrap()), describe(&fixture.volume));
    assert_eq!(fs::read_dir(fixture.repository.join("snapshots")).unwrap().count(), 2, "no draft is left");
}

#[test]
fn a_store_that_fills_up_at_any_write_names_the_cause_and_damages_nothing() {
    let fixture = Fixture::new();
    fs::write(fixture.volume.join("old"), "old").unwrap();
    let (mut repository, before) = (fixture.open(Access::Create).unwrap(), describe(&fixture.volume));
    fixture.back_up(&mut repository, "first", 0).unwrap();
    for writes in 0.. {
        fs::write(fixture.volume.join("new"), noise(writes, 100_000)).unwrap();
        fixture.store.writes_left.store(writes.cast_signed(), Ordering::SeqCst);
        let outcome = fixture.back_up(&mut repository, &format!("try-{writes}"), 0);
        fixture.store.writes_left.store(i64::MAX, Ordering::SeqCst);
        repository.load().unwrap();
        assert!(fixture.is_sound(&mut repository));
        let Err(error) = outcome else { break };
        assert!(error.to_string().contains("No space left on device"), "{writes}: {error}");
        assert_eq!(repository.listed_backups().len(), 1, "{writes}");
    }
    assert_eq!(describe(&fixture.restore(&repository, "first").unwrap()), before);
}

#[test]
fn holes_and_further_names_of_a_file_are_not_read() {
    use std::os::unix::fs::{FileExt, MetadataExt};
    let (fixture, length) = (Fixture::new(), (100 << 30) + 12_345);
    let sparse = fs::File::create(fixture.volume.join("sparse")).unwrap();
    sparse.set_len(length).and_then(|()| sparse.write_all_at(b"needle", 77_777_777_777)).unwrap();
    fs::hard_link(fixture.volume.join("sparse"), fixture.volume.join("twin")).unwrap();
    let mut repository = fixture.open(Access::Create).unwrap();
    assert_eq!(fixture.back_up(&mut repository, "first", 0).unwrap(), length);
    assert!(repository.disk_bytes(&repository.listed_backups()[0].volumes[0], true).unwrap() < 1 << 20);
    let (restored, mut needle) =
        (fs::File::open(fixture.restore(&repository, "first").unwrap().join("twin")).unwrap(), [1; 8]);
    restored.read_exact_at(&mut needle, 77_777_777_776).unwrap();
    let found = restored.metadata().unwrap();
    assert_eq!(
        (&needle, found.len(), found.nlink(), found.blocks() < 1000),
        (b"\0needle\0", length, 2, true)
    );
}

#[test]
fn an_exclusive_lock_blocks_no_restore_and_that_of_another_machine_can_be_removed() {
    let fixture = Fixture::new();
    fixture.back_up(&mut fixture.open(Access::Create).unwrap(), "first", 0).unwrap();
    let lost = Holder { host: "lost".into(), ..holder() };
    let mut pruning = Repository::open(fixture.store.clone(), PASSPHRASE, Access::Exclusive, lost).unwrap();
    assert!(fixture.open(Access::Add).err().unwrap().to_string().contains("isopod backup unlock"));
    let reading = fixture.open(Access::Read).unwrap();
    assert!(reading.ignored_lock.is_some() && fixture.restore(&reading, "first").is_ok());
    let (removed, kept) = Repository::unlock(fixture.store.clone(), PASSPHRASE, holder()).unwrap();
    assert_eq!((removed.len(), kept.len()), (1, 1));
    fixture.open(Access::Add).unwrap();
    assert!(matches!(pruning.prune(), Err(Error::LockLost)));
}

#[test]
fn pruning_keeps_the_last_whole_backup_however_many_are_partial() {
    let fixture = Fixture::new();
    let mut repository = fixture.open(Access::Create).unwrap();
    let names = ["old", "superseded", "whole", "partial-1", "partial-2"];
    for (number, (name, missing)) in (0..).zip(names.into_iter().zip([0, 1, 0, 1, 1])) {
        fs::write(fixture.volume.join("data"), noise(number, 200_000)).unwrap();
        fixture.back_up(&mut repository, name, missing).unwrap();
    }
    drop(repository);
    let mut repository = fixture.open(Access::Exclusive).unwrap();
    let backups = repository.backups().unwrap();
    let surplus = Retention { last: 4, ..Retention::default() }.surplus(&backups);
    assert!(surplus.is_empty(), "a partial backup stays as long as a whole one would");
    repository.forget(&Retention::default().surplus(&backups)).unwrap();
    assert!(repository.prune().unwrap() >= 600_000);
    let kept: Vec<_> =
        repository.backups().unwrap().into_iter().map(|backup| (backup.is_whole(), backup.name)).collect();
    assert_eq!(kept, [(true, "whole".to_owned()), (false, "partial-2".to_owned())]);
    assert_eq!(
        fs::read(fixture.restore(&repository, "whole").unwrap().join("data")).unwrap(),
        noise(2, 200_000)
    );
    assert!(fixture.is_sound(&mut repository));
}

#[test]
fn opening_names_a_missing_repository_a_wrong_passphrase_and_a_lock() {
    let fixture = Fixture::new();
    assert!(
        [Access::Read, Access::Add]
            .iter()
            .all(|access| matches!(fixture.open(*access), Err(Error::Missing(_))))
    );
    let adding = fixture.open(Access::Create).unwrap();
    let open =
        |passphrase, holder| Repository::open(fixture.store.clone(), passphrase, Access::Exclusive, holder);
    assert!(matches!(open("wrong", holder()), Err(Error::WrongPassphrase(_))));
    assert!(matches!(open(PASSPHRASE, holder()), Err(Error::Locked(_))));
    let later = (holder().now)() + SignedDuration::from_hours(1);
    open(PASSPHRASE, Holder { now: Arc::new(move || later), ..holder() }).unwrap();
    drop(adding);
}

#[test]
fn another_file_with_the_same_name_size_and_times_is_saved_with_its_own_content() {
    let fixture = Fixture::new();
    let mut repository = fixture.open(Access::Create).unwrap();
    fixture.back_up(&mut repository, "empty", 0).unwrap();
    let mut added = Vec::new();
    for inode in [1, 2] {
        let (mut listing, mut bytes) = (Listing::default(), Vec::new());
        let entry = |path: &str, kind| Entry { path: path.into(), kind, metadata: Metadata::default() };
        listing.push(&Item::of(entry("", Kind::Directory))).unwrap();
        let version = Version { inode, links: 1, changed: Some((1, 0)) };
        listing
            .push(&Item { entry: entry("file", Kind::File { size: 100_000 }), version, is_sent: true })
            .unwrap();
        let mut sender = Sender::new(&mut bytes);
        sender.listing(&listing).and_then(|()| sender.data(0, &noise(inode, 100_000))).unwrap();
        sender.end_file().and_then(|()| sender.end_tree(true)).unwrap();
        let (mut stream, baseline) =
            (Stream::new(Cursor::new(bytes), |_| {}), repository.baseline(&place(), NODE).unwrap());
        added.push(repository.save(baseline, &stream.listing().unwrap(), &mut stream).unwrap().added_bytes());
        repository.load().unwrap();
    }
    assert!(added.iter().all(|bytes| *bytes > 100_000), "{added:?}");
}
