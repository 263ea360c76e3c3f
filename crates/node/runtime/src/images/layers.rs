//! Installs layers in two steps.
//!
//! *Staging* unpacks a layer into a directory that the index does not name, and verifies its diff ID. Several layers are
//! staged side by side. *Committing* syncs that directory and then adds it to the index, lowest layer first. So nothing
//! uses a layer that is unverified or not yet durable, and after a crash, garbage collection removes the directory.

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::NamedTempFile;

use super::index::{LayerRecord, remove_tree};
use super::lower::PendingLower;
use super::pipeline::{self, Admit};
use super::recipe::{self, Recorded};
use super::slots::by_memory;
use super::stack::LayerStack;
use super::unpack::{LAYER_BYTES_MAX, OnFile, Unpacked, unpack_entries};
use super::{ImageConfig, ImageRecord, ImageStore, Usage, background, durable};
use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

/// Limit on the layers of an image. The mount options of overlayfs have one page, which fits this many directory names
/// of up to 14 digits.
pub(crate) const LAYERS_MAX: usize = 250;
/// Limit on the decompressed stream of a layer. Besides files it has headers, and any data after the last entry.
const STREAM_BYTES_MAX: u64 = 2 * LAYER_BYTES_MAX;
/// Layers that one import stages at once, with four threads each.
const IMPORTED_LAYERS_MAX: usize = 3;

/// What is kept of a layer besides its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    Nothing,
    /// Its [recipe](super::recipe), for other nodes and other images.
    Recipe,
}

/// The directory of a new layer, which is removed unless the index names it.
struct LayerDir {
    number: u64,
    path: PathBuf,
    root: File,
    is_in_index: bool,
}

impl Drop for LayerDir {
    fn drop(&mut self) {
        if !self.is_in_index
            && let Err(error) = remove_tree(&self.path)
        {
            tracing::warn!(%error, "failed to remove an unused layer, leaving it to garbage collection");
        }
    }
}

enum Content {
    Unpacked(Box<Unpacked>),
    Copied(Usage),
}

/// A layer that is ready to be committed. Dropping it removes its files.
pub(super) struct StagedLayer {
    content: Content,
    format: LayerFormat,
    recipe: Option<NamedTempFile>,
    dir: LayerDir,
}

/// Refuses an image that could not be mounted.
pub(super) fn check_layer_count(count: usize) -> Result<(), Error> {
    match count > LAYERS_MAX {
        true => Err(Error::TooLarge(format!("the image has {count} layers, and the limit is {LAYERS_MAX}"))),
        false => Ok(()),
    }
}

impl ImageStore {
    /// Whether a layer is already unpacked.
    pub(crate) fn has_layer(&self, chain_id: &str) -> Result<bool, Error> {
        Ok(self.index()?.layers.contains_key(chain_id))
    }

    /// Installs `blob` as a layer, whose uncompressed content must have the digest `diff_id`. `chain_ids` are those of
    /// the layers up to it, the lowest first; the others are installed.
    pub(super) fn install_layer(
        &self,
        keep: Keep,
        chain_ids: &[String],
        diff_id: &str,
        blob: &mut (dyn Read + Send),
    ) -> Result<(), Error> {
        let [below @ .., chain_id] = chain_ids else { return Err(Error::invalid("a layer has no chain id")) };
        if self.has_layer(chain_id)? {
            return Ok(());
        }
        let stack = LayerStack::new(chain_ids);
        stack.set_installed(below.len());
        background::run(|| {
            self.commit(chain_id, self.stage(keep, &stack, below.len(), diff_id, blob, &|_| Ok(()))?)
        })
    }

