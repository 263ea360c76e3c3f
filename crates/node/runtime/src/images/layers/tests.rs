//! Staging and committing: their order, failures and crashes between them, and a machine without free PIDs.

use std::os::unix::fs::MetadataExt;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{Uid, geteuid, setuid};
use tar::EntryType::{self, Directory, Link, Regular};

use super::*;
use crate::images::digest::DigestReader;
use crate::images::unpack::fuzz::append;
use crate::layer_format::FORMATS;

/// A tar stream and its digest. The text of an entry is its content, or the target of a link.
fn layer(entries: &[(EntryType, &str, &str)]) -> (Vec<u8>, String) {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, path, text) in entries {
        let (link, content) = if *kind == Link { (*text, "") } else { ("", *text) };
        let records = [("path", path.as_bytes()), ("linkpath", link.as_bytes()), ("mtime", b"1000")];
        append(&mut builder, *kind, &records, content.as_bytes());
    }
    let stream = builder.into_inner().unwrap();
    let digest = DigestReader::new(stream.as_slice()).finish().unwrap();
    (stream, digest)
}

fn store() -> (tempfile::TempDir, ImageStore) {
    let root = tempfile::tempdir().unwrap();
    let store = ImageStore::open_for(root.path(), None).unwrap();
    (root, store)
}

fn chain_ids(count: usize) -> Vec<String> {
    (0..count).map(|i| format!("sha256:{i}")).collect()
}

fn stage(
    store: &ImageStore,
    stack: &LayerStack,
    i: usize,
    layer: &(Vec<u8>, String),
) -> Result<StagedLayer, Error> {
    store.stage(Keep::Nothing, stack, i, &layer.1, &mut layer.0.as_slice(), &|_| Ok(()))
}

fn installed(store: &ImageStore, i: usize, path: &str) -> PathBuf {
    store.layer_path(store.layer_numbers(&chain_ids(i + 1)).unwrap()[0]).join(path)
}

fn directories(store: &ImageStore) -> usize {
    std::fs::read_dir(store.layers_root()).unwrap().count()
}

#[test]
fn a_layer_is_staged_before_the_one_below_and_still_inherits_its_directories() {
    let ((_root, store), stack) = (store(), LayerStack::new(&chain_ids(2)));
    let upper = stage(&store, &stack, 1, &layer(&[(Regular, "a/b/new", "")])).unwrap();
    let lower = stage(&store, &stack, 0, &layer(&[(Directory, "a", ""), (Directory, "a/b", "")])).unwrap();
    store.commit(&stack.chain_ids[0], lower).unwrap();
    stack.set_installed(1);
    store.commit(&stack.chain_ids[1], upper).unwrap();
    for path in ["a", "a/b"] {
        let found = installed(&store, 1, path).metadata().unwrap();
        assert_eq!((found.mode() & 0o7777, found.mtime()), (0o700, 1000), "{path}");
    }
}

#[test]
fn a_hard_link_waits_for_the_layer_below_and_fails_with_it() {
    let (lower, upper) = (layer(&[(Regular, "old", "content")]), layer(&[(Link, "new", "old")]));
    for lower in [lower.clone(), (lower.0, upper.1.clone())] {
        let ((_root, store), upper_has_begun) = (store(), OnceLock::new());
        let outcome = store.install_layers(&chain_ids(2), &|stack, i| {
            if i == 0 {
                upper_has_begun.wait();
                return stage(&store, stack, i, &lower);
            }
            store.stage(Keep::Nothing, stack, i, &upper.1, &mut upper.0.as_slice(), &|_| {
                upper_has_begun.get_or_init(|| ());
                Ok(())
            })
        });
        if lower.1 == upper.1 {
            assert!(outcome.unwrap_err().to_string().starts_with("layer content has digest"));
            assert_eq!(directories(&store), 0);
        } else {
            outcome.unwrap();
            assert_eq!(std::fs::read(installed(&store, 1, "new")).unwrap(), b"content");
        }
    }
}

