//! Writes on a filesystem without free bytes or inodes. Needs root.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use isopod_files::atomic::{Options, remove_reserved, write, write_reserved};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Runs a test in a directory with 256 KiB and 16 inodes, which only its thread sees.
fn on_a_small_disk(test: impl FnOnce(&Path) + Send) {
    let directory = tempfile::tempdir().unwrap();
    let run = || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        mount(
            Some("disk"),
            directory.path(),
            Some("tmpfs"),
            MsFlags::empty(),
            Some("size=256k,nr_inodes=16"),
        )
        .unwrap();
        test(directory.path());
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap());
}

fn use_up_bytes(directory: &Path) {
    let written = fs::write(directory.join("large"), vec![1; 1 << 20]);
    assert_eq!(written.unwrap_err().kind(), ErrorKind::StorageFull);
}

fn use_up_inodes(directory: &Path) {
    assert!((0..32).any(|number| fs::write(directory.join(number.to_string()), "").is_err()));
}

#[test]
fn a_write_of_the_present_content_needs_no_space() {
    for fill in [use_up_bytes, use_up_inodes] {
        on_a_small_disk(|directory| {
            let path = directory.join("state");
            write(&path, "old", Options::PRIVATE).unwrap();
            fill(directory);
            write(&path, "old", Options::PRIVATE).unwrap();
            assert_eq!(write(&path, "new", Options::PRIVATE).unwrap_err().kind(), ErrorKind::StorageFull);
            assert_eq!(fs::read(&path).unwrap(), b"old");
        });
    }
}

#[test]
fn a_reserved_file_is_replaced_and_created_again_without_space() {
    for fill in [use_up_bytes, use_up_inodes] {
        on_a_small_disk(|directory| {
            let path = directory.join("state");
            write_reserved(&path, "first", Options::PRIVATE).unwrap();
            for (content, is_removed) in
                [("a longer one", false), ("short", true), ("again", true), ("last", false)]
            {
                fill(directory);
                write_reserved(&path, content, Options::PRIVATE).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), content);
                if is_removed {
                    remove_reserved(&path).unwrap();
                    assert!(!path.exists());
                }
            }
        });
    }
}
