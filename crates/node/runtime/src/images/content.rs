//! Importing images from another runtime's content store, such as containerd's, which is only read.
//!
//! A layer comes from its blob, verified like a pulled one. A runtime may discard a blob once it has unpacked it; the
//! layer is then copied from the runtime's overlayfs directory, for which there is no digest to verify.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::unistd::{UnlinkatFlags, unlinkat};

use super::config::{Manifest, check_digest};
use super::digest::DigestReader;
use super::layers::Keep;
use super::{DOCUMENT_BYTES_MAX, ImageConfig, ImageStore, Usage, parse_reference};
use crate::copies::{copy_metadata, copy_tree, open_below};
use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

/// An index may hold an index; deeper nesting has no use.
const NESTING_MAX: usize = 3;

/// Another runtime's blobs and unpacked layers.
#[derive(Debug, Clone, Default)]
pub struct ContentStore {
    /// The directory with `sha256/<hex>`.
    pub blobs: PathBuf,
    /// Lower directories for overlayfs, by chain ID.
    pub unpacked: BTreeMap<String, PathBuf>,
}

/// An image of which a [`ContentStore`] has every part.
#[derive(Debug, Clone)]
pub struct StoredImage {
    /// The digest that it was found by.
    digest: String,
    config: Vec<u8>,
    layers: Vec<LayerSource>,
}

#[derive(Debug, Clone)]
enum LayerSource {
    Blob(PathBuf),
    Unpacked(PathBuf),
}

impl ContentStore {
    /// Finds the image for this machine's platform by the digest of its index or manifest.
    pub fn image(&self, digest: &str) -> Result<StoredImage, Error> {
        let manifest = self.manifest(digest)?;
        if let Some(kind) = manifest.artifact_type() {
            return Err(Error::Invalid(format!("it is not an image, but an artifact of type {kind}")));
        }
        let config = manifest.config.ok_or_else(|| Error::invalid("its manifest has no configuration"))?;
        let config = self.document(&config.digest)?;
        let chain_ids = ImageConfig::parse(&config)?.chain_ids();
        if chain_ids.len() != manifest.layers.len() {
            return Err(Error::invalid("its configuration and its manifest list different layers"));
        }
        let mut layers = Vec::new();
        for (layer, chain_id) in manifest.layers.iter().zip(&chain_ids) {
            let blob = self.path(&layer.digest)?;
            layers.push(match self.unpacked.get(chain_id) {
                _ if blob.is_file() => LayerSource::Blob(blob),
                Some(dir) if dir.is_dir() => LayerSource::Unpacked(dir.clone()),
                _ => return Err(Error::NotFound(format!("layer {} is missing", layer.digest))),
            });
        }
        Ok(StoredImage { digest: digest.to_owned(), config, layers })
    }

    fn manifest(&self, digest: &str) -> Result<Manifest, Error> {
        let mut digest = digest.to_owned();
        for _ in 0..NESTING_MAX {
            let manifest = Manifest::parse(&self.document(&digest)?)?;
            if manifest.manifests.is_empty() {
                return Ok(manifest);
            }
            digest.clone_from(&manifest.for_this_machine()?.digest);
        }
        Err(Error::invalid("image indexes are nested too deeply"))
    }

    fn path(&self, digest: &str) -> Result<PathBuf, Error> {
        check_digest(digest).map_err(Error::invalid)?;
        Ok(self.blobs.join(digest.replacen(':', "/", 1)))
    }

    /// Reads a small blob, and verifies its digest.
    fn document(&self, digest: &str) -> Result<Vec<u8>, Error> {
        let what = || format!("read blob {digest}");
        let mut reader =
            DigestReader::new(File::open(self.path(digest)?).what(what)?.take(DOCUMENT_BYTES_MAX));
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).what(what)?;
        match reader.finish().what(what)? == digest {
            true => Ok(bytes),
            false => Err(Error::Invalid(format!("blob {digest} does not match its digest"))),
        }
    }
}

impl ImageStore {
    /// Imports an image under these names, each with a tag or a digest. Layers that a failed import leaves are
    /// collected when the store is next opened.
    pub fn import_stored(&self, image: &StoredImage, names: &[String], pinned: bool) -> Result<(), Error> {
        let (mut tags, mut digests) = (Vec::new(), Vec::new());
        for name in names {
            let reference = parse_reference(name)?;
            let digest = reference.digest.as_ref().unwrap_or(&image.digest);
            digests.push(format!("{}@{digest}", reference.name()));
            if reference.digest.is_none() {
                tags.push(reference.canonical());
            }
        }
        digests.sort();
        digests.dedup();
        let _busy = self.busy()?;
        let config = ImageConfig::parse(&image.config)?;
        self.install_layers(&config.chain_ids(), &|stack, i| match &image.layers[i] {
            LayerSource::Blob(path) => {
                let mut blob = File::open(path).what(|| format!("open {}", path.display()))?;
                self.stage(Keep::Nothing, stack, i, &config.diff_ids[i], &mut blob, &|_| Ok(()))
            }
            LayerSource::Unpacked(from) => self.stage_copy(|to, format| copy_layer(from, to, format)),
        })?;
        self.install_image(&image.config, &config, tags, digests, pinned).map(drop)
    }
}

/// Copies a lower directory of overlayfs, and converts its whiteouts and opaque directories to `format`.
fn copy_layer(from: &Path, to: &Path, format: LayerFormat) -> Result<Usage, Error> {
    let open = |path: &Path| File::open(path).what(|| format!("open {}", path.display()));
    let (source_root, target_root) = (open(from)?, open(to)?);
    copy_tree(source_root.as_fd(), target_root.as_fd())?;
    let mut usage = Usage::default();
    let mut dirs = vec![PathBuf::new()];
    while let Some(dir) = dirs.pop() {
        let path = from.join(&dir);
        let what = || format!("copy {}", path.display());
        let source = open_below(source_root.as_fd(), &dir).what(what)?;
        let target = open_below(target_root.as_fd(), &dir).what(what)?;
        for entry in std::fs::read_dir(&path).what(what)? {
            let entry = entry.what(what)?;
            let (name, metadata) = (entry.file_name(), entry.metadata().what(what)?);
            usage.inodes += 1;
            if metadata.is_dir() {
                dirs.push(dir.join(name));
            } else if metadata.is_file() {
                usage.bytes += metadata.len();
            } else if LayerFormat::Overlay.is_whiteout(source.as_fd(), &name) {
                unlinkat(&target, name.as_os_str(), UnlinkatFlags::NoRemoveDir).what(what)?;
                format.make_whiteout(target.as_fd(), &name).what(what)?;
            }
        }
        if LayerFormat::Overlay.is_opaque(&path).what(what)? {
            format.make_opaque(target.as_fd()).what(what)?;
        }
        // The conversion changes the directory's times.
        copy_metadata(&source, &target, None)?;
    }
    Ok(usage)
}
