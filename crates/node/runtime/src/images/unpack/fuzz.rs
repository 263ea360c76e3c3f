//! Fuzz targets for layers.
//!
//! Arbitrary bytes are only read. What is unpacked is built from the input, with paths that cannot leave the temporary
//! directory and in the portable format, so that it has no device nodes.

use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use isopod_fuzzing::{Input, Scratch};
use tar::EntryType;

use super::header::{BLOCK_BYTES, Kind};
use super::meta::Meta;
use super::reader::Reader;
use super::{clean, unpack_entries};
use crate::images::Usage;
use crate::images::lower::LowerLayers;
use crate::images::pipeline::decompress;
use crate::layer_format::LayerFormat;
use isopod_shim::error::Error;

/// Limit on what is decompressed or unpacked, to keep the targets fast.
const BYTES_MAX: u64 = 1 << 16;
const NAMES: &[&str] = &["a", "b", ".", ".wh.a", ".wh.b", ".wh..wh..opq", ".wh...", ".isopod.opaque"];
const KINDS: [EntryType; 5] =
    [EntryType::Regular, EntryType::Directory, EntryType::Symlink, EntryType::Link, EntryType::Fifo];

/// Appends an entry of the current user. Its name and link target are PAX records, which `tar` does not check.
pub(in crate::images) fn append(
    builder: &mut tar::Builder<Vec<u8>>,
    kind: EntryType,
    records: &[(&str, &[u8])],
    content: &[u8],
) {
    builder.append_pax_extensions(records.iter().copied()).expect("a vector grows");
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o700);
    header.set_uid(nix::unistd::geteuid().as_raw().into());
    header.set_gid(nix::unistd::getegid().as_raw().into());
    header.set_size(content.len() as u64);
    header.set_cksum();
    builder.append(&header, content).expect("a vector grows");
}

/// Corrects the checksum of every block that looks like a header.
pub(in crate::images) fn repair_checksums(stream: &mut [u8]) {
    for block in stream.as_chunks_mut::<BLOCK_BYTES>().0 {
        if block[257..].starts_with(b"ustar") {
            block[148..156].fill(b' ');
            let sum: u32 = block.iter().copied().map(u32::from).sum();
            block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        }
    }
}

/// Reads a tar stream, plain or compressed. Names stay inside the root, and files have the size that counts towards the
/// limit of a layer.
pub(in crate::images) fn count_entries(data: &[u8]) -> usize {
    let mut bytes = data.to_vec();
    repair_checksums(&mut bytes);
    let Ok(stream) = decompress(bytes.as_slice()) else { return 0 };
    let (mut reader, mut count) = (Reader::new(stream.take(BYTES_MAX)), 0);
    while let Ok(Some(entry)) = reader.next_entry() {
        count += 1;
        assert!(clean(&entry.name).components().all(|part| matches!(part, Component::Normal(_))));
        let _ = Meta::of(&entry);
        let size = entry.stored_bytes().expect("the reader has checked it");
        if entry.kind == Kind::File && size <= BYTES_MAX {
            let file = tempfile::tempfile().expect("a temporary file");
            let is_complete = reader.copy_to(&entry, &file).is_ok();
            let length = file.metadata().expect("an open file").len();
            assert!(if is_complete { length == size } else { length <= size }, "{length} of {size} bytes");
        }
    }
    count
}

/// Unpacks a layer on others that are installed.
pub(super) fn unpack_within(
    stream: impl Read,
    dir: &Path,
    lower: LowerLayers,
    bytes_max: u64,
) -> Result<Usage, Error> {
    unpack_entries(stream, dir, lower.into(), None, bytes_max)?.finish()
}

/// Unpacks one layer on another. Nothing outside of a layer's directory changes, not even the layer below.
pub(in crate::images) fn unpack_layers(data: &[u8]) -> Result<(), Error> {
    let (mut input, scratch) = (Input::new(data), Scratch::default());
    let mut below: Vec<PathBuf> = Vec::new();
    for name in ["lower", "upper"] {
        let mut builder = tar::Builder::new(Vec::new());
        for _ in 0..input.below(Scratch::ENTRIES_MAX / 2 + 1) {
            let (kind, path) = (KINDS[input.below(KINDS.len())], scratch.path(&mut input, NAMES));
            let is_link = matches!(kind, EntryType::Symlink | EntryType::Link);
            let target = if is_link { scratch.path(&mut input, NAMES) } else { PathBuf::new() };
            let records =
                [("path", path.as_os_str().as_bytes()), ("linkpath", target.as_os_str().as_bytes())];
            append(&mut builder, kind, &records, if kind == EntryType::Regular { b"abc" } else { b"" });
        }
        let (stream, dir) = (builder.into_inner().expect("a vector grows"), scratch.directory(name));
        let lower = LowerLayers::new(below.clone(), LayerFormat::Portable);
        scratch.confine(&dir, || unpack_within(stream.as_slice(), &dir, lower, BYTES_MAX))?;
        below.insert(0, dir);
    }
    LowerLayers::new(below, LayerFormat::Portable).entries().expect("unpacked layers can be merged");
    Ok(())
}

/// Streams of two entries each.
pub(in crate::images) fn stream_seeds() -> Vec<Vec<u8>> {
    let stream = |kind, records: &[(&str, &str)], content: &[u8]| {
        let records: Vec<_> = records.iter().map(|(key, value)| (*key, value.as_bytes())).collect();
        let mut builder = tar::Builder::new(Vec::new());
        append(&mut builder, kind, &records, content);
        append(&mut builder, EntryType::Symlink, &[], b"");
        builder.into_inner().expect("a vector grows")
    };
    let plain = stream(EntryType::Regular, &[("path", "/a/../b"), ("mtime", "1.5"), ("uid", "7")], b"abc");
    let mut map_in_content = b"1\n2\n3\n".to_vec();
    map_in_content.resize(BLOCK_BYTES + 3, 0);
    let version = [("GNU.sparse.major", "1"), ("GNU.sparse.minor", "0"), ("GNU.sparse.realsize", "9")];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).expect("a vector grows");
    vec![
        stream(EntryType::Regular, &[("GNU.sparse.size", "9"), ("GNU.sparse.map", "2,2,6,1")], b"abc"),
        stream(EntryType::Regular, &version, &map_in_content),
        stream(EntryType::GNUSparse, &[], b""),
        gzip.finish().expect("a vector grows"),
        zstd::encode_all(plain.as_slice(), 1).expect("a vector grows"),
        plain,
    ]
}

/// For each layer the number of entries, and for each entry its kind, its path and the target of a link.
pub(in crate::images) fn layer_seeds() -> Vec<Vec<u8>> {
    vec![
        // The file a/b; above it a hard link to it, and an opaque mark.
        vec![1, 0, 0, 2, 0, 1, 2, 3, 0, 1, 1, 0, 2, 0, 1, 0, 0, 2, 0, 5],
        // Symlinks to the parent and to an absolute path, and files through them.
        vec![4, 2, 0, 1, 0, 6, 0, 0, 0, 2, 0, 9, 2, 0, 1, 1, 7, 0, 0, 0, 2, 1, 9],
        // A symlink out of the layer; above it a file below that name, and one with a name that leads outside.
        vec![1, 2, 0, 1, 0, 7, 0, 2, 0, 0, 2, 0, 1, 0, 6, 2, 8, 9],
        // A directory and a FIFO; above them a whiteout, and a directory in its place.
        vec![2, 1, 0, 1, 0, 4, 0, 1, 1, 2, 0, 0, 1, 3, 1, 0, 2, 0, 0],
    ]
}
