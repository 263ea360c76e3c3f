//! Large images, written as the storage of Debian's docker-registry and kept in `target/bench-images`.
//!
//! Their files are consecutive pieces of one corpus: a real program, and random bytes in place of compressed assets. It
//! repeats at a distance beyond the windows of gzip and zstd, so both find what they find in real programs.

use super::MEGABYTE;
use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The name of the one image in each storage directory.
pub(super) const REPOSITORY: &str = "app";
pub(super) const TAG: &str = "1";
/// Part of the cache's key. Increase it with a change to the images' content.
const FORMAT: u32 = 1;
const PROGRAM: &str = "/usr/bin/docker-registry";
/// Random bytes for each byte of the program, with which gzip leaves 38 %.
const RANDOM_SHARE: f64 = 0.1;
const FILES_PER_DIRECTORY: usize = 100;
const APPLETS: [&str; 7] = ["sh", "sleep", "find", "sort", "xargs", "cat", "sha256sum"];
/// Prints the digest of each layer's files, in any order.
pub(super) const DIGEST_SCRIPT: &str =
    "for layer in /data/*; do find $layer -type f | sort | xargs cat | sha256sum & done; wait";

#[derive(Clone, Copy, Debug)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// The program, and the suffix of the media type.
    fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }
}

/// The files of a layer, by their sizes in bytes.
#[derive(Debug)]
pub(super) struct Layer(Vec<usize>);

impl Layer {
    /// Files of 4 kB to 26 MB. As in real images, most are small, and most bytes are in the large ones.
    pub(super) fn of_programs(bytes: usize) -> Self {
        let mut left = bytes;
        let sizes = (1_u32..).map_while(|number| {
            let size = left.min(4000 * 3_usize.pow(number.trailing_zeros().min(8)));
            left -= size;
            (size > 0).then_some(size)
        });
        Self(sizes.collect())
    }

    /// Files of 300 bytes to 38 kB, as in `node_modules`.
    pub(super) fn of_small_files(count: usize) -> Self {
        Self((1..=count).map(|number| 300 << number.trailing_zeros().min(7)).collect())
    }
}

/// An image in the cache.
#[derive(Serialize, Deserialize)]
pub(super) struct Image {
    /// The registry's root directory.
    #[serde(skip)]
    pub(super) storage: PathBuf,
    /// The size of the generated files.
    pub(super) bytes: usize,
    pub(super) compressed_bytes: usize,
    /// What [`DIGEST_SCRIPT`] prints, sorted.
    pub(super) content_digests: Vec<String>,
    blobs: Vec<String>,
}

impl Image {
    /// Builds the image unless the cache has it. Its first layer also has busybox.
    pub(super) fn cached(layers: &[Layer], compression: Compression) -> Result<Self> {
        let corpus = corpus()?;
        let key =
            Sha256::new().chain_update(format!("{FORMAT} {compression:?} {layers:?}")).chain_update(&corpus);
        let cache = cache_directory()?;
        let storage = cache.join(format!("{:x}", key.finalize()));
        if !storage.exists() {
            println!("building an image in {}", storage.display());
            let partial = tempfile::tempdir_in(&cache)?;
            build(partial.path(), layers, compression, &corpus)?;
            fs::rename(partial.keep(), &storage)?;
        }
        let image = serde_json::from_slice(&fs::read(storage.join("image.json"))?)?;
        Ok(Self { storage, ..image })
    }

    /// Reads the layers into the page cache, so that the registry serves each runtime equally fast.
    pub(super) fn warm(&self) -> Result<()> {
        for digest in &self.blobs {
            io::copy(&mut File::open(blob_path(&self.storage, digest))?, &mut io::sink())?;
        }
        Ok(())
    }
}

/// Creates `target/bench-images`. Unlike `/tmp`, it is on a disk.
pub(super) fn cache_directory() -> Result<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into());
    let cache = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(target).join("bench-images");
    fs::create_dir_all(&cache)?;
    Ok(cache)
}

/// Bytes that do not compress, and are the same in each run.
pub(super) fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    StdRng::seed_from_u64(0).fill_bytes(&mut bytes);
    bytes
}

fn corpus() -> Result<Vec<u8>> {
    let mut corpus = fs::read(PROGRAM).context("Debian's docker-registry is needed")?;
    corpus.append(&mut random_bytes((corpus.len() as f64 * RANDOM_SHARE) as usize));
    Ok(corpus)
}

/// The digests of a layer, in hexadecimal.
struct StoredLayer {
    blob: String,
    tar: String,
    content: String,
    compressed_bytes: usize,
}

