//! Fuzz target for a snapshot's metadata and keys, its name, and S3's listings. See fuzz/README.md.
//!
//! The bbolt file around the metadata has a target in `isopod-etcd`.

use isopod_fuzzing::{Input, Target};

use crate::keys::{ABOUT, PLAIN, SnapshotMetadata, SnapshotNotes};
use crate::name::{Name, series};
use crate::s3::xml;

/// All fuzz targets of this crate.
pub const TARGETS: &[Target] = &[("backups", |data| _ = is_accepted(data), seeds)];

/// The first byte selects the kind of input.
fn is_accepted(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    match input.below(2) {
        0 => notes(input.piece(), input.rest()).is_some(),
        _ => !listing(&String::from_utf8_lossy(input.rest())).is_empty(),
    }
}

/// Accepted metadata round-trips.
fn notes(about: &[u8], keys: &[u8]) -> Option<()> {
    let notes = vec![(ABOUT.to_vec(), about.to_vec()), (PLAIN.to_vec(), keys.to_vec())];
    let notes = SnapshotNotes::read(notes).ok()??;
    let written = serde_json::to_vec(&notes.about).expect("JSON");
    assert_eq!(serde_json::from_slice::<SnapshotMetadata>(&written).ok().as_ref(), Some(&notes.about));
    notes.keys(None).ok()?.map(drop)
}

/// Escaped text round-trips. Returns the files that a prune to one snapshot deletes.
fn listing(page: &str) -> Vec<String> {
    assert_eq!(xml::text(&format!("<a>{}</a>", xml::escape(page)), "a").as_deref(), Some(page));
    let objects = xml::elements(page, "Contents");
    let files: Vec<String> = objects.iter().filter_map(|object| xml::text(object, "Key")).collect();
    assert!(files.iter().map(String::len).sum::<usize>() <= page.len());
    assert!(files.iter().all(|file| Name::parse(file).is_none() || !file.contains('/')));
    series(&files, |file| file, |_| true)
        .iter()
        .flat_map(|files| &files[1..])
        .map(|file| (*file).clone())
        .collect()
}

fn seeds() -> Vec<Vec<u8>> {
    let settings = r#""settings": {"clusterCidr": "a", "serviceCidr": "b", "clusterDomain": "c"}"#;
    let about = format!(
        r#"{{"form": 1, "version": "0.1.0", "node": "n", "authority": "00", "clustered": true, {settings}, "flags": ["--a=b"]}}"#
    );
    let keys = format!(
        r#"{{"bundle": {{{settings}, "files": {{"sa.key": "k"}}}}, "encryptionProviderConfig": "e"}}"#
    );
    let listing = "<Contents><Key>a_n_20261125T035110Z_r10.db</Key></Contents><Contents/>\
        <Contents x='y'><Key>&#97;_n_20261125T035111Z_r11&#x2e;db</Key><Size>&amp;</Size></Contents>";
    vec![
        [vec![0], isopod_fuzzing::piece(about.as_bytes()), keys.into_bytes()].concat(),
        [&[1], listing.as_bytes()].concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_metadata_and_listing_parsers_survive_fuzzing() {
        assert!(seeds().iter().all(|seed| is_accepted(seed)));
        isopod_fuzzing::run_mutations(TARGETS, "backups", 5000);
    }
}
