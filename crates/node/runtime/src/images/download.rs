//! Downloads the layers of an image, and unpacks each one while it arrives.
//!
//! Partial downloads are kept, so that the next pull can resume after a failure, unless the disk is full. Of the processes
//! that share a store, one downloads a layer while the others wait. A layer is committed once both its blob and its
//! content have their digests.

#[cfg(test)]
mod tests;

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::background::SlowToDrop;
use super::config::Descriptor;
use super::layers::{Keep, StagedLayer};
use super::peers::TargetImage;
use super::progress::Layers;
use super::registry::{Follower, PartialBlob, Registry};
use super::slots::by_memory;
use super::stack::LayerStack;
use super::unpack::LAYER_BYTES_MAX;
use super::{ImageStore, background};
use isopod_shim::error::{Context, Error};

/// Layers of one image downloaded at once. Each has its own connection, so this hides the latency of small layers.
const PARALLEL_LAYERS: usize = 6;
/// Until its blob is verified, a layer may unpack to this many times the blob's size and [`UNVERIFIED_SLACK_BYTES`], so
/// that a wrong blob cannot fill the disk. Usual layers have three times the size; others wait for their download.
const UNVERIFIED_RATIO_MAX: u64 = 10;
const UNVERIFIED_SLACK_BYTES: u64 = 16 << 20;

/// How long to wait for another process whose download does not grow. Its node may be partitioned or frozen.
const STALL_TIME_MAX: Duration = Duration::from_secs(15);
/// How often to look at another process's download. A blocking wait for its lock could not be cancelled.
const CLAIM_INTERVAL: Duration = Duration::from_millis(50);

/// The file that a layer is downloaded to.
struct Download {
    file: Arc<File>,
    /// Whether it is the store's partial download, which is locked while it is open, or a temporary file.
    is_shared: bool,
}

/// Keeps garbage collection away, and the pull from returning.
type Hold = (Arc<File>, TaskTrackerToken);

/// A layer that waits for its commit. If the pull fails or is dropped, it may have a million files to remove.
type Uncommitted = SlowToDrop<(StagedLayer, Hold)>;

/// An image that is being pulled.
struct Pull<'a> {
    store: &'a ImageStore,
    registry: &'a Registry,
    image: &'a TargetImage<'a>,
    stack: LayerStack,
    /// Blocks garbage collection of unreferenced layers while any is being unpacked.
    busy: &'a Arc<File>,
    downloads: Semaphore,
    /// The store's partial downloads that it has locked, with their chain IDs.
    claimed: Mutex<Vec<(String, Weak<File>)>>,
    /// The work on other threads.
    jobs: TaskTracker,
    progress: Arc<Layers>,
}

impl ImageStore {
    /// Installs the missing layers of an image from its registry. `name` is the image's name in the request.
    pub(super) async fn download_layers(
        &self,
        name: &str,
        registry: &Registry,
        image: &TargetImage<'_>,
        busy: &Arc<File>,
    ) -> Result<(), Error> {
        let sizes: Vec<_> = image.layers.iter().map(|layer| layer.size).collect();
        let pull = Pull {
            store: self,
            registry,
            image,
            stack: LayerStack::new(&image.config.chain_ids()),
            busy,
            downloads: Semaphore::new(by_memory(PARALLEL_LAYERS, 1)),
            claimed: Mutex::default(),
            jobs: TaskTracker::new(),
            progress: self.pulls.begin(name, &sizes),
        };
        let abandon = pull.stack.abandoned.clone().drop_guard();
        let outcome =
            try_join_all(image.layers.iter().enumerate().map(|(i, layer)| pull.layer(i, layer))).await;
        // After a failure, the other layers stop and remove their files.
        drop(abandon);
        pull.jobs.close();
        pull.jobs.wait().await;
        if outcome.as_ref().is_err_and(Error::is_disk_full) {
            // A write that is still under way holds the lock of its file, which `reclaim` would therefore keep.
            for (chain_id, file) in pull.claimed.lock().iter() {
                if let Some(_locked) = file.upgrade() {
                    self.remove_partial(chain_id)?;
                }
            }
        }
        outcome.map(drop)
    }

    /// Waits for another process that downloads the layer. Returns the file to download to, unless the layer is then
    /// installed.
    async fn claim_layer(&self, chain_id: &str) -> Result<Option<Download>, Error> {
        let (mut length, mut since) = (0, Instant::now());
        while !self.has_layer(chain_id)? {
            let what = || format!("lock the download of layer {chain_id}");
            let file = self.partial(chain_id)?;
            let is_locked = match file.try_lock() {
                Ok(()) => true,
                Err(TryLockError::WouldBlock) => false,
                Err(TryLockError::Error(e)) => return Err(e).what(what),
            };
            let found = file.metadata().what(what)?;
            // The previous holder removes the file when it is done.
            if is_locked && found.nlink() > 0 {
                if !self.has_layer(chain_id)? {
                    return Ok(Some(Download { file: file.into(), is_shared: true }));
                }
                self.remove_partial(chain_id)?;
                break;
            }
            if found.len() != length {
                (length, since) = (found.len(), Instant::now());
            } else if since.elapsed() >= STALL_TIME_MAX {
                return Ok(Some(Download { file: self.temporary()?.into(), is_shared: false }));
            }
            tokio::time::sleep(CLAIM_INTERVAL).await;
        }
        Ok(None)
    }
}