fn build(storage: &Path, layers: &[Layer], compression: Compression, corpus: &[u8]) -> Result<()> {
    let stored = std::thread::scope(|scope| {
        let store =
            |(index, layer)| scope.spawn(move || store_layer(storage, index, layer, compression, corpus));
        let threads: Vec<_> = layers.iter().enumerate().map(store).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Result<Vec<_>>>()
    })?;
    let descriptor = |kind: &str, digest: &str, size: usize| {
        let kind = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": kind, "digest": format!("sha256:{digest}"), "size": size})
    };
    let diff_ids: Vec<String> = stored.iter().map(|layer| format!("sha256:{}", layer.tar)).collect();
    let config =
        json!({"architecture": if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }, "os": "linux",
        "config": {"Env": ["PATH=/bin"]}, "rootfs": {"type": "layers", "diff_ids": diff_ids}})
        .to_string();
    let config = descriptor("config.v1+json", &store_blob(storage, config.as_bytes())?, config.len());
    let kind = format!("layer.v1.tar+{}", compression.name());
    let descriptors: Vec<_> =
        stored.iter().map(|layer| descriptor(&kind, &layer.blob, layer.compressed_bytes)).collect();
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config, "layers": descriptors});
    let manifest = store_blob(storage, manifest.to_string().as_bytes())?;
    link(storage, &format!("_manifests/revisions/sha256/{manifest}"), &manifest)?;
    link(storage, &format!("_manifests/tags/{TAG}/current"), &manifest)?;
    let mut image = Image {
        storage: storage.to_owned(),
        bytes: layers.iter().flat_map(|layer| &layer.0).sum(),
        compressed_bytes: stored.iter().map(|layer| layer.compressed_bytes).sum(),
        content_digests: stored.iter().map(|layer| layer.content.clone()).collect(),
        blobs: stored.into_iter().map(|layer| layer.blob).collect(),
    };
    image.content_digests.sort();
    Ok(fs::write(storage.join("image.json"), serde_json::to_vec(&image)?)?)
}

fn store_layer(
    storage: &Path,
    index: usize,
    layer: &Layer,
    compression: Compression,
    corpus: &[u8],
) -> Result<StoredLayer> {
    let compressed = tempfile::NamedTempFile::new_in(storage)?;
    let program = compression.name();
    let mut compressor = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(compressed.reopen()?)
        .spawn()
        .with_context(|| format!("failed to start {program}"))?;
    let pipe = Hashing { inner: compressor.stdin.take().context("a pipe")?, hash: Sha256::new() };
    let mut tar = tar::Builder::new(BufWriter::with_capacity(MEGABYTE, pipe));
    if index == 0 {
        append_busybox(&mut tar)?;
    }
    let content = append_files(&mut tar, index, layer, corpus)?;
    let Hashing { inner, hash } = tar.into_inner()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    drop(inner);
    ensure!(compressor.wait()?.success(), "{program} failed");
    let bytes = fs::read(compressed.path())?;
    let tar = format!("{:x}", hash.finalize());
    Ok(StoredLayer { blob: store_blob(storage, &bytes)?, tar, content, compressed_bytes: bytes.len() })
}

fn header(kind: tar::EntryType, size: usize) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_size(size as u64);
    header.set_mtime(1);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn append_directory(tar: &mut tar::Builder<impl Write>, path: &str) -> io::Result<()> {
    tar.append_data(&mut header(tar::EntryType::Directory, 0), path, io::empty())
}

fn append_busybox(tar: &mut tar::Builder<impl Write>) -> Result<()> {
    let busybox = fs::read("/bin/busybox").context("Debian's busybox-static is needed")?;
    append_directory(tar, "bin")?;
    tar.append_data(&mut header(tar::EntryType::Regular, busybox.len()), "bin/busybox", busybox.as_slice())?;
    for applet in APPLETS {
        tar.append_link(&mut header(tar::EntryType::Symlink, 0), format!("bin/{applet}"), "busybox")?;
    }
    Ok(())
}

/// Appends the files in the order of their names, and returns the digest of their content.
fn append_files(
    tar: &mut tar::Builder<impl Write>,
    index: usize,
    layer: &Layer,
    corpus: &[u8],
) -> Result<String> {
    let (mut hash, mut content) = (Sha256::new(), Vec::new());
    // Each layer begins elsewhere, so that no two have a file in common.
    let mut offset = index * MEGABYTE % corpus.len();
    append_directory(tar, "data")?;
    append_directory(tar, &format!("data/{index}"))?;
    for (number, &size) in layer.0.iter().enumerate() {
        let directory = format!("data/{index}/{:06}", number / FILES_PER_DIRECTORY);
        if number % FILES_PER_DIRECTORY == 0 {
            append_directory(tar, &directory)?;
        }
        content.clear();
        while content.len() < size {
            let end = corpus.len().min(offset + size - content.len());
            content.extend_from_slice(&corpus[offset..end]);
            offset = end % corpus.len();
        }
        hash.update(&content);
        let path = format!("{directory}/{number:08}");
        tar.append_data(&mut header(tar::EntryType::Regular, size), path, content.as_slice())?;
    }
    Ok(format!("{:x}", hash.finalize()))
}

/// A writer that hashes what passes through it.
struct Hashing<W> {
    inner: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn blob_path(storage: &Path, digest: &str) -> PathBuf {
    storage.join(format!("docker/registry/v2/blobs/sha256/{}/{digest}/data", &digest[..2]))
}

/// Adds a blob to the repository, and returns its digest.
fn store_blob(storage: &Path, bytes: &[u8]) -> Result<String> {
    let digest = format!("{:x}", Sha256::digest(bytes));
    write_with_parents(&blob_path(storage, &digest), bytes)?;
    link(storage, &format!("_layers/sha256/{digest}"), &digest)?;
    Ok(digest)
}

fn link(storage: &Path, name: &str, digest: &str) -> Result<()> {
    let path = storage.join(format!("docker/registry/v2/repositories/{REPOSITORY}/{name}/link"));
    write_with_parents(&path, format!("sha256:{digest}").as_bytes())
}

fn write_with_parents(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::create_dir_all(path.parent().context("a directory")?)?;
    Ok(fs::write(path, bytes)?)
}