    /// Installs the missing layers of an image side by side. `stage` gets a layer's position, counted from the lowest.
    pub(super) fn install_layers(
        &self,
        chain_ids: &[String],
        stage: &(dyn Fn(&LayerStack, usize) -> Result<StagedLayer, Error> + Sync),
    ) -> Result<(), Error> {
        check_layer_count(chain_ids.len())?;
        let (stack, next, failure) = (LayerStack::new(chain_ids), AtomicUsize::new(0), OnceLock::new());
        let install = |i: usize| {
            let staged = (!self.has_layer(&chain_ids[i])?).then(|| stage(&stack, i)).transpose()?;
            background::wait(stack.installed(i))?;
            staged.map_or(Ok(()), |staged| self.commit(&chain_ids[i], staged))
        };
        // Layers are taken in order, so one that is waited for has a thread.
        let work = || {
            let abandon = stack.abandoned.clone().drop_guard();
            while let i = next.fetch_add(1, Ordering::Relaxed)
                && i < chain_ids.len()
            {
                match install(i) {
                    Ok(()) => stack.set_installed(i + 1),
                    Err(error) => return drop(failure.set(error)),
                }
            }
            abandon.disarm();
        };
        std::thread::scope(|scope| {
            for _ in 1..chain_ids.len().min(by_memory(IMPORTED_LAYERS_MAX, 1)) {
                let _ = background::spawn(scope, (), |()| work());
            }
            background::run(work);
        });
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Unpacks `blob` as layer `i` of the stack, and verifies that its content has the digest `diff_id`.
    pub(super) fn stage(
        &self,
        keep: Keep,
        stack: &LayerStack,
        i: usize,
        diff_id: &str,
        blob: &mut (dyn Read + Send),
        admit: Admit<'_>,
    ) -> Result<StagedLayer, Error> {
        let what = || "write the layer's recipe".to_owned();
        let (format, dir) = (self.format()?, self.new_layer_dir()?);
        let (store, below) = (self.clone(), stack.clone());
        let lower = PendingLower::new(format, move || {
            background::wait(below.installed(i))?;
            Ok(store.merged(&store.layer_numbers(&below.chain_ids[..i])?, format))
        });
        let recorder =
            (keep == Keep::Recipe).then(|| self.recorder().map(RefCell::new)).transpose().what(what)?;
        let admit = |bytes| stack.check_wanted().and_then(|()| admit(bytes));
        let (unpacked, digest) = pipeline::process(blob, STREAM_BYTES_MAX, &admit, |content| {
            let recorder = recorder.as_ref();
            let mut content = Recorded(content, recorder);
            let on_file = recorder.map(|recorder| |path: &Path, size| recorder.borrow_mut().file(path, size));
            let on_file = on_file.as_ref().map(|on_file| on_file as OnFile<'_>);
            let unpacked = unpack_entries(&mut content, &dir.path, lower, on_file, LAYER_BYTES_MAX)?;
            io::copy(&mut content, &mut io::sink()).what(|| "read layer".to_owned())?;
            Ok(unpacked)
        })?;
        if digest != diff_id {
            return Err(Error::Invalid(format!("layer content has digest {digest}, expected {diff_id}")));
        }
        let recipe = recorder.map(|recorder| recorder.into_inner().finish()).transpose().what(what)?;
        Ok(StagedLayer { content: Content::Unpacked(Box::new(unpacked)), format, recipe, dir })
    }

    /// Stages a layer that `copy` writes into an empty directory.
    pub(super) fn stage_copy(
        &self,
        copy: impl FnOnce(&Path, LayerFormat) -> Result<Usage, Error>,
    ) -> Result<StagedLayer, Error> {
        let (format, dir) = (self.format()?, self.new_layer_dir()?);
        Ok(StagedLayer { content: Content::Copied(copy(&dir.path, format)?), format, recipe: None, dir })
    }

    /// Adds a layer to the index. Those below it must be installed.
    pub(super) fn commit(&self, chain_id: &str, staged: StagedLayer) -> Result<(), Error> {
        self.commit_after(&durable::sync_tree, chain_id, staged)
    }

    /// The index must never refer to a layer whose files could be lost in a power failure.
    fn commit_after(
        &self,
        sync: &dyn Fn(&File) -> io::Result<()>,
        chain_id: &str,
        staged: StagedLayer,
    ) -> Result<(), Error> {
        let StagedLayer { content, format, recipe, mut dir } = staged;
        let Usage { bytes, inodes } = match content {
            Content::Unpacked(unpacked) => unpacked.finish()?,
            Content::Copied(usage) => usage,
        };
        sync(&dir.root).what(|| format!("sync {}", dir.path.display()))?;
        if let Some(file) = recipe {
            recipe::persist(file, &self.recipe_path(chain_id))
                .what(|| "write the layer's recipe".to_owned())?;
        }
        self.change(|index| {
            if index.layers.contains_key(chain_id) {
                return Ok(());
            }
            if index.format != format {
                return Err(Error::Precondition(
                    "the snapshotter changed while a layer was unpacked".to_owned(),
                ));
            }
            index.layers.insert(chain_id.to_owned(), LayerRecord { dir: dir.number, bytes, inodes });
            // A write of the index that fails may still have replaced it.
            dir.is_in_index = true;
            Ok(())
        })
    }

    fn new_layer_dir(&self) -> Result<LayerDir, Error> {
        let number = self.change(|index| {
            index.next_dir += 1;
            Ok(index.next_dir)
        })?;
        let path = self.layer_path(number);
        remove_tree(&path)?;
        std::fs::create_dir(&path).what(|| format!("create {}", path.display()))?;
        let root = File::open(&path).what(|| format!("open {}", path.display()))?;
        // The root of a container has the mode of its top layer.
        root.set_permissions(std::fs::Permissions::from_mode(0o755))
            .what(|| format!("set the mode of {}", path.display()))?;
        Ok(LayerDir { number, path, root, is_in_index: false })
    }

    /// Adds an image whose layers are installed to the index.
    pub(crate) fn install_image(
        &self,
        config_bytes: &[u8],
        config: &ImageConfig,
        tags: Vec<String>,
        digests: Vec<String>,
        pinned: bool,
    ) -> Result<ImageRecord, Error> {
        let id = self.write_blob(config_bytes)?;
        self.change(|index| {
            let chain_ids = config.chain_ids();
            let mut bytes = config_bytes.len() as u64;
            for chain in &chain_ids {
                bytes += index
                    .layers
                    .get(chain)
                    .ok_or_else(|| Error::Invalid(format!("layer {chain} was removed concurrently")))?
                    .bytes;
            }
            let user = config.user.clone();
            let record = ImageRecord { id, tags, digests, chain_ids, bytes, pinned, user, lost_tag: false };
            index.insert(record.clone());
            Ok(record)
        })
    }
}