impl Pull<'_> {
    async fn layer(&self, i: usize, layer: &Descriptor) -> Result<(), Error> {
        if layer.size > LAYER_BYTES_MAX {
            return Err(Error::TooLarge(format!("a layer has more than {LAYER_BYTES_MAX} bytes")));
        }
        let (chain_id, (_, received)) = (&self.stack.chain_ids[i], &self.progress[i]);
        // Another pull may be fetching the same layer. It waits only for lower layers, so this cannot deadlock.
        let _guard = self.store.layer_locks.lock(chain_id).await;
        self.reuse(i).await?;
        if let Some(download) = self.store.claim_layer(chain_id).await? {
            if download.is_shared {
                self.claimed.lock().push((chain_id.clone(), Arc::downgrade(&download.file)));
            }
            let slot = self.downloads.acquire().await;
            let partial = PartialBlob::open(download.file.clone()).await?.reporting_to(received.clone());
            let follower = partial.follower();
            let fetch = async {
                let _slot = slot;
                self.registry.blob(layer, partial).await
            };
            let stage = async {
                match self.stage(i, follower).await {
                    Err(error) if error.is_disk_full() => Err(error),
                    // The download's own failure would explain more.
                    staged => Ok(staged),
                }
            };
            let ((), staged) = try_join(fetch, stage).await?;
            if staged.is_ok() {
                self.stack.installed(i).await?;
            }
            let chain_id = chain_id.clone();
            self.in_background(std::future::ready(()), move |store| {
                // Otherwise the sync would write the blob too. The file stays, since it is the lock.
                download.file.set_len(0).what(|| format!("discard the download of layer {chain_id}"))?;
                let outcome = staged.and_then(|staged| store.commit(&chain_id, staged.into_inner().0));
                if download.is_shared {
                    store.remove_partial(&chain_id)?;
                }
                outcome
            })
            .await?;
        }
        received.set(layer.size);
        self.stack.installed(i).await?;
        self.stack.set_installed(i + 1);
        Ok(())
    }

    /// Installs a layer without a download if the store has it on top of other layers, as after a change of the base image.
    async fn reuse(&self, i: usize) -> Result<(), Error> {
        let (diff_ids, index) = (&self.image.config.diff_ids, self.store.index()?);
        let lower =
            diff_ids[..i].iter().position(|id| *id == diff_ids[i]).map(|at| &self.stack.chain_ids[at]);
        let has_recipe = |chain_id: &&String| self.store.recipe_path(chain_id).exists();
        let donor = index.chain_ids_of(&diff_ids[i]).find(has_recipe).or(lower).cloned();
        let Some(donor) = donor.filter(|_| !index.layers.contains_key(&self.stack.chain_ids[i])) else {
            return Ok(());
        };
        self.stack.installed(i).await?;
        let slot = self.store.unpack_slots.early_or_after(std::future::ready(())).await;
        let (stack, diff_id) = (self.stack.clone(), diff_ids[i].clone());
        let install = move |store: &ImageStore| {
            let _slot = slot;
            let stage = |tar: &mut (dyn io::Read + Send)| {
                store.stage(Keep::Recipe, &stack, i, &diff_id, tar, &|_| Ok(()))
            };
            store.commit(&stack.chain_ids[i], store.read_rebuilt(&donor, stage)?)
        };
        match self.in_background(std::future::ready(()), install).await {
            Err(error) if !error.is_disk_full() => {
                tracing::info!(%error, "failed to reuse a layer, downloading it")
            }
            installed => installed?,
        }
        Ok(())
    }

    /// Stages a layer, and does so again if its download has started again.
    async fn stage(&self, i: usize, mut blob: Follower) -> Result<Uncommitted, Error> {
        loop {
            let slot = self.store.unpack_slots.early_or_after(self.until_ready(i, &blob)).await;
            blob.rewind();
            let (stack, mut source) = (self.stack.clone(), blob.clone());
            let (diff_id, hold) = (self.image.config.diff_ids[i].clone(), self.hold());
            let unverified_bytes_max =
                self.image.layers[i].size * UNVERIFIED_RATIO_MAX + UNVERIFIED_SLACK_BYTES;
            let staged = self.in_background(self.until_ready(i, &blob), move |store| {
                let (_slot, download) = (slot, source.clone());
                let admit =
                    |bytes| match bytes <= unverified_bytes_max || background::wait(download.verified())? {
                        true => Ok(()),
                        false => Err(io::Error::other("the download has started again")),
                    };
                let staged = store.stage(Keep::Recipe, &stack, i, &diff_id, &mut source, &admit)?;
                Ok(SlowToDrop::new((staged, hold)))
            });
            match staged.await {
                Err(error) if error.is_disk_full() => return Err(error),
                Err(_) if matches!(blob.verified().await, Ok(false)) => {}
                outcome => return outcome,
            }
        }
    }

    /// Waits until staging a layer would wait for nothing, neither its download nor the lower layers.
    async fn until_ready(&self, i: usize, blob: &Follower) {
        let _ = blob.verified().await;
        let _ = self.stack.installed(i).await;
    }

    fn hold(&self) -> Hold {
        (self.busy.clone(), self.jobs.token())
    }

    async fn in_background<T: Send + 'static>(
        &self,
        is_ready: impl Future<Output = ()>,
        work: impl FnOnce(&ImageStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (store, hold) = (self.store.clone(), self.hold());
        let job = move || {
            let _hold = hold;
            work(&store)
        };
        background::offload(is_ready, job).await
    }
}
