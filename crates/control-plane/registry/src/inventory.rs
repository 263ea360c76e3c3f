//! Lists what a registry has, and prunes it. Every function blocks, and may run beside the server's process.
//!
//! The unit is an [`Entry`]: a manifest that has a tag or that no other leads to, with its platforms and signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::Serialize;

use crate::names::{Digest, Repository};
use crate::store::{Record, Registry, lock};
use crate::sweep::{Links, subject_of};

/// The media types of a container image's configuration.
const IMAGE_CONFIGS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

/// What an entry holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A container image.
    Image,
    /// Anything else, such as a Helm chart or a build cache. No workload shows whether it is needed.
    Artifact,
}

/// An image or another artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The repository, without the registry's address.
    pub repository: String,
    /// Its tags.
    pub tags: Vec<String>,
    /// The digest of its manifest or index.
    pub digest: String,
    /// What it holds.
    pub kind: Kind,
    /// With the layers that it shares with others.
    pub bytes: u64,
    /// When it was last pushed, in seconds since 1970.
    pub pushed: i64,
    /// Whether one of the [`Target`]s names it or a part of it.
    pub is_used: bool,
}

/// A repository, and a tag or digest in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The repository, without the registry's address.
    pub repository: String,
    /// A tag, or a digest.
    pub reference: String,
}

/// What a prune keeps, besides the artifacts that have a tag.
#[derive(Debug, Clone, Default)]
pub struct Retention {
    /// What the cluster names.
    pub used: BTreeSet<Target>,
    /// What was pushed less than this many seconds ago.
    pub age_seconds: i64,
    /// This many of each repository's newest images that have a tag.
    pub last: usize,
}

/// The result of a prune.
#[derive(Debug, Default)]
pub struct Pruned {
    /// What is removed.
    pub entries: Vec<Entry>,
    /// The size of the files that nothing else needs.
    pub bytes: u64,
}

impl Registry {
    /// All entries, by repository and newest first.
    ///
    /// # Errors
    /// A repository cannot be read.
    pub fn entries(&self, used: &BTreeSet<Target>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for repository in BTreeSet::from_iter(self.repositories()?) {
            let record = self.record(&repository)?.unwrap_or_default();
            let found = self.entries_of(&repository, &record, &self.links(&record)?, used);
            entries.extend(found.into_iter().map(|(_, entry)| entry));
        }
        Ok(entries)
    }

    /// Removes the entries that `retention` does not keep, and at once the blobs that only they had.
    ///
    /// # Errors
    /// A repository cannot be read, in which case nothing is removed, or a file cannot be changed.
    pub fn prune(&self, retention: &Retention, is_dry_run: bool) -> io::Result<Pruned> {
        let (locked, now) = (lock(&self.root)?, self.now());
        let (mut pruned, mut changed) = (Pruned::default(), Vec::new());
        let (mut freed, mut layers, mut needed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for repository in BTreeSet::from_iter(self.repositories()?) {
            let mut record = self.record(&repository)?.unwrap_or_default();
            let (links, mut tagged) = (self.links(&record)?, 0);
            let entries = self.entries_of(&repository, &record, &links, &retention.used);
            let (kept, gone): (Vec<_>, Vec<_>) = entries.into_iter().partition(|(_, entry)| {
                let has_tag = !entry.tags.is_empty();
                tagged += usize::from(has_tag && entry.kind == Kind::Image);
                entry.is_used
                    || now - entry.pushed < retention.age_seconds
                    || has_tag && (entry.kind == Kind::Artifact || tagged <= retention.last)
            });
            let kept = links.closure(kept.iter().map(|(digest, _)| digest));
            let doomed = &links.closure(gone.iter().map(|(digest, _)| digest)) - &kept;
            layers.extend(doomed.iter().filter(|digest| !record.manifests.contains_key(*digest)).cloned());
            record.manifests.retain(|digest, _| !doomed.contains(digest));
            record.blobs.retain(|digest, _| !doomed.contains(digest));
            record.tags.retain(|_, digest| !doomed.contains(digest));
            needed.extend(record.blobs.keys().chain(record.manifests.keys()).cloned());
            // A kept index keeps its platforms, also those with tags of their own.
            pruned.entries.extend(
                gone.into_iter().filter(|(digest, _)| doomed.contains(digest)).map(|(_, entry)| entry),
            );
            changed.extend((!doomed.is_empty()).then_some((repository, record)));
            freed.extend(doomed);
        }
        pruned.bytes = self.bytes_of(&(&freed - &needed));
        if !is_dry_run {
            // On a full disk, that makes room for the records. What remains is removed below.
            layers.difference(&needed).for_each(|digest| drop(std::fs::remove_file(self.blob_path(digest))));
            changed
                .into_iter()
                .try_for_each(|(name, record)| self.save(&name, record))
                .map_err(io::Error::other)?;
            drop(locked);
            self.remove_unused_blobs().map_err(io::Error::other)?;
            self.expire_uploads()?;
        }
        Ok(pruned)
    }

    fn bytes_of(&self, digests: &BTreeSet<Digest>) -> u64 {
        digests
            .iter()
            .filter_map(|digest| self.blob_path(digest).metadata().ok())
            .map(|file| file.len())
            .sum()
    }

    fn entries_of(
        &self,
        repository: &Repository,
        record: &Record,
        links: &Links,
        used: &BTreeSet<Target>,
    ) -> Vec<(Digest, Entry)> {
        let name = repository.to_string();
        let references =
            used.iter().filter(|target| target.repository == name).map(|target| &target.reference);
        let named: BTreeSet<Digest> = references
            .filter_map(|text| record.tags.get(text).cloned().or_else(|| text.clone().try_into().ok()))
            .collect();
        let mut tags: BTreeMap<&Digest, Vec<String>> = BTreeMap::new();
        record.tags.iter().for_each(|(tag, digest)| tags.entry(digest).or_default().push(tag.clone()));
        let [parts, attached] =
            [&links.parts, &links.attached].map(|all| BTreeSet::from_iter(all.values().flatten()));
        let is_image = |digest: &Digest| {
            let kind = record
                .manifests
                .get(digest)
                .and_then(|manifest| manifest.descriptor.artifact_type.as_deref());
            kind.is_some_and(|kind| IMAGE_CONFIGS.contains(&kind))
        };
        let mut entries = Vec::new();
        for digest in record.manifests.keys() {
            let tags = tags.remove(digest).unwrap_or_default();
            if attached.contains(digest) || tags.is_empty() && parts.contains(digest) {
                continue;
            }
            let all = links.closure([digest]);
            let has_image = is_image(digest) || links.parts.get(digest).into_iter().flatten().any(is_image);
            // A signature looks like an image, and its subject may be in another repository or registry.
            let is_signature = tags.iter().any(|tag| subject_of(tag).is_some());
            let entry = Entry {
                repository: name.clone(),
                tags,
                digest: digest.to_string(),
                kind: if has_image && !is_signature { Kind::Image } else { Kind::Artifact },
                bytes: self.bytes_of(&all),
                pushed: self.pushed_micros(record, digest) / 1_000_000,
                is_used: !all.is_disjoint(&named),
            };
            entries.push((digest.clone(), entry));
        }
        entries.sort_by_cached_key(|(digest, _)| std::cmp::Reverse(self.pushed_micros(record, digest)));
        entries
    }
}
