//! The registry's files. Every function blocks.
//!
//! | path | content |
//! |---|---|
//! | `blobs/ALGORITHM-HEX` | a blob or a manifest; it never changes |
//! | `repositories/NAME.json` | the [`Record`] of a repository, with `+` for `/`; it is replaced atomically |
//! | `uploads/` | [uploads](crate::uploads) in progress |
//! | `lock` | held by whoever changes a record or removes a blob, and by a backup |
//!
//! A blob is on disk before a record names it, so a crash leaves at most a blob that the next sweep removes.
//! A damaged blob or manifest is reported as unknown to a client that is about to push it, and the push replaces it.
//! While the registry's own disk is not mounted, every request fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use isopod_client::Clock;
use isopod_connections::limits::Shares;
use isopod_files::atomic::Options;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::current_tags::CurrentTags;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::names::{Digest, Reference, Repository};
use crate::space::{Disk, Measure};

pub(crate) const BLOBS: &str = "blobs";
pub(crate) const REPOSITORIES: &str = "repositories";
pub(crate) const UPLOADS: &str = "uploads";
/// The format of a [`Record`]. A later one is refused.
const FORMAT: u32 = 1;
/// How long a blob may wait for its manifest, and an upload for its next part.
pub(crate) const GRACE_SECONDS: i64 = 3600;

/// A record is read whole for each request. This is enough for about 10,000 images.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// Manifests that are being received, each of which is in memory.
const MANIFESTS_MAX: usize = 64;

/// What a repository has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// When each was pushed, in seconds since 1970.
    pub(crate) blobs: BTreeMap<Digest, i64>,
    pub(crate) manifests: BTreeMap<Digest, Manifest>,
    pub(crate) tags: BTreeMap<String, Digest>,
    /// When each manifest was last pushed, in microseconds since 1970. The first release neither writes nor keeps it.
    #[serde(default)]
    pushed_micros: BTreeMap<Digest, i64>,
}

/// The content of a registry.
pub struct Registry {
    pub(crate) root: PathBuf,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) measure: Measure,
    /// When the last sweep began, in seconds since 1970.
    pub(crate) swept: AtomicI64,
    /// Held while a request has a record in memory.
    reading: Mutex<()>,
    pub(crate) manifests: Shares,
    pub(crate) tags: CurrentTags,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").field("root", &self.root).finish_non_exhaustive()
    }
}

/// Locks the registry in `root` until the file is closed.
pub(crate) fn lock(root: &Path) -> io::Result<File> {
    require_disk(root)?;
    let file = File::create(root.join("lock"))?;
    file.lock().map(|()| file)
}

/// Checks that `root` is not the directory below an unused mount point.
///
/// # Errors
/// The registry has been on a disk of its own, which is not mounted.
pub fn require_disk(root: &Path) -> io::Result<()> {
    Ok(isopod_host::disk::Disk::of(root).require()?)
}

/// Creates what a registry needs, since its disk may have been mounted or replaced after the start.
pub(crate) fn prepare(root: &Path) -> io::Result<()> {
    require_disk(root)?;
    for directory in [BLOBS, REPOSITORIES, UPLOADS] {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(root.join(directory))?;
    }
    if let Err(error) = isopod_host::disk::Disk::of(root).remember() {
        tracing::warn!(%error, "failed to record the registry's disk");
    }
    Ok(())
}

impl Registry {
    /// Opens or creates the registry in the directory `root`.
    ///
    /// # Errors
    /// Its directories cannot be created.
    pub fn open(root: &Path, clock: Arc<dyn Clock>) -> io::Result<Arc<Self>> {
        Self::open_with(root, clock, Disk::of)
    }

    pub(crate) fn open_with(root: &Path, clock: Arc<dyn Clock>, measure: Measure) -> io::Result<Arc<Self>> {
        match require_disk(root) {
            Ok(()) => prepare(root)?,
            Err(error) => tracing::error!(%error, "the registry refuses requests"),
        }
        let (swept, manifests) = (AtomicI64::new(0), Shares::new(MANIFESTS_MAX));
        Ok(Arc::new(Self {
            root: root.to_owned(),
            clock,
            measure,
            swept,
            reading: Mutex::default(),
            manifests,
            tags: CurrentTags::default(),
        }))
    }

