//! Saves the trees of a stream.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use isopod_dir_tree::copy::{Kind, invalid};
use isopod_dir_tree::transfer::{Fingerprint, Item, KnownFiles, Listing};
use jiff::tz::TimeZone;
use rustic_core::repofile::{BlobType, SnapshotFile, SnapshotSummary};
use rustic_core::{DataId, FileType};

use crate::archive::{Archived, Archiver, NewBlobs, Step};
use crate::catalog::{self, BACKUP_TAG, Description, OWN_TAG, PART_OF_TAG, TreePath};
use crate::chunks::{Boundaries, FileChunks, Stream};
use crate::damage::Share;
use crate::error::Error;
use crate::keys::hash;
use crate::repository::Repository;

/// What the repository has of a tree.
pub struct Baseline {
    /// The files that need not be sent.
    pub known: KnownFiles,
    place: TreePath,
    node: String,
    /// The part of `blobs` that each of those files has.
    contents: HashMap<Fingerprint, Range<u32>>,
    blobs: Vec<DataId>,
}

impl Baseline {
    fn content(&self, item: &Item) -> Option<Vec<DataId>> {
        let range = self.contents.get(&item.fingerprint()?)?;
        Some(self.blobs[range.start as usize..range.end as usize].to_vec())
    }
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
    pub fn baseline(&mut self, place: &TreePath, node: &str) -> Result<Baseline, Error> {
        let (baseline, is_damaged) = self.read_baseline(place, node)?;
        // The new backup would otherwise rely on the same unreadable directories.
        if !is_damaged {
            return Ok(baseline);
        }
        match self.verify(&Share::Trees) {
            Ok(_) | Err(Error::Unavailable(_)) => Ok(self.read_baseline(place, node)?.0),
            Err(error) => Err(error),
        }
    }