#[test]
fn a_layer_is_synced_when_it_is_complete_and_before_the_index_names_it() {
    let ((_root, store), stack) = (store(), LayerStack::new(&chain_ids(2)));
    let lower = stage(&store, &stack, 0, &layer(&[(Directory, "d", "")])).unwrap();
    store.commit(&stack.chain_ids[0], lower).unwrap();
    stack.set_installed(1);
    let staged = stage(&store, &stack, 1, &layer(&[(Regular, "d/file", "content")])).unwrap();
    let (dir, chain_id) = (staged.dir.path.clone(), &stack.chain_ids[1]);
    let sync = |_: &File| {
        assert_eq!(std::fs::read(dir.join("d/file")).unwrap(), b"content");
        assert_eq!(dir.join("d").metadata().unwrap().mtime(), 1000);
        assert!(!store.has_layer(chain_id).unwrap());
        Err(io::Error::other("disk failure"))
    };
    let error = store.commit_after(&sync, chain_id, staged).unwrap_err().to_string();
    assert!(error.ends_with("disk failure"), "{error}");
    assert_eq!((store.has_layer(chain_id).unwrap(), dir.exists()), (false, false));
}

#[test]
fn an_import_of_too_many_layers_is_refused_before_any_is_unpacked() {
    let (_root, store) = store();
    let error = |count| {
        store
            .install_layers(&chain_ids(count), &|_, _| Err(Error::invalid("staged")))
            .unwrap_err()
            .to_string()
    };
    assert_eq!([250, 251].map(error), ["staged", "the image has 251 layers, and the limit is 250"]);
}

#[test]
fn an_opaque_root_hides_the_layers_below() {
    let layers = [
        layer(&[(Regular, "old", "")]),
        layer(&[(Regular, ".wh..wh..opq", ""), (Regular, "new", "")]),
        layer(&[(Regular, "top", "")]),
    ];
    for format in FORMATS {
        // Not on a tmpfs, which may have no attributes.
        let root = tempfile::tempdir_in("/var/tmp").unwrap();
        let store = ImageStore::open_for(root.path(), None).unwrap();
        store.change(|index| Ok(std::mem::replace(&mut index.format, format))).unwrap();
        store.install_layers(&chain_ids(3), &|stack, i| stage(&store, stack, i, &layers[i])).unwrap();
        let dirs =
            store.layer_dirs(&ImageRecord { chain_ids: chain_ids(3), ..ImageRecord::default() }).unwrap();
        let names: Vec<_> = store.merged(&dirs, format).entries().unwrap().into_keys().collect();
        assert_eq!(names, ["new", "top"], "{format:?}");
    }
}

#[test]
fn a_layer_that_a_crash_left_staged_is_removed_at_the_next_start() {
    let ((root, store), stack) = (store(), LayerStack::new(&chain_ids(1)));
    std::mem::forget(stage(&store, &stack, 0, &layer(&[(Regular, "file", "content")])).unwrap());
    assert_eq!((directories(&store), store.usage().unwrap()), (1, Usage::default()));
    assert_eq!(directories(&ImageStore::open_for(root.path(), None).unwrap()), 0);
}

#[test]
fn layers_are_installed_on_a_machine_without_free_pids() {
    isopod_testkit::own_process!();
    // The limit does not apply to root.
    if geteuid().is_root() {
        setuid(Uid::from_raw(65534)).unwrap();
    }
    let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let files: Vec<_> = names.iter().map(|name| (Regular, name.as_str(), name.as_str())).collect();
    let ((_root, store), layers) = (store(), [layer(&files), layer(&[(Link, "new", "7")])]);
    let ((soft, hard), nice) = (getrlimit(Resource::RLIMIT_NPROC).unwrap(), background::nice());
    setrlimit(Resource::RLIMIT_NPROC, 0, hard).unwrap();
    assert!(std::thread::Builder::new().spawn(|| ()).is_err());
    let outcome = store.install_layers(&chain_ids(2), &|stack, i| stage(&store, stack, i, &layers[i]));
    setrlimit(Resource::RLIMIT_NPROC, soft, hard).unwrap();
    outcome.unwrap();
    assert_eq!(
        (std::fs::read(installed(&store, 1, "new")).unwrap(), background::nice()),
        (b"7".to_vec(), nice)
    );
}
