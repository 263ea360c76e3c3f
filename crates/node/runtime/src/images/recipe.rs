//! Rebuilds a layer's tar stream from its unpacked files, so that a node can send layers, and put them on other
//! base images, without keeping their blobs.
//!
//! A recipe has all bytes of the stream except the contents of files, for which it has their paths. The result is the
//! stream that was unpacked, unless the layer replaces one of its own files. Its reader checks the diff ID either way.
//!
//! `images/recipes/<chain ID>` is a gzip stream of records: a kind byte, a big-endian `u32` and that many bytes. A
//! file's record has its size as a `u64` and then its path.

use isopod_dir_tree::open_confined;
use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag};
use tempfile::NamedTempFile;

use super::ImageStore;
use super::index::RECIPES;
use isopod_shim::error::{Context, Error};

const LITERAL: u8 = 0;
const FILE: u8 = 1;

/// Writes the recipe of a stream while it is unpacked.
pub(super) struct Recorder {
    records: BufWriter<GzEncoder<NamedTempFile>>,
    /// What is left of the file that is being read.
    content_bytes: u64,
}

impl Recorder {
    fn record(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        self.records.write_all(&[kind])?;
        self.records.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes())?;
        self.records.write_all(bytes)
    }

    /// The next `size` bytes of the stream become the file at `path`.
    pub(super) fn file(&mut self, path: &Path, size: u64) -> io::Result<()> {
        self.content_bytes = size;
        self.record(FILE, &[&size.to_be_bytes(), path.as_os_str().as_bytes()].concat())
    }

    fn saw(&mut self, bytes: &[u8]) -> io::Result<()> {
        let content = self.content_bytes.min(bytes.len() as u64);
        self.content_bytes -= content;
        match &bytes[content as usize..] {
            [] => Ok(()),
            rest => self.record(LITERAL, rest),
        }
    }

    pub(super) fn finish(self) -> io::Result<NamedTempFile> {
        self.records.into_inner()?.finish()
    }
}

/// Gives a finished recipe its name, durably.
pub(super) fn persist(recipe: NamedTempFile, path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    std::fs::create_dir_all(dir)?;
    recipe.as_file().sync_all()?;
    recipe.persist(path)?;
    File::open(dir)?.sync_all()
}

/// Shows a recorder what is read from a stream.
pub(super) struct Recorded<'a, R>(pub(super) R, pub(super) Option<&'a RefCell<Recorder>>);

impl<R: Read> Read for Recorded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.map_or(Ok(()), |recorder| recorder.borrow_mut().saw(&buffer[..length]))?;
        Ok(length)
    }
}

impl ImageStore {
    pub(super) fn recipe_path(&self, chain_id: &str) -> PathBuf {
        self.images_root().join(RECIPES).join(chain_id.trim_start_matches("sha256:"))
    }

    /// Calls `read` with the tar stream of an installed layer. A stream that cannot be rebuilt ends early.
    pub(super) fn read_rebuilt<T>(
        &self,
        chain_id: &str,
        read: impl FnOnce(&mut (dyn Read + Send)) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let what = || format!("rebuild layer {chain_id}");
        let recipe = File::open(self.recipe_path(chain_id)).what(what)?;
        let layer = File::open(self.layer_path(self.index()?.layer(chain_id)?.dir)).what(what)?;
        let (mut reader, writer) = io::pipe().what(what)?;
        std::thread::scope(move |scope| {
            let write = move || rebuild(recipe, &layer, &mut BufWriter::with_capacity(1 << 16, writer));
            std::thread::Builder::new().spawn_scoped(scope, write).what(what)?;
            // Dropping the reader ends the thread.
            read(&mut reader)
        })
    }

    pub(super) fn recorder(&self) -> io::Result<Recorder> {
        let file = NamedTempFile::new_in(self.images_root().join("tmp"))?;
        Ok(Recorder { records: BufWriter::new(GzEncoder::new(file, Compression::fast())), content_bytes: 0 })
    }
}