    /// Also returns whether a directory could not be read. The baseline then lacks the files from there on.
    fn read_baseline(&self, place: &TreePath, node: &str) -> Result<(Baseline, bool), Error> {
        let (mut known, mut contents, mut blobs, mut is_damaged) =
            (KnownFiles::default(), HashMap::new(), Vec::new(), false);
        for path in [place.draft_path(), place.path()] {
            let Some(parent) = self.own_snapshots(&path, node).next_back() else { continue };
            let read = self.walk(parent, place, &mut |item, content| {
                let is_stored = content.iter().all(|id| self.index.find(BlobType::Data, id).is_some());
                if let Some(fingerprint) = item.fingerprint().filter(|_| is_stored) {
                    known.add(&item);
                    contents.entry(fingerprint).or_insert_with(|| {
                        let start = blobs.len() as u32;
                        blobs.extend_from_slice(content);
                        start..blobs.len() as u32
                    });
                }
                Ok(())
            });
            match read {
                Err(Error::Damaged(_) | Error::Unavailable(_)) => is_damaged = true,
                read => read?,
            }
        }
        Ok((Baseline { known, place: place.clone(), node: node.to_owned(), contents, blobs }, is_damaged))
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
    pub fn save(
        &mut self,
        baseline: Baseline,
        listing: &Listing,
        stream: &mut Stream,
    ) -> Result<Draft, Error> {
        let others = validate(listing, &baseline.known)?;
        let mut summary = SnapshotSummary::default();
        let (archived, verdict) = self.archive(&baseline, listing, stream)?;
        for (file, packs) in &archived.indexes {
            summary.data_added_packed += packs.iter().map(|pack| u64::from(pack.bytes())).sum::<u64>();
            self.index.add(*file, packs);
        }
        (summary.total_files_processed, summary.total_bytes_processed) = (archived.files, archived.bytes);
        let mut snapshot = SnapshotFile {
            time: (self.locks.holder.now)().to_zoned(TimeZone::UTC),
            program_version: concat!("isopod ", env!("CARGO_PKG_VERSION")).to_owned(),
            hostname: baseline.node,
            tree: archived.root.into(),
            summary: Some(summary),
            ..SnapshotFile::default()
        };
        snapshot.tags.add(OWN_TAG.to_owned());
        snapshot.paths.add(baseline.place.draft_path().display().to_string());
        let sealed = self.locks.cipher.seal_file(&snapshot, self.compression());
        snapshot.id = self.files.store(FileType::Snapshot, sealed)?.into();
        self.snapshots.push(snapshot.clone());
        Ok(Draft { is_consistent: verdict? && archived.files == others, place: baseline.place, snapshot })
    }

    /// Also returns the stream's verdict. After its failure, the tree has what was sent until then and what was known.
    fn archive(
        &self,
        baseline: &Baseline,
        listing: &Listing,
        stream: &mut Stream,
    ) -> Result<(Archived, io::Result<bool>), Error> {
        let (mut boundaries, new_blobs) = (Boundaries::of(self.open.config())?, NewBlobs::default());
        std::thread::scope(|scope| {
            let (mut archiver, mut failure) =
                (Archiver::new(scope, self, &new_blobs, baseline.place.path()), None);
            for item in listing.items() {
                if !item.is_sent {
                    let content = baseline.content(&item);
                    archiver.push(Step::Item(item, content))?;
                } else if failure.is_none() {
                    let mut chunks = FileChunks::new(item.size());
                    archiver.push(Step::Item(item, None))?;
                    while let Some(chunk) = chunks.next(stream, &mut boundaries).transpose() {
                        match chunk {
                            Ok(chunk) => archiver.push(Step::Chunk(chunk))?,
                            Err(error) => {
                                failure = Some(error).filter(|error| error.kind() != io::ErrorKind::NotFound);
                                archiver.push(Step::Discard)?;
                                break;
                            }
                        }
                    }
                }
            }
            Ok((archiver.finish()?, failure.map_or_else(|| stream.end_tree(), Err)))
        })
    }

    /// Makes a backup of consistent drafts. One is that of [`TreePath::Cluster`].
    ///
    /// # Errors
    /// The store fails or has lost files meanwhile, or the lock was lost.
    pub fn publish(&mut self, description: &Description, drafts: Vec<Draft>) -> Result<(), Error> {
        assert!(drafts.iter().all(|draft| draft.is_consistent), "a backup has only consistent trees");
        let count = drafts.len().saturating_sub(1);
        let (mut cluster, mut volumes, mut obsolete) = (None, Vec::new(), Vec::new());
        for Draft { place, mut snapshot, .. } in drafts {
            obsolete
                .extend(self.own_snapshots(&place.draft_path(), &snapshot.hostname).map(|draft| *draft.id));
            snapshot.id = Default::default();
            snapshot.paths = Default::default();
            snapshot.paths.add(place.path().display().to_string());
            snapshot.time = description.time.to_zoned(TimeZone::UTC);
            snapshot.tags.add(format!("{BACKUP_TAG}{}", description.name));
            if place == TreePath::Cluster {
                description.tags(count).for_each(|tag| snapshot.tags.add(tag));
                snapshot.parents = catalog::predecessors(&self.snapshots);
                cluster = Some(snapshot);
            } else {
                volumes.push(snapshot);
            }
        }
        self.index.confirm(self)?;
        self.confirm_lock()?;
        let seal =
            |snapshot: SnapshotFile| (self.locks.cipher.seal_file(&snapshot, self.compression()), snapshot);
        let cluster = seal(cluster.expect("a backup has the cluster's tree"));
        let part_of = format!("{PART_OF_TAG}{}", hash(&cluster.0).to_hex().as_str());
        volumes.iter_mut().for_each(|volume| volume.tags.add(part_of.clone()));
        for (sealed, mut snapshot) in volumes.into_iter().map(seal).chain([cluster]).collect::<Vec<_>>() {
            snapshot.id = self.files.store(FileType::Snapshot, sealed)?.into();
            self.files.confirm(FileType::Snapshot, &snapshot.id)?;
            self.snapshots.push(snapshot);
        }
        // Credentials may lack the right to delete. Pruning removes drafts too.
        let _ = self.remove_snapshots(&obsolete);
        Ok(())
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
        let has_content = !matches!(kind, Kind::File { .. }) || item.is_sent || known.has(&item);
        if *path <= last || !has_parent || !has_content {
            return Err(invalid(format!("the listing is invalid at {path:?}")));
        }
        is_directory = *kind == Kind::Directory;
        others += u64::from(!is_directory);
        last = item.entry.path;
    }
    Ok(others)
}
