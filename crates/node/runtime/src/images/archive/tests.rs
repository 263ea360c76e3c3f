//! Archives that would take unlimited memory.

use tar::EntryType;

use super::*;
use crate::images::unpack::fuzz::append;

fn import_error(write: impl FnOnce(&File)) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("archive");
    write(&File::create(&path).unwrap());
    let store = ImageStore::open_for(&dir.path().join("store"), None).unwrap();
    store.import(&path, &ImportOptions::default()).unwrap_err().to_string()
}

#[test]
fn an_oversized_header_is_refused() {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(65 << 20);
    header.set_cksum();
    let error = import_error(|file| {
        file.write_all_at(header.as_bytes(), 0).unwrap();
        file.set_len(66 << 20).unwrap();
    });
    assert!(error.ends_with("has more than 67108864 bytes of headers"), "{error}");
}

#[test]
fn an_index_that_repeats_a_manifest_too_often_is_refused() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let blobs = |count| vec![serde_json::json!({"digest": digest}); count];
    let manifest = serde_json::json!({"schemaVersion": 2, "config": blobs(1)[0], "layers": blobs(250)});
    let index = serde_json::json!({"schemaVersion": 2, "manifests": blobs(401)});
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in [(blob_path(&digest), manifest), ("index.json".to_owned(), index)] {
        append(
            &mut builder,
            EntryType::Regular,
            &[("path", name.as_bytes())],
            content.to_string().as_bytes(),
        );
    }
    let error = import_error(|file| file.write_all_at(&builder.into_inner().unwrap(), 0).unwrap());
    assert_eq!(error, "the archive lists more than 100000 layers");
}
