//! Fuzz target for exported clusters. See fuzz/README.md.
//!
//! Arbitrary bytes are only decoded. What is extracted is built from the input, with paths that cannot leave the
//! temporary directory, and without whiteouts, which are device nodes.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::DeflateEncoder;
use isopod_dir_tree::copy::{Entry, Kind, Metadata, Totals};
use isopod_fuzzing::{Input, Scratch, Target, piece};
use sha2::{Digest, Sha256};

use super::{Archive, MAGIC};
use crate::saved::error::Error;
use crate::saved::manifest::{Manifest, VERSION};
use crate::saved::store::Snapshots;
use isopod_dir_tree::copy::records::{Decoder, Encoder};

/// All fuzz targets of this module.
pub const TARGETS: &[Target] = &[("clusters", clusters, seeds)];

const NAMES: &[&str] = &["a", "b", "etc", "var", "images"];
const SKELETON: [&str; 3] = ["nodes", "nodes/n", "nodes/n/root"];

fn clusters(data: &[u8]) {
    let mut input = Input::new(data);
    match input.below(3) {
        0 => drop(extract(&mut input)),
        1 => decode_entries(input.rest()),
        _ => decode_manifest(input.rest()),
    }
}

/// Decoded entries round-trip, and their paths stay inside the snapshot.
fn decode_entries(bytes: &[u8]) {
    let mut decoder = Decoder(bytes);
    while let Ok(Some(entry)) = decoder.entry() {
        assert!(entry.path.is_relative() && entry.path.iter().all(|part| part != ".."));
        let mut encoder = Encoder(Vec::new());
        encoder.entry(&entry).expect("a vector grows");
        assert_eq!(Decoder(encoder.0.as_slice()).entry().ok(), Some(Some(entry)));
    }
}

/// The nodes of a decoded manifest are plain names.
fn decode_manifest(json: &[u8]) {
    let Ok(manifest) = Manifest::decode(json, Path::new("input")) else { return };
    assert!(manifest.nodes.iter().all(|node| Path::new(node).file_name() == Some(node.as_ref())));
    manifest.encode().expect("what was decoded can be encoded");
}

/// Nothing outside of the draft changes.
fn extract(input: &mut Input<'_>) -> Result<(), Error> {
    let scratch = Scratch::default();
    let file = scratch.directory("files").join("archive");
    std::fs::write(&file, archive(&scratch, input).expect("a vector grows")).expect("a new file");
    let archive = Archive::open(&file, &mut |_, _| Ok(())).expect("a valid checksum and manifest");
    let draft = Snapshots::new(scratch.directory("snapshots")).begin("s").expect("a new name");
    scratch.confine(&draft.dir, || archive.extract(&draft, &mut |_, _| Ok(())))
}

fn manifest(totals: Totals) -> Manifest {
    Manifest {
        name: "s".to_owned(),
        created: jiff::Timestamp::UNIX_EPOCH,
        isopod_version: "0.1.0".to_owned(),
        architecture: "x86_64".to_owned(),
        spec: serde_json::json!({"any": [1]}),
        nodes: vec!["n".to_owned()],
        totals,
        ready_pods: ["uid".to_owned()].into(),
    }
}

fn entry(path: PathBuf, kind: Kind) -> Entry {
    let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    Entry { path, kind, metadata: Metadata { mode: 0o700, uid, gid, ..Metadata::default() } }
}

/// A path in the archive: in the node's root, unless it aims outside.
fn inner_path(scratch: &Scratch, input: &mut Input<'_>) -> PathBuf {
    let path = scratch.path(input, NAMES);
    if path.starts_with("..") { path } else { Path::new(SKELETON[2]).join(path) }
}

fn archive(scratch: &Scratch, input: &mut Input<'_>) -> io::Result<Vec<u8>> {
    let mut entries = Encoder(Vec::new());
    for path in SKELETON {
        entries.entry(&entry(path.into(), Kind::Directory))?;
    }
    // The manifest counts from the node's root.
    let mut totals = Totals { entries: 1, bytes: 0 };
    for _ in 0..input.below(Scratch::ENTRIES_MAX + 1) {
        let path = inner_path(scratch, input);
        let kind = match input.below(5) {
            0 => Kind::Directory,
            1 => Kind::File { size: input.position() as u64 },
            2 => Kind::Symlink { target: scratch.path(input, NAMES) },
            3 => Kind::HardLink { target: inner_path(scratch, input) },
            _ => Kind::Fifo,
        };
        let entry = entry(path, kind);
        totals.add(&entry);
        entries.entry(&entry)?;
        if !matches!(entry.kind, Kind::File { .. }) {
            continue;
        }
        loop {
            let data = input.piece();
            entries.bytes(data)?;
            if data.is_empty() {
                break;
            }
            entries.number(input.number())?;
        }
    }
    entries.end()?;
    let header = [&MAGIC[..], &VERSION.to_be_bytes()].concat();
    let mut body = Encoder(DeflateEncoder::new(header, Compression::none()));
    body.bytes(&manifest(totals).encode()?)?;
    for announced in [totals.entries + 2, totals.bytes, 0] {
        body.number(input.near(announced))?;
    }
    body.0.write_all(&entries.0)?;
    let bytes = body.0.finish()?;
    Ok([&bytes[..], &Sha256::digest(&bytes)[..]].concat())
}

fn seeds() -> Vec<Vec<u8>> {
    let mut encoder = Encoder(vec![1]);
    let mut link = entry("nodes/n".into(), Kind::HardLink { target: "images/a".into() });
    link.metadata.xattrs.push((b"user.a".to_vec(), b"b".to_vec()));
    for entry in [link, entry("a".into(), Kind::Symlink { target: "b".into() })] {
        encoder.entry(&entry).expect("a vector grows");
    }
    let content = [piece(b"abc"), vec![2, 0]].concat();
    vec![
        // The directory a, the sparse file a/b, a hard link to it, and a FIFO.
        [&[0, 4, 0, 1, 0, 0, 0, 2, 0, 1, 1, 9, 0][..], &content, &[0, 1, 1, 3, 0, 2, 0, 1, 0, 1, 4, 4]]
            .concat(),
        // A symlink to a directory outside, and a file through it.
        [&[0, 2, 0, 1, 0, 2, 7, 0, 0, 2, 0, 1, 1, 9, 0][..], &content].concat(),
        // The same symlink, and a hard link through it.
        vec![0, 2, 0, 1, 0, 2, 7, 0, 0, 1, 1, 3, 0, 2, 0, 6],
        encoder.0,
        [vec![2], manifest(Totals::default()).encode().expect("JSON")].concat(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_decoding_and_extraction_survive_fuzzing() {
        extract(&mut Input::new(&seeds()[0][1..])).unwrap();
        isopod_fuzzing::run_mutations(TARGETS, "clusters", 500);
    }
}
