//! Fuzz target for image archives. Their layers are found and read, but not unpacked.

use std::io::Read;

use isopod_fuzzing::{Input, piece, temporary_directory};
use sha2::{Digest, Sha256};
use tar::EntryType;

use super::layout::{blob_path, images};
use super::members::Archive;
use crate::images::unpack::fuzz::{append, repair_checksums};
use crate::images::{ImageConfig, ImageStore, parse_reference};
use isopod_shim::error::{Context, Error};

/// A tar file of up to eight members. One without a name is a blob, whose digest replaces `$N` in later members.
fn build(input: &mut Input<'_>) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    let mut digests: Vec<String> = Vec::new();
    for _ in 0..input.below(9) {
        let kind = [EntryType::Regular, EntryType::Symlink, EntryType::Link][input.below(3)];
        let name = input.piece();
        let mut content = String::from_utf8_lossy(input.piece()).into_owned();
        for (number, digest) in digests.iter().enumerate() {
            content = content.replace(&format!("${number}"), digest);
        }
        let digest = format!("sha256:{:x}", Sha256::digest(&content));
        let blob = blob_path(&digest);
        let path = ("path", if name.is_empty() { blob.as_bytes() } else { name });
        match kind {
            EntryType::Regular => append(&mut builder, kind, &[path], content.as_bytes()),
            _ => append(&mut builder, kind, &[path, ("linkpath", content.as_bytes())], b""),
        }
        digests.push(digest);
    }
    let mut bytes = builder.into_inner().expect("a vector grows");
    input.damage(&mut bytes);
    repair_checksums(&mut bytes);
    bytes
}

/// Checks that links end, and that a member is a part of the file. Returns the number of layers.
pub(in crate::images) fn count_layers(data: &[u8]) -> Result<usize, Error> {
    let (bytes, directory) = (build(&mut Input::new(data)), temporary_directory());
    let path = directory.path().join("archive");
    std::fs::write(&path, &bytes).expect("a new file");
    let archive = Archive::open(&ImageStore::at(directory.path()), &path)?;
    let mut count = 0;
    for image in images(&archive)? {
        ImageConfig::parse(&archive.document(&image.config)?)?;
        image.names.iter().try_for_each(|name| parse_reference(name).map(drop))?;
        for layer in &image.layers {
            let mut member = archive.member(&layer.path)?;
            let (start, mut content) = (member.at as usize, Vec::new());
            member.read_to_end(&mut content).what(|| "read a member".to_owned())?;
            assert!(content.is_empty() || bytes[start..].starts_with(&content));
            count += 1;
        }
    }
    Ok(count)
}

/// A docker archive with a linked layer, and an OCI layout with a nested index.
pub(in crate::images) fn seeds() -> Vec<Vec<u8>> {
    let archive = |members: &[(u8, &str, &str)]| {
        let mut seed = vec![members.len() as u8];
        for (kind, name, content) in members {
            seed.extend([vec![*kind], piece(name.as_bytes()), piece(content.as_bytes())].concat());
        }
        seed
    };
    let config = r#"{"rootfs":{"diff_ids":["$0"]}}"#;
    let index = r#"{"schemaVersion":2,"manifests":[{"digest":"$3","annotations":{"io.containerd.image.name":"a:1"}}]}"#;
    vec![
        archive(&[
            (0, "./a/layer.tar", "layer"),
            (1, "b/layer.tar", "../a/layer.tar"),
            (0, "c.json", config),
            (0, "manifest.json", r#"[{"Config":"c.json","RepoTags":["a:1"],"Layers":["b/layer.tar"]}]"#),
        ]),
        archive(&[
            (0, "", "layer"),
            (0, "", config),
            (0, "", r#"{"schemaVersion":2,"config":{"digest":"$1"},"layers":[{"digest":"$0"}]}"#),
            (0, "", r#"{"schemaVersion":2,"manifests":[{"digest":"$2"}]}"#),
            (0, "index.json", index),
        ]),
    ]
}
