//! Finds what manifests lead to, and removes the blobs that none needs. Every function blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use crate::error::Error;
use crate::manifest;
use crate::names::Digest;
use crate::store::{BLOBS, GRACE_SECONDS, Record, Registry, lock};

/// What each manifest of a repository needs or is described by.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// Its blobs, or the entries of an index.
    pub(crate) parts: BTreeMap<Digest, Vec<Digest>>,
    /// Its signatures and other referrers.
    pub(crate) attached: BTreeMap<Digest, Vec<Digest>>,
}

impl Links {
    /// These manifests, and every manifest and blob that belongs to one of them.
    pub(crate) fn closure<'a>(&'a self, roots: impl IntoIterator<Item = &'a Digest>) -> BTreeSet<Digest> {
        let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(roots));
        while let Some(digest) = next.pop() {
            if found.insert(digest.clone()) {
                next.extend(
                    [&self.parts, &self.attached].into_iter().filter_map(|all| all.get(digest)).flatten(),
                );
            }
        }
        found
    }
}

/// The manifest that a tag such as `sha256-HEX.sig` describes. cosign and clients without the referrers API push these.
pub(crate) fn subject_of(tag: &str) -> Option<Digest> {
    tag.split('.').next()?.replacen('-', ":", 1).try_into().ok()
}

impl Registry {
    pub(crate) fn links(&self, record: &Record) -> io::Result<Links> {
        let mut links = Links::default();
        for (digest, manifest) in &record.manifests {
            let mut parts = manifest.blobs.clone();
            if manifest.descriptor.is_index() {
                match fs::read(self.blob_path(digest)) {
                    // It can still be deleted, or pushed again.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    read => parts = manifest::entries(&read?)?,
                }
            }
            links.parts.insert(digest.clone(), parts);
        }
        let referrers =
            record.manifests.iter().filter_map(|(digest, one)| Some((one.subject.clone()?, digest)));
        let tagged = record.tags.iter().filter_map(|(tag, digest)| Some((subject_of(tag)?, digest)));
        for (subject, digest) in
            referrers.chain(tagged).filter(|(subject, _)| record.manifests.contains_key(subject))
        {
            links.attached.entry(subject).or_default().push(digest.clone());
        }
        Ok(links)
    }

    /// Removes the blobs that no manifest needs, unless they are new, and abandoned uploads.
    pub(crate) fn sweep(&self) {
        self.swept.store(self.now(), Ordering::Relaxed);
        if let Err(error) = self.remove_unused_blobs().and_then(|()| Ok(self.expire_uploads().map(drop)?)) {
            tracing::warn!(%error, "failed to remove the registry's unused blobs");
        }
    }

    /// A record that cannot be read ends this before any blob is removed.
    pub(crate) fn remove_unused_blobs(&self) -> Result<(), Error> {
        let (_lock, now, mut kept) = (lock(&self.root)?, self.now(), BTreeSet::new());
        for repository in self.repositories()? {
            let mut record = self.record(&repository)?.unwrap_or_default();
            let used: BTreeSet<Digest> = self.links(&record)?.parts.into_values().flatten().collect();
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
