//! Sends a saved tree as a stream.

use std::collections::{HashMap, hash_map};
use std::io::Write;
use std::path::{Component, Path};

use isopod_tree_copy::{DEPTH_MAX, Kind};
use isopod_tree_transfer::{Item, Listing, Sender};
use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{DataId, Id};
use sha2::{Digest, Sha256};

use crate::catalog::{Saved, TreePath};
use crate::error::Error;
use crate::node;
use crate::repository::Repository;

/// How many blobs are fetched at once from a remote store.
const REMOTE_THREADS: usize = 8;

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
        let threads = match self.backend.store.is_remote() {
            true => REMOTE_THREADS,
            false => std::thread::available_parallelism().map_or(1, usize::from),
        };
        let mut done = listing.bytes() - listing.sent_bytes();
        std::thread::scope(|scope| {
            let fetch = |id| self.blob(id);
            let mut data =
                blobs.iter().parallel_map_scoped_custom(scope, |options| options.threads(threads), fetch);
            for (item, count) in listing.items().filter(|item| item.is_sent).zip(counts) {
                let mut offset = 0;
                for blob in data.by_ref().take(count) {
                    let blob = blob?;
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

    fn blob(&self, id: &DataId) -> Result<bytes::Bytes, Error> {
        let blob = self.backend.outcome(self.indexed()?.cat_blob(BlobType::Data, id.to_hex().as_str()))?;
        match Id::new(Sha256::digest(&blob).into()) == **id {
            true => Ok(blob),
            false => Err(Error::Damaged(format!("blob {id} has the wrong content"))),
        }
    }

    /// Visits the items of a tree in the order of a listing.
    pub(crate) fn walk(
        &self,
        snapshot: &SnapshotFile,
        place: &TreePath,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let root = self.backend.outcome(self.indexed()?.node_from_path(snapshot.tree, &place.path()))?;
        if !root.is_dir() {
            return Err(Error::Damaged(format!("{} is not a directory", place.path().display())));
        }
        self.visit(&root, Path::new(""), 0, visit)
    }

    fn visit(&self, node: &Node, path: &Path, depth: usize, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let Some(item) = node::to_item(node, path.to_owned()) else { return Ok(()) };
        visit(item, node.content.as_deref().unwrap_or_default())?;
        let Some(subtree) = node.subtree.filter(|_| node.is_dir()) else { return Ok(()) };
        for child in self.backend.outcome(self.indexed()?.get_tree(&subtree))?.nodes {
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