    /// When a manifest was last pushed to the repository. Without a time in the record, it is that of the manifest's file.
    pub(crate) fn pushed_micros(&self, record: &Record, digest: &Digest) -> i64 {
        let modified = || {
            self.blob_path(digest)
                .metadata()
                .ok()
                .map(|file| file.mtime() * 1_000_000 + file.mtime_nsec() / 1000)
        };
        record.pushed_micros.get(digest).copied().or_else(modified).unwrap_or_default()
    }

    pub(crate) fn now(&self) -> i64 {
        self.clock.now().as_second()
    }

    pub(crate) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join(BLOBS).join(digest.file_name())
    }

    pub(crate) fn record_path(&self, repository: &Repository) -> PathBuf {
        self.root.join(REPOSITORIES).join(repository.file_name())
    }

    /// `None` if the repository does not exist.
    pub(crate) fn record(&self, repository: &Repository) -> io::Result<Option<Record>> {
        require_disk(&self.root)?;
        let record: Record = match fs::read(self.record_path(repository)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => serde_json::from_slice(&read?).map_err(|error| {
                let (file, remedy) =
                    (repository.file_name(), "remove it and push the images again, or restore a backup");
                io::Error::other(format!(
                    "the record of {repository} is invalid ({REPOSITORIES}/{file}: {error}): {remedy}"
                ))
            })?,
        };
        match record.format {
            FORMAT => Ok(Some(record)),
            _ => Err(io::Error::other(format!("{repository} was written by a later release of isopod"))),
        }
    }

    /// Takes what a request needs from a record, so that concurrent requests do not each hold one.
    pub(crate) fn read<T>(
        &self,
        repository: &Repository,
        take: impl FnOnce(Record) -> T,
    ) -> io::Result<Option<T>> {
        let _reading = self.reading.lock();
        Ok(self.record(repository)?.map(take))
    }

    pub(crate) fn save(&self, repository: &Repository, record: Record) -> Result<(), Error> {
        let times =
            record.manifests.keys().map(|digest| (digest.clone(), self.pushed_micros(&record, digest)));
        let (path, pushed_micros) = (self.record_path(repository), times.collect());
        let json = Record { format: FORMAT, pushed_micros, ..record };
        let json = serde_json::to_vec(&json).map_err(io::Error::from)?;
        // One that an earlier release let grow can still shrink.
        if json.len() > RECORD_BYTES_MAX && path.metadata().map_or(true, |old| old.len() < json.len() as u64)
        {
            return Err(Error::NoRoom("the repository has too many manifests"));
        }
        Ok(isopod_files::atomic::write(&path, json, Options::PRIVATE)?)
    }

    fn change(
        &self,
        repository: &Repository,
        change: impl FnOnce(&mut Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _lock = lock(&self.root)?;
        let mut record = self.record(repository)?.unwrap_or_default();
        change(&mut record)?;
        self.save(repository, record)
    }

    pub(crate) fn repositories(&self) -> io::Result<Vec<Repository>> {
        require_disk(&self.root)?;
        let names = fs::read_dir(self.root.join(REPOSITORIES))?.map(|entry| Ok(entry?.file_name()));
        let names: Vec<_> = names.collect::<io::Result<_>>()?;
        Ok(names.iter().filter_map(|name| Repository::of_file(name.to_str()?)).collect())
    }

    pub(crate) fn blob(&self, repository: &Repository, digest: &Digest) -> Result<File, Error> {
        if self.read(repository, |record| record.blobs.contains_key(digest))? != Some(true) {
            return Err(Error::BlobUnknown);
        }
        match File::open(self.blob_path(digest)) {
            // The client pushes it again.
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::BlobUnknown),
            opened => Ok(opened?),
        }
    }

    /// As [`Self::blob`], for a client that skips the upload of a blob that is there.
    pub(crate) fn intact_blob(&self, repository: &Repository, digest: &Digest) -> Result<File, Error> {
        let file = self.blob(repository, digest)?;
        if Digest::of(BufReader::with_capacity(1 << 17, &file), Some(digest))
            .is_ok_and(|found| found == *digest)
        {
            return Ok(file);
        }
        tracing::warn!(%repository, %digest, "a blob of the registry is damaged, and the next push replaces it");
        Err(Error::BlobUnknown)
    }

    /// Moves a verified file, which is on disk, into a repository.
    pub(crate) fn add_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        file: &Path,
    ) -> Result<(), Error> {
        self.change(repository, |record| {
            fs::rename(file, self.blob_path(digest))?;
            File::open(self.root.join(BLOBS))?.sync_all()?;
            record.blobs.insert(digest.clone(), self.now());
            Ok(())
        })
    }

    /// Gives a repository the blob of another.
    pub(crate) fn mount(
        &self,
        repository: &Repository,
        digest: &Digest,
        from: &Repository,
    ) -> Result<(), Error> {
        self.intact_blob(from, digest)?;
        self.change(repository, |record| {
            // A sweep may have removed it meanwhile.
            self.blob(from, digest)?;
            record.blobs.insert(digest.clone(), self.now());
            Ok(())
        })
    }

    pub(crate) fn remove_blob(&self, repository: &Repository, digest: &Digest) -> Result<(), Error> {
        self.change(repository, |record| record.blobs.remove(digest).map(drop).ok_or(Error::BlobUnknown))?;
        self.sweep();
        Ok(())
    }

    /// A manifest's digest, media type and bytes.
    pub(crate) fn manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
    ) -> Result<(Digest, String, Vec<u8>), Error> {
        let find = |Record { mut manifests, mut tags, .. }| {
            manifests.remove_entry(&match reference {
                Reference::Tag(tag) => tags.remove(tag)?,
                Reference::Digest(digest) => digest.clone(),
            })
        };
        let (digest, manifest) = self.read(repository, find)?.flatten().ok_or(Error::ManifestUnknown)?;
        match fs::read(self.blob_path(&digest)) {
            Ok(bytes) if Digest::of(&bytes[..], Some(&digest))? == digest => {
                Ok((digest, manifest.descriptor.media_type, bytes))
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Err(Error::ManifestDamaged),
        }
    }

    /// Returns the manifest's digest, and that of its subject.
    pub(crate) fn add_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
        content_type: Option<&str>,
        bytes: &[u8],
    ) -> Result<(Digest, Option<Digest>), Error> {
        let named = if let Reference::Digest(digest) = reference { Some(digest) } else { None };
        let digest = Digest::of(bytes, named)?;
        if named.is_some_and(|named| *named != digest) {
            return Err(Error::DigestInvalid("the manifest has another digest"));
        }
        let (manifest, needed) = Manifest::parse(bytes, content_type)?;
        let subject = manifest.subject.clone();
        self.change(repository, |record| {
            let is_present =
                |digest: &&Digest| record.blobs.contains_key(digest) || record.manifests.contains_key(digest);
            if let Some(missing) = needed.iter().find(|digest| !is_present(digest)) {
                return Err(Error::ManifestBlobUnknown(missing.to_string()));
            }
            isopod_files::atomic::write(&self.blob_path(&digest), bytes, Options::PRIVATE)?;
            record.manifests.insert(digest.clone(), manifest);
            // The order of pushes holds when the clock is set back.
            let next = record.pushed_micros.values().max().map_or(0, |last| last.saturating_add(1));
            record.pushed_micros.insert(digest.clone(), next.max(self.clock.now().as_microsecond()));
            if let Reference::Tag(tag) = reference {
                record.tags.insert(tag.clone(), digest.clone());
            }
            Ok(())
        })?;
        if self.now() - self.swept.load(Ordering::Relaxed) >= GRACE_SECONDS {
            self.sweep();
        }
        Ok((digest, subject))
    }

    /// Removes a tag, or a manifest with its tags and with the manifests that nothing else leads to.
    pub(crate) fn remove_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
    ) -> Result<(), Error> {
        self.change(repository, |record| {
            let digest = match reference {
                Reference::Tag(tag) => {
                    return record.tags.remove(tag).map(drop).ok_or(Error::ManifestUnknown);
                }
                Reference::Digest(digest) if record.manifests.contains_key(digest) => digest,
                Reference::Digest(_) => return Err(Error::ManifestUnknown),
            };
            record.tags.retain(|_, tagged| tagged != digest);
            let links = self.links(record)?;
            let doomed = links.closure([digest]);
            let others = record.manifests.keys().filter(|other| !doomed.contains(*other));
            let mut kept: BTreeSet<Digest> = links.closure(others.chain(record.tags.values()));
            kept.remove(digest);
            record.manifests.retain(|digest, _| kept.contains(digest));
            Ok(())
        })?;
        self.sweep();
        Ok(())
    }
}
