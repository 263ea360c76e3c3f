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

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use isopod_atomic_file::Options;
use isopod_client::Clock;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::manifest::Manifest;
use crate::names::{Digest, Reference, Repository};

pub(crate) const BLOBS: &str = "blobs";
pub(crate) const REPOSITORIES: &str = "repositories";
pub(crate) const UPLOADS: &str = "uploads";
/// The format of a [`Record`]. A later one is refused.
const FORMAT: u32 = 1;
/// How long a blob may wait for its manifest, and an upload for its next part.
pub(crate) const GRACE_SECONDS: i64 = 3600;

/// What a repository has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// When each was pushed, in seconds since 1970.
    blobs: BTreeMap<Digest, i64>,
    pub(crate) manifests: BTreeMap<Digest, Manifest>,
    pub(crate) tags: BTreeMap<String, Digest>,
}

/// The content of a registry.
pub struct Registry {
    pub(crate) root: PathBuf,
    pub(crate) clock: Arc<dyn Clock>,
    /// When the last sweep began, in seconds since 1970.
    swept: AtomicI64,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").field("root", &self.root).finish_non_exhaustive()
    }
}

/// Locks the registry in `root` until the file is closed.
pub(crate) fn lock(root: &Path) -> io::Result<File> {
    let file = File::create(root.join("lock"))?;
    file.lock().map(|()| file)
}

impl Registry {
    /// Opens or creates the registry in the directory `root`.
    ///
    /// # Errors
    /// Its directories cannot be created.
    pub fn open(root: &Path, clock: Arc<dyn Clock>) -> io::Result<Arc<Self>> {
        for directory in [BLOBS, REPOSITORIES, UPLOADS] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(root.join(directory))?;
        }
        Ok(Arc::new(Self { root: root.to_owned(), clock, swept: AtomicI64::new(0) }))
    }

    pub(crate) fn now(&self) -> i64 {
        self.clock.now().as_second()
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join(BLOBS).join(digest.file_name())
    }

    fn record_path(&self, repository: &Repository) -> PathBuf {
        self.root.join(REPOSITORIES).join(repository.file_name())
    }

    /// `None` if the repository does not exist.
    pub(crate) fn record(&self, repository: &Repository) -> io::Result<Option<Record>> {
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

    fn save(&self, repository: &Repository, mut record: Record) -> io::Result<()> {
        record.format = FORMAT;
        isopod_atomic_file::write(
            &self.record_path(repository),
            serde_json::to_vec(&record)?,
            Options::PRIVATE,
        )
    }

    fn change(
        &self,
        repository: &Repository,
        change: impl FnOnce(&mut Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _lock = lock(&self.root)?;
        let mut record = self.record(repository)?.unwrap_or_default();
        change(&mut record)?;
        Ok(self.save(repository, record)?)
    }

    pub(crate) fn repositories(&self) -> io::Result<Vec<Repository>> {
        let names = fs::read_dir(self.root.join(REPOSITORIES))?.map(|entry| Ok(entry?.file_name()));
        let names: Vec<_> = names.collect::<io::Result<_>>()?;
        Ok(names.iter().filter_map(|name| Repository::of_file(name.to_str()?)).collect())
    }

    pub(crate) fn blob(&self, repository: &Repository, digest: &Digest) -> Result<File, Error> {
        let record = self.record(repository)?.filter(|record| record.blobs.contains_key(digest));
        match record.map(|_| File::open(self.blob_path(digest))).ok_or(Error::BlobUnknown)? {
            // The client pushes it again.
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::BlobUnknown),
            opened => Ok(opened?),
        }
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
        self.change(repository, |record| {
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
        let Record { mut manifests, tags, .. } = self.record(repository)?.unwrap_or_default();
        let digest = match reference {
            Reference::Tag(tag) => tags.get(tag).ok_or(Error::ManifestUnknown)?,
            Reference::Digest(digest) => digest,
        };
        let manifest = manifests.remove(digest).ok_or(Error::ManifestUnknown)?;
        Ok((digest.clone(), manifest.descriptor.media_type, fs::read(self.blob_path(digest))?))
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
            isopod_atomic_file::write(&self.blob_path(&digest), bytes, Options::PRIVATE)?;
            record.manifests.insert(digest.clone(), manifest);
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

    /// Removes a tag, or a manifest with its tags.
    pub(crate) fn remove_manifest(
        &self,
        repository: &Repository,
        reference: &Reference,
    ) -> Result<(), Error> {
        self.change(repository, |record| {
            let removed = match reference {
                Reference::Tag(tag) => record.tags.remove(tag).map(drop),
                Reference::Digest(digest) => {
                    record.tags.retain(|_, tagged| tagged != digest);
                    record.manifests.remove(digest).map(drop)
                }
            };
            removed.ok_or(Error::ManifestUnknown)
        })?;
        self.sweep();
        Ok(())
    }

    /// Removes the blobs that no manifest needs, unless they are new, and abandoned uploads.
    fn sweep(&self) {
        self.swept.store(self.now(), Ordering::Relaxed);
        if let Err(error) = self.remove_unused_blobs().and_then(|()| self.expire_uploads().map(drop)) {
            tracing::warn!(%error, "failed to remove the registry's unused blobs");
        }
    }

    /// A record that cannot be read ends this before any blob is removed.
    fn remove_unused_blobs(&self) -> io::Result<()> {
        let (_lock, now, mut kept) = (lock(&self.root)?, self.now(), BTreeSet::new());
        for repository in self.repositories()? {
            let mut record = self.record(&repository)?.unwrap_or_default();
            let used: BTreeSet<&Digest> =
                record.manifests.values().flat_map(|manifest| &manifest.blobs).collect();
            let before = record.blobs.len();
            record.blobs.retain(|digest, pushed| used.contains(digest) || now - *pushed < GRACE_SECONDS);
            kept.extend(
                record.blobs.keys().chain(record.manifests.keys()).map(|digest| self.blob_path(digest)),
            );
            if record.blobs.is_empty() && record.manifests.is_empty() {
                fs::remove_file(self.record_path(&repository))?;
            } else if record.blobs.len() < before {
                self.save(&repository, record)?;
            }
        }
        for entry in fs::read_dir(self.root.join(BLOBS))? {
            let path = entry?.path();
            if !kept.contains(&path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}