/// Writes the tar stream of the layer in the directory `layer`.
pub(super) fn rebuild(recipe: File, layer: &File, to: &mut impl Write) -> io::Result<()> {
    let mut records = BufReader::new(GzDecoder::new(recipe));
    let (mut kind, mut length, mut bytes) = ([0], [0; 4], Vec::new());
    while records.read(&mut kind)? > 0 {
        records.read_exact(&mut length)?;
        bytes.clear();
        records.by_ref().take(u32::from_be_bytes(length).into()).read_to_end(&mut bytes)?;
        match (kind, bytes.split_first_chunk()) {
            ([LITERAL], _) => to.write_all(&bytes)?,
            ([FILE], Some((size, path))) => {
                io::copy(
                    &mut open_file(layer, OsStr::from_bytes(path))?.take(u64::from_be_bytes(*size)),
                    to,
                )?;
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
    Ok(())
}

/// A later entry of the layer may have made the path a device, or a symlink to anywhere.
fn open_file(layer: &File, path: &OsStr) -> io::Result<File> {
    let open = |flags| {
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
        open_confined(layer, path, how).map(File::from)
    };
    match open(OFlag::O_PATH)?.metadata()?.is_file() {
        true => Ok(open(OFlag::O_RDONLY)?),
        false => Err(io::Error::other("the layer has replaced one of its files")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::digest::DigestReader;
    use crate::images::layers::Keep;
    use tar::EntryType::{self, Directory, Link, Regular, Symlink};

    /// The stream of these entries, the same as it is rebuilt, and the size of its recipe.
    fn round_trip(entries: &[(EntryType, &str, &str)]) -> (Vec<u8>, io::Result<Vec<u8>>, u64) {
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, path, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            header.set_uid(nix::unistd::geteuid().as_raw().into());
            header.set_gid(nix::unistd::getegid().as_raw().into());
            header.set_size(if *kind == Regular { content.len() as u64 } else { 0 });
            match kind {
                Regular | Directory => builder.append_data(&mut header, path, content.as_bytes()).unwrap(),
                _ => builder.append_link(&mut header, path, content).unwrap(),
            }
        }
        let stream = [builder.into_inner().unwrap(), b"after the end".to_vec()].concat();
        let (root, id) = (tempfile::tempdir().unwrap(), DigestReader::new(&stream[..]).finish().unwrap());
        let store = ImageStore::open_for(root.path(), None).unwrap();
        store.install_layer(Keep::Recipe, std::slice::from_ref(&id), &id, &mut &stream[..]).unwrap();
        let (recipe, mut rebuilt) = (store.recipe_path(&id), Vec::new());
        let done =
            rebuild(File::open(&recipe).unwrap(), &File::open(store.layer_path(1)).unwrap(), &mut rebuilt);
        let size = recipe.metadata().unwrap().len();
        store.collect_garbage().unwrap();
        assert!(!recipe.exists(), "a recipe goes with its layer");
        (stream, done.map(|()| rebuilt), size)
    }

    #[test]
    fn layer_is_rebuilt_byte_for_byte_from_a_recipe_without_its_files() {
        let (long, large) = ("n".repeat(200), (0..100_000).map(|n| n.to_string()).collect::<String>());
        let (stream, rebuilt, recipe_bytes) = round_trip(&[
            (Directory, "usr/lib", ""),
            (Symlink, "lib", "/usr/lib"),
            (Regular, "lib/large", &large),
            (Regular, &long, "long"),
            (Regular, "empty", ""),
            (Link, "again", "usr/lib/large"),
        ]);
        assert!(rebuilt.unwrap() == stream && recipe_bytes < 1000, "{recipe_bytes}");
    }

    #[test]
    fn file_that_became_a_symlink_is_not_read_outside_the_layer() {
        let (_, rebuilt, _) = round_trip(&[(Regular, "a", "content"), (Symlink, "a", "/etc/passwd")]);
        assert_eq!(rebuilt.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
