//! Transfers of trees on a real file system. They need root, to set owners.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod samples;

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::Path;

use isopod_dir_tree::copy::{Entry, Kind, Metadata};
use isopod_dir_tree::transfer::{
    Capture, HardLinks, Hashes, Incoming, Item, KnownFiles, Listing, Receiver, Sender, Staging, Time, Tree,
};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, makedev, mknodat, removexattr, setxattr};
use samples::{MUCH_LATER, create_varied, describe, has_holes, noise, scratch};

fn live(root: &Path, known: &KnownFiles, now: Time) -> Capture {
    Capture::live(Tree::open(root, HardLinks::Linked, now).unwrap(), known).unwrap()
}

fn encoded(capture: &Capture) -> Vec<u8> {
    let mut stream = Vec::new();
    Sender::new(&mut stream).tree(capture).unwrap();
    stream
}

fn receive(incoming: &mut Incoming, stream: &[u8]) -> io::Result<KnownFiles> {
    incoming.receive(&mut Receiver::new(stream), &mut |_| {})
}

fn sent_paths(stream: &[u8]) -> Vec<String> {
    let listing = Receiver::new(stream).listing().unwrap();
    listing.items().filter(|item| item.is_sent).map(|item| item.entry.path.display().to_string()).collect()
}

fn has(stream: &[u8], text: &str) -> bool {
    stream.windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn a_tree_arrives_with_its_metadata_links_and_holes() {
    let dir = scratch();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    create_varied(&from);
    setxattr(from.join("a/none"), OsStr::from_bytes(b"user.\xff"), b"", XattrFlags::empty()).unwrap();
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    receive(&mut incoming, &encoded(&live(&from, &KnownFiles::default(), MUCH_LATER))).unwrap();
    incoming.commit(&to).unwrap();
    assert_eq!(describe(&to), describe(&from));
    assert!(has_holes(&to) && !dir.path().join("incoming").exists());
}

#[test]
fn a_second_pass_sends_only_changes_and_removes_what_is_gone() {
    let dir = scratch();
    let from = dir.path().join("from");
    create_varied(&from);
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    let known = receive(&mut incoming, &encoded(&live(&from, &KnownFiles::default(), MUCH_LATER))).unwrap();
    fs::write(from.join("a/none"), "some").unwrap();
    fs::remove_dir(from.join("a/empty")).unwrap();
    fs::write(from.join("a/empty"), "a file").unwrap();
    fs::remove_file(from.join("link")).unwrap();
    fs::create_dir(from.join("link")).unwrap();
    fs::remove_file(from.join("pipe")).unwrap();
    removexattr(from.join("a"), "user.note").unwrap();
    let second = encoded(&live(&from, &known, MUCH_LATER));
    assert_eq!(sent_paths(&second), ["a/empty", "a/none"]);
    receive(&mut incoming, &second).unwrap();
    assert_eq!(describe(&incoming.tree()), describe(&from));
}

#[test]
fn a_file_that_was_just_written_is_never_taken_for_known() {
    let dir = scratch();
    let from = dir.path().join("from");
    fs::create_dir(&from).unwrap();
    fs::write(from.join("log"), "1").unwrap();
    let now = (fs::metadata(from.join("log")).unwrap().ctime() + 1, 0);
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    let known = receive(&mut incoming, &encoded(&live(&from, &KnownFiles::default(), now))).unwrap();
    assert_eq!(sent_paths(&encoded(&live(&from, &known, MUCH_LATER))), ["log"]);
    assert!(incoming.commit(&dir.path().join("to")).is_err(), "it may be torn");
}

#[test]
fn a_writer_cannot_swap_a_listed_file_for_one_outside_the_tree() {
    let dir = scratch();
    let (from, outside) = (dir.path().join("from"), dir.path().join("outside"));
    fs::create_dir_all(from.join("dir")).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "secret").unwrap();
    for name in ["dir/file", "link", "device", "pipe"] {
        fs::write(from.join(name), "public").unwrap();
    }
    let capture = live(&from, &KnownFiles::default(), MUCH_LATER);
    fs::remove_dir_all(from.join("dir")).unwrap();
    for name in ["link", "device", "pipe"] {
        fs::remove_file(from.join(name)).unwrap();
    }
    symlink(&outside, from.join("dir")).unwrap();
    symlink(outside.join("file"), from.join("link")).unwrap();
    // The numbers of /dev/zero.
    mknodat(CWD, from.join("device"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 5)).unwrap();
    mknodat(CWD, from.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let stream = encoded(&capture);
    assert!(!has(&stream, "secret"));
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    let known = receive(&mut incoming, &stream).unwrap();
    assert!(!incoming.is_whole());
    assert!(Receiver::new(&stream[..]).listing().unwrap().items().all(|item| !known.has(&item)));
}

#[test]
fn a_staged_tree_is_that_of_the_moment_when_staging_finished() {
    let dir = scratch();
    let (from, staged) = (dir.path().join("from"), dir.path().join("staged"));
    create_varied(&from);
    let tree = Tree::open(&from, HardLinks::Linked, MUCH_LATER).unwrap();
    let staging = Staging::begin(tree, KnownFiles::default(), &staged).unwrap();
    fs::write(from.join("a/large"), "changed after its first copy").unwrap();
    let (capture, expected) = (staging.finish().unwrap(), describe(&from));
    fs::write(from.join("a/large"), "too late").unwrap();
    fs::remove_file(from.join("sparse")).unwrap();
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    receive(&mut incoming, &encoded(&capture)).unwrap();
    assert!(incoming.is_whole());
    assert_eq!(describe(&incoming.tree()), expected);
    drop(capture);
    assert!(!staged.exists());
}

#[test]
fn an_interrupted_transfer_keeps_its_finished_files_for_the_same_transfer_only() {
    let dir = scratch();
    let (from, place) = (dir.path().join("from"), dir.path().join("incoming"));
    fs::create_dir(&from).unwrap();
    for number in 0..4 {
        fs::write(from.join(number.to_string()), noise(number, 10_000)).unwrap();
    }
    let stream = encoded(&live(&from, &KnownFiles::default(), MUCH_LATER));
    let mut first = Incoming::open(&place, "1").unwrap().recording_every(1);
    receive(&mut first, &stream[..stream.len() - 15_000]).unwrap_err();
    assert_eq!(
        Incoming::open(&place, "1").err().map(|error| error.kind()),
        Some(io::ErrorKind::ResourceBusy)
    );
    assert!(first.commit(&dir.path().join("to")).is_err());
    assert_eq!(Incoming::open(&place, "2").unwrap().durable_items(), 0);
    assert_eq!(Incoming::open(&place, "1").unwrap().durable_items(), 3, "the root and two files");
}

#[test]
fn a_listing_cannot_write_outside_the_tree() {
    let dir = scratch();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "kept").unwrap();
    let item = |path: &str, kind| Item::of(Entry { path: path.into(), kind, metadata: Metadata::default() });
    let link = item("link", Kind::Symlink { target: outside.clone() });
    for (number, last) in [
        item("link/new", Kind::Directory),
        item("../../outside/new", Kind::Directory),
        item("stolen", Kind::HardLink { target: "link/file".into() }),
        item("stolen", Kind::HardLink { target: "../../outside/file".into() }),
    ]
    .into_iter()
    .enumerate()
    {
        let (mut listing, mut stream) = (Listing::default(), Vec::new());
        [item("", Kind::Directory), link.clone(), last].iter().for_each(|item| listing.push(item).unwrap());
        let mut sender = Sender::new(&mut stream);
        sender.listing(&listing).and_then(|()| sender.end_tree(true)).unwrap();
        let mut incoming = Incoming::open(&dir.path().join(number.to_string()), "1").unwrap();
        receive(&mut incoming, &stream).unwrap_err();
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
        assert_eq!(fs::metadata(outside.join("file")).unwrap().nlink(), 1);
    }
}

