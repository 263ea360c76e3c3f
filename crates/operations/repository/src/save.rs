//! Saves the trees of a stream.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_tree_copy::{Kind, invalid};
use isopod_tree_transfer::{Item, KnownFiles, Listing};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, ErrorKind, ReadSource, ReadSourceEntry, RusticError, RusticResult};

use crate::backend::Backend;
use crate::catalog::{BACKUP_TAG, CLUSTER_TAG, NAMESPACE_TAG, OWN_TAG, Scope, TreePath, VOLUMES_TAG};
use crate::error::Error;
use crate::node;
use crate::repository::Repository;
use crate::turns::{FileReader, Stream};

/// What the repository has of a tree.
pub struct Baseline {
    /// The files that need not be sent.
    pub known: KnownFiles,
    place: TreePath,
    node: String,
    parents: Vec<SnapshotId>,
}

/// A tree that is saved, but not part of a backup yet.
pub struct Draft {
    /// It has all files, as they were at one moment.
    pub is_consistent: bool,
    place: TreePath,
    snapshot: SnapshotFile,
}

impl Draft {
    /// The length of its files.
    pub fn bytes(&self) -> u64 {
        self.snapshot.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed)
    }

    /// How much the repository has grown by it.
    pub fn added_bytes(&self) -> u64 {
        self.snapshot.summary.as_ref().map_or(0, |summary| summary.data_added_packed)
    }
}

impl Repository {
    /// What the newest snapshot and the newest draft of a node's tree have.
    ///
    /// # Errors
    /// The store fails.
    pub fn baseline(&self, place: &TreePath, node: &str) -> Result<Baseline, Error> {
        let indexed = self.indexed()?;
        let mut baseline = Baseline {
            known: KnownFiles::default(),
            place: place.clone(),
            node: node.to_owned(),
            parents: Vec::new(),
        };
        for path in [place.draft_path(), place.path()] {
            let Some(parent) = self.own_snapshots(&path, node).next_back() else { continue };
            let mut known = baseline.known.clone();
            let read = self.walk(parent, place, &mut |item, content| {
                if content.iter().all(|id| indexed.get_index_entry(id).is_ok()) {
                    known.add(&item);
                }
                Ok(())
            });
            match read {
                // The new backup does without it.
                Err(Error::Damaged(_)) => continue,
                read => read?,
            }
            baseline.known = known;
            baseline.parents.push(parent.id);
        }
        Ok(baseline)
    }

