//! Sends a saved tree as a stream.

use std::collections::{HashMap, HashSet, hash_map};
use std::io::Write;
use std::path::{Component, Path};

use isopod_dir_tree::copy::{DEPTH_MAX, Kind};
use isopod_dir_tree::transfer::{Item, Listing, Sender};
use pariter::IteratorExt;
use rustic_core::DataId;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};

use crate::catalog::{Saved, TreePath};
use crate::chunks::zeros_length;
use crate::error::Error;
use crate::node;
use crate::repository::Repository;

/// What a file takes of a disk at least.
const BLOCK_BYTES: u64 = 4096;

/// Receives each item of a tree with the blobs of its content.
type Visitor<'a> = dyn FnMut(Item, &[DataId]) -> Result<(), Error> + 'a;

impl Repository {
    /// Sends a tree, without the contents of its first `durable_items`. `progress` receives the bytes that are done, and
    /// all of them.
    ///
    /// # Errors
    /// The repository is damaged, or the store or the stream fails.
    pub fn send(
        &self,
        saved: &Saved,
        durable_items: u64,
        to: &mut Sender<impl Write>,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), Error> {
        let (mut listing, mut blobs, mut counts) = (Listing::default(), Vec::new(), Vec::new());
        // The inode is not enough: a restic snapshot that someone has rewritten may come from several file systems.
        let mut linked = HashMap::new();
        self.walk(&saved.snapshot, &saved.place, &mut |mut item, content| {
            if item.version.links > 1 {
                match linked.entry((item.version.inode, content.to_vec())) {
                    hash_map::Entry::Vacant(first) => drop(first.insert(item.entry.path.clone())),
                    hash_map::Entry::Occupied(first) => {
                        item.entry.kind = Kind::HardLink { target: first.get().clone() };
                    }
                }
            }
            item.is_sent =
                matches!(item.entry.kind, Kind::File { .. }) && listing.item_count() >= durable_items;
            if item.is_sent {
                blobs.extend_from_slice(content);
                counts.push(content.len());
            }
            Ok(listing.push(&item)?)
        })?;
        to.listing(&listing)?;
        let mut done = listing.bytes() - listing.sent_bytes();
        std::thread::scope(|scope| {
            let fetch = |id: &DataId| self.blob(BlobType::Data, id);
            let stored = blobs.iter().filter(|id| zeros_length(id).is_none());
            let mut data =
                stored.parallel_map_scoped_custom(scope, |options| options.threads(self.threads()), fetch);
            let mut ids = blobs.iter();
            for (item, count) in listing.items().filter(|item| item.is_sent).zip(counts) {
                let mut offset = 0;
                for id in ids.by_ref().take(count) {
                    if let Some(hole) = zeros_length(id) {
                        offset += hole;
                        continue;
                    }
                    let blob = data.next().expect("each other blob is fetched")?;
                    to.data(offset, &blob)?;
                    offset += blob.len() as u64;
                    progress(done + offset, listing.bytes());
                }
                if offset != item.size() {
                    return Err(Error::Damaged(format!("{:?} has the wrong length", item.entry.path)));
                }
                done += offset;
                to.end_file()?;
            }
            Ok(to.end_tree(true)?)
        })
    }

    /// The disk space that a restored tree takes. Unless that is `exact`, holes and hard links count as data.
    ///
    /// # Errors
    /// The repository is damaged, or the store fails.
    pub fn disk_bytes(&self, saved: &Saved, exact: bool) -> Result<u64, Error> {
        if !exact {
            return Ok(saved.bytes().saturating_add(saved.files() * BLOCK_BYTES));
        }
        let (mut bytes, mut linked) = (0, HashSet::new());
        self.walk(&saved.snapshot, &saved.place, &mut |item, content| {
            if item.version.links < 2 || linked.insert(item.version.inode) {
                let holes: u64 = content.iter().filter_map(|id| zeros_length(id)).sum();
                bytes += item.size().saturating_sub(holes).next_multiple_of(BLOCK_BYTES);
            }
            Ok(())
        })?;
        Ok(bytes)
    }

    /// The content of a file in the root of a tree.
    ///
    /// # Errors
    /// The tree has no such file, or the store fails.
    pub fn file(&self, saved: &Saved, name: &str) -> Result<Vec<u8>, Error> {
        let ids = self.node(&saved.snapshot, &saved.place.path().join(name))?.content.unwrap_or_default();
        Ok(ids.iter().map(|id| self.blob(BlobType::Data, id)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// The length of such a file.
    ///
    /// # Errors
    /// As [`Self::file`].
    pub fn file_bytes(&self, saved: &Saved, name: &str) -> Result<u64, Error> {
        Ok(self.node(&saved.snapshot, &saved.place.path().join(name))?.meta.size)
    }

    fn node(&self, snapshot: &SnapshotFile, path: &Path) -> Result<Node, Error> {
        let absent = || Error::Damaged(format!("a snapshot lacks {}", path.display()));
        let (mut tree, mut node) = (Some(snapshot.tree), None);
        for name in path.iter().skip(1) {
            let id = tree.ok_or_else(absent)?;
            let child =
                self.tree(&id)?.nodes.into_iter().find(|child| *child.name() == *name).ok_or_else(absent)?;
            (tree, node) = (child.subtree, Some(child));
        }
        node.ok_or_else(absent)
    }

    /// Visits the items of a tree in the order of a listing.
    pub(crate) fn walk(
        &self,
        snapshot: &SnapshotFile,
        place: &TreePath,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let root = self.node(snapshot, &place.path())?;
        if !root.is_dir() {
            return Err(Error::Damaged(format!("{} is not a directory", place.path().display())));
        }
        self.visit(&root, Path::new(""), 0, visit)
    }

    fn visit(&self, node: &Node, path: &Path, depth: usize, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let Some(item) = node::to_item(node, path.to_owned()) else { return Ok(()) };
        visit(item, node.content.as_deref().unwrap_or_default())?;
        let Some(subtree) = node.subtree.filter(|_| node.is_dir()) else { return Ok(()) };
        for child in self.tree(&subtree)?.nodes {
            let name = child.name();
            let is_name = Path::new(&name).components().eq([Component::Normal(&name)]);
            if !is_name || depth > DEPTH_MAX {
                return Err(Error::Damaged(format!("{path:?} has the invalid entry {name:?}")));
            }
            self.visit(&child, &path.join(&name), depth + 1, visit)?;
        }
        Ok(())
    }
}