#[test]
fn a_local_copy_has_the_digest_of_its_source_until_either_changes() {
    let dir = scratch();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    create_varied(&from);
    let mut incoming = Incoming::open(&dir.path().join("incoming"), "1").unwrap();
    incoming.copy(&live(&from, &KnownFiles::default(), MUCH_LATER)).unwrap();
    incoming.commit(&to).unwrap();
    assert_eq!(describe(&to), describe(&from));
    let digest =
        |root: &Path| Hashes::default().digest(&Tree::settled(root, HardLinks::Linked).unwrap()).unwrap();
    assert_eq!(digest(&to), digest(&from));

    let time = fs::metadata(&from).unwrap().modified().unwrap();
    let write = |root: &Path, offset: u64, data: &[u8]| {
        let file = fs::File::create(root.join("file")).unwrap();
        file.write_all_at(data, offset).and_then(|()| file.set_len(20_000)).unwrap();
        file.set_modified(time).and_then(|()| fs::File::open(root)?.set_modified(time)).unwrap();
        digest(root)
    };
    let sparse = write(&from, 12_288, b"x");
    assert_eq!(write(&to, 0, &[&[0; 12_288][..], b"x"].concat()), sparse, "a hole is zeros");
    assert_ne!(write(&to, 8192, b"x"), sparse);
    assert_ne!(write(&to, 12_288, b"y"), sparse);
}