    fn own_snapshots<'a>(
        &'a self,
        path: &Path,
        node: &'a str,
    ) -> impl DoubleEndedIterator<Item = &'a SnapshotFile> + use<'a> {
        let path = path.display().to_string();
        let own = self.snapshots.iter().filter(|snapshot| snapshot.tags.contains(OWN_TAG));
        own.filter(move |snapshot| snapshot.hostname == node && snapshot.paths.contains(&path))
    }

    /// Saves the tree whose `listing` was just read from the stream. If the stream fails, what has arrived is kept for
    /// the next attempt.
    ///
    /// # Errors
    /// The stream or the store fails.
    pub fn save(&self, baseline: &Baseline, listing: Listing, stream: &Stream) -> Result<Draft, Error> {
        let Baseline { place, node, parents, .. } = baseline;
        let others = validate(&listing, &baseline.known)
            .inspect_err(|error| stream.fail(invalid(error.to_string())))?;
        let mut snapshot = SnapshotFile {
            time: (self.locks.holder.now)().to_zoned(TimeZone::UTC),
            program_version: concat!("isopod ", env!("CARGO_PKG_VERSION")).to_owned(),
            hostname: node.clone(),
            ..SnapshotFile::default()
        };
        snapshot.tags.add(OWN_TAG.to_owned());
        let mut options = BackupOptions::default().no_scan(true);
        // In rustic_core 0.13 this has the opposite meaning: it compares the inodes. A test notices if that changes.
        options.parent_opts.ignore_inode = true;
        options.parent_opts.force = parents.is_empty();
        options.parent_opts.parents = parents.iter().map(|id| id.to_hex().to_string()).collect();
        let source =
            Source { listing, root: place.path(), stream: stream.clone(), backend: self.backend.clone() };
        let saved = self.indexed()?.archive(&options, &source, snapshot, &[place.draft_path()]);
        let snapshot = self
            .backend
            .outcome(saved)
            .inspect_err(|_| stream.fail(io::Error::other("the repository failed")))?;
        let is_consistent = stream.end_tree()?;
        // The library skips a file that it fails to save.
        let has_all =
            snapshot.summary.as_ref().is_some_and(|summary| summary.total_files_processed == others);
        if is_consistent && !has_all {
            return Err(Error::Damaged(format!("not all files of {} were saved", place.path().display())));
        }
        Ok(Draft { is_consistent, place: place.clone(), snapshot })
    }

    /// Makes a backup of consistent drafts. One is that of [`TreePath::Cluster`], and `missing` volumes have none.
    ///
    /// # Errors
    /// The store fails, or the lock was lost.
    pub fn publish(
        &mut self,
        name: &str,
        time: Timestamp,
        scope: &Scope,
        drafts: Vec<Draft>,
        missing: usize,
    ) -> Result<(), Error> {
        assert!(drafts.iter().all(|draft| draft.is_consistent), "a backup has only consistent trees");
        let expected = drafts.len().saturating_sub(1) + missing;
        let (mut cluster, mut volumes, mut obsolete) = (Vec::new(), Vec::new(), Vec::new());
        for Draft { place, mut snapshot, .. } in drafts {
            obsolete.push(snapshot.id);
            obsolete
                .extend(self.own_snapshots(&place.draft_path(), &snapshot.hostname).map(|draft| draft.id));
            snapshot.paths = Default::default();
            snapshot.paths.add(place.path().display().to_string());
            (snapshot.time, snapshot.parent, snapshot.parents) =
                (time.to_zoned(TimeZone::UTC), None, Vec::new());
            snapshot.tags.add(format!("{BACKUP_TAG}{name}"));
            if place == TreePath::Cluster {
                snapshot.tags.add(format!("{VOLUMES_TAG}{expected}"));
                snapshot.tags.add(format!("{CLUSTER_TAG}{}", scope.cluster));
                scope
                    .namespace
                    .iter()
                    .for_each(|namespace| snapshot.tags.add(format!("{NAMESPACE_TAG}{namespace}")));
                cluster.push(snapshot);
            } else {
                volumes.push(snapshot);
            }
        }
        self.confirm_lock()?;
        self.backend.outcome(self.open.save_snapshots(volumes))?;
        self.backend.outcome(self.open.save_snapshots(cluster))?;
        // Credentials may lack the right to delete. Pruning removes drafts too.
        let _ = self.backend.outcome(self.open.delete_snapshots(&obsolete));
        self.load()
    }
}

/// Checks what restic's trees need: order, parents, and a content for each file. Returns the number of items that are not
/// directories.
fn validate(listing: &Listing, known: &KnownFiles) -> io::Result<u64> {
    let (mut last, mut is_directory, mut others) = (PathBuf::new(), true, 0);
    for item in listing.items().skip(1) {
        let (path, kind) = (&item.entry.path, &item.entry.kind);
        let parent = path.parent().unwrap_or(path);
        let has_parent = last.starts_with(parent) && (is_directory || last != parent);
        let has_content = match kind {
            Kind::File { .. } => item.is_sent || known.has(&item),
            other => !matches!(other, Kind::HardLink { .. }),
        };
        if *path <= last || !has_parent || !has_content {
            return Err(invalid(format!("the listing is invalid at {path:?}")));
        }
        is_directory = *kind == Kind::Directory;
        others += u64::from(!is_directory);
        last = item.entry.path;
    }
    Ok(others)
}

struct Source {
    listing: Listing,
    root: PathBuf,
    stream: Stream,
    backend: Arc<Backend>,
}

impl ReadSource for Source {
    type Open = FileReader;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<FileReader>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(Some(self.listing.bytes()))
    }

    fn entries(&self) -> Self::Iter {
        let (root, stream, backend, mut sent) =
            (self.root.clone(), self.stream.clone(), self.backend.clone(), 0);
        Box::new(self.listing.items().map(move |item: Item| {
            let open = item.is_sent.then(|| stream.file(sent, item.size(), backend.clone()));
            sent += u64::from(item.is_sent);
            let path: PathBuf = root.iter().chain(&item.entry.path).collect();
            let node = node::from_item(&item, path.file_name().unwrap_or_default());
            let node = node.map_err(|error| RusticError::from(ErrorKind::InvalidInput, error))?;
            Ok(ReadSourceEntry { path, node, open })
        }))
    }
}
