//! Turns the items and chunks of one tree into packs.
//!
//! The caller's thread builds the directories, in order. Batches of chunks are hashed and sealed on other threads, and
//! so are full packs stored.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::thread::{Scope, ScopedJoinHandle};

use isopod_dir_tree::copy::{Kind, invalid};
use isopod_dir_tree::transfer::Item;
use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, Node};
use rustic_core::{DataId, FileType, Id};

use crate::chunks::{Chunk, ZEROS_BYTES_MAX, zeros_id};
use crate::error::Error;
use crate::index::INDEX_BLOBS;
use crate::keys::hash;
use crate::node;
use crate::pack::{IndexFile, OpenPack, PACK_BLOBS_MAX, PackEntry, SealedBlob, Sealer};
use crate::repository::Repository;

/// A batch is worth a thread once it has so many bytes or steps.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_STEPS: usize = 2000;
/// Packs that are being stored at once.
const UPLOADS_MAX: usize = 2;
/// Limit on the references to blobs that holes and hard links add to a tree. They cost a pod nothing, and the backup 100
/// bytes of memory each. It allows for 32 TiB of holes, or 2 TiB of repeated content.
const REPEATS_MAX: usize = 4 << 20;

/// What comes next in a tree.
pub(crate) enum Step {
    /// With its content, if the repository has that.
    Item(Item, Option<Vec<DataId>>),
    /// Of the last item.
    Chunk(Chunk),
    /// The last item is not whole, and is left out.
    Discard,
    /// A chunk after hashing, and its blob if that is new.
    Blob(Id, Option<SealedBlob>),
}

/// A tree whose blobs are stored.
#[derive(Default)]
pub(crate) struct Archived {
    pub(crate) root: Id,
    /// The items that are not directories, and their length.
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// The new index files.
    pub(crate) indexes: Vec<(Id, Vec<PackEntry>)>,
}

struct OpenDirectory {
    path: PathBuf,
    node: Node,
    /// Its nodes as JSON, with commas between them.
    nodes: Vec<u8>,
}

/// The blobs that some thread has found to be new.
#[derive(Default)]
pub(crate) struct NewBlobs(Mutex<HashSet<(bool, Id)>>);

impl NewBlobs {
    /// Whether the caller is the one to store the blob.
    fn claim(&self, repository: &Repository, kind: BlobType, id: Id) -> bool {
        repository.index.find(kind, &id).is_none() && self.0.lock().insert((kind == BlobType::Tree, id))
    }
}

pub(crate) struct Archiver<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    repository: &'env Repository,
    new_blobs: &'env NewBlobs,
    sealer: Sealer<'env>,
    threads: usize,
    root: PathBuf,
    batch: Vec<Step>,
    batch_bytes: usize,
    sealing: VecDeque<ScopedJoinHandle<'scope, Result<Vec<Step>, Error>>>,
    /// From `/` down to the parent of the last item.
    directories: Vec<OpenDirectory>,
    /// The last item, unless it is a directory.
    file: Option<(PathBuf, Node)>,
    /// The first name of each file that has several.
    linked: HashMap<PathBuf, Node>,
    repeats: usize,
    /// For data and for trees: the pack that is being filled, and when it is full.
    packs: [(OpenPack, usize); 2],
    uploads: VecDeque<ScopedJoinHandle<'scope, Result<PackEntry, Error>>>,
    unindexed: Vec<PackEntry>,
    archived: Archived,
}

impl<'scope, 'env> Archiver<'scope, 'env> {
    /// `root` is the absolute path of the tree in its snapshot.
    pub(crate) fn new(
        scope: &'scope Scope<'scope, 'env>,
        repository: &'env Repository,
        new_blobs: &'env NewBlobs,
        root: PathBuf,
    ) -> Self {
        let ancestor = |path: &Path| OpenDirectory {
            path: path.to_owned(),
            node: node::ancestor(path.file_name().unwrap_or_default()),
            nodes: Vec::new(),
        };
        let mut directories: Vec<_> = root.ancestors().skip(1).map(ancestor).collect();
        directories.reverse();
        let pack = |kind| (OpenPack::default(), repository.pack_bytes(kind));
        Self {
            scope,
            repository,
            new_blobs,
            sealer: repository.sealer(),
            threads: std::thread::available_parallelism().map_or(1, usize::from).min(8),
            root,
            batch: Vec::new(),
            batch_bytes: 0,
            sealing: VecDeque::new(),
            directories,
            file: None,
            linked: HashMap::new(),
            repeats: 0,
            packs: [pack(BlobType::Data), pack(BlobType::Tree)],
            uploads: VecDeque::new(),
            unindexed: Vec::new(),
            archived: Archived::default(),
        }
    }

    pub(crate) fn push(&mut self, step: Step) -> Result<(), Error> {
        if let Step::Chunk(Chunk::Data(data)) = &step {
            self.batch_bytes += data.len();
        }
        self.batch.push(step);
        if self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_STEPS {
            self.dispatch(self.threads)?;
        }
        Ok(())
    }

    /// Starts on the batch, and applies earlier ones until at most `pending` are left.
    fn dispatch(&mut self, pending: usize) -> Result<(), Error> {
        let (batch, repository, new_blobs) =
            (std::mem::take(&mut self.batch), self.repository, self.new_blobs);
        self.batch_bytes = 0;
        self.sealing.push_back(self.scope.spawn(move || {
            let mut sealer = repository.sealer();
            let seal = |step| {
                let Step::Chunk(Chunk::Data(data)) = step else { return Ok(step) };
                let id = hash(&data);
                let is_new = new_blobs.claim(repository, BlobType::Data, id);
                Ok(Step::Blob(id, is_new.then(|| sealer.seal(BlobType::Data, id, &data)).transpose()?))
            };
            batch.into_iter().map(seal).collect::<Result<Vec<Step>, Error>>()
        }));
        while self.sealing.len() > pending {
            let steps = self.sealing.pop_front().expect("it is not empty").join().expect("no panic")?;
            steps.into_iter().try_for_each(|step| self.apply(step))?;
        }
        Ok(())
    }

    fn apply(&mut self, step: Step) -> Result<(), Error> {
        let id = match step {
            Step::Item(item, content) => return self.begin(&item, content),
            Step::Discard => {
                self.file = None;
                return Ok(());
            }
            Step::Blob(id, sealed) => {
                sealed.map_or(Ok(()), |blob| self.pack(&blob))?;
                id
            }
            Step::Chunk(Chunk::Zeros(bytes)) => {
                self.repeat(usize::from(bytes == ZEROS_BYTES_MAX))?;
                let id = zeros_id(bytes);
                if self.new_blobs.claim(self.repository, BlobType::Data, id) {
                    let blob = self.sealer.seal(BlobType::Data, id, &vec![0; bytes as usize])?;
                    self.pack(&blob)?;
                }
                id
            }
            Step::Chunk(Chunk::Data(_)) => unreachable!("it was sealed"),
        };
        if let Some((_, node)) = &mut self.file {
            node.content.get_or_insert_default().push(id.into());
        }
        Ok(())
    }

    fn repeat(&mut self, references: usize) -> Result<(), Error> {
        self.repeats += references;
        if self.repeats > REPEATS_MAX {
            return Err(invalid(
                "its files have more than 32 TiB of holes, or hard links to more than 2 TiB",
            )
            .into());
        }
        Ok(())
    }

    fn begin(&mut self, item: &Item, content: Option<Vec<DataId>>) -> Result<(), Error> {
        self.end_file();
        let path: PathBuf = self.root.iter().chain(&item.entry.path).collect();
        while self.directories.len() > 1
            && self.directories.last().map(|open| open.path.as_path()) != path.parent()
        {
            self.end_directory()?;
        }
        let name = path.file_name().unwrap_or_default();
        if let Kind::HardLink { target } = &item.entry.kind {
            // Its first name may have vanished.
            let Some(first) = self.linked.get(target) else { return Ok(()) };
            let mut node = Node::new_node(name, first.node_type.clone(), first.meta.clone());
            node.content.clone_from(&first.content);
            self.repeat(node.content.as_ref().map_or(0, Vec::len).saturating_sub(1))?;
            self.add_file(&node);
            return Ok(());
        }
        let mut node = node::from_item(item, name)?;
        if node.is_dir() {
            self.directories.push(OpenDirectory { path, node, nodes: Vec::new() });
            return Ok(());
        }
        // Only holes make the chunks of a file this long on average.
        let blobs = content.as_ref().map_or(0, Vec::len);
        self.repeat(if item.size() > blobs as u64 * ZEROS_BYTES_MAX / 2 { blobs } else { 0 })?;
        node.content = node.is_file().then(|| content.unwrap_or_default());
        self.file = Some((item.entry.path.clone(), node));
        Ok(())
    }

    fn end_file(&mut self) {
        let Some((path, node)) = self.file.take() else { return };
        self.add_file(&node);
        if node.meta.links > 1 {
            self.linked.insert(path, node);
        }
    }

    fn add_file(&mut self, node: &Node) {
        self.archived.files += 1;
        self.archived.bytes = self.archived.bytes.saturating_add(node.meta.size);
        self.add_node(node);
    }

    fn add_node(&mut self, node: &Node) {
        if let Some(OpenDirectory { nodes, .. }) = self.directories.last_mut() {
            nodes.extend((!nodes.is_empty()).then_some(b','));
            serde_json::to_writer(nodes, node).expect("a node is JSON");
        }
    }

    fn end_directory(&mut self) -> Result<(), Error> {
        let Some(OpenDirectory { mut node, mut nodes, .. }) = self.directories.pop() else { return Ok(()) };
        nodes.splice(..0, *br#"{"nodes":["#);
        nodes.extend(b"]}\n");
        if i32::try_from(nodes.len()).is_err() {
            return Err(io::Error::other("a directory has too many files").into());
        }
        let id = hash(&nodes);
        if self.new_blobs.claim(self.repository, BlobType::Tree, id) {
            let blob = self.sealer.seal(BlobType::Tree, id, &nodes)?;
            self.pack(&blob)?;
        }
        (node.subtree, self.archived.root) = (Some(id.into()), id);
        self.add_node(&node);
        Ok(())
    }

    fn pack(&mut self, blob: &SealedBlob) -> Result<(), Error> {
        let (pack, bytes_max) = &mut self.packs[usize::from(blob.kind == BlobType::Tree)];
        pack.add(blob);
        if pack.bytes.len() < *bytes_max && pack.blobs.len() < PACK_BLOBS_MAX {
            return Ok(());
        }
        let full = std::mem::take(pack);
        self.upload(full);
        self.await_uploads(UPLOADS_MAX, INDEX_BLOBS)
    }

    fn upload(&mut self, pack: OpenPack) {
        let repository = self.repository;
        self.uploads.push_back(self.scope.spawn(move || pack.store(&repository.locks)));
    }

    /// Waits until at most `pending` packs are being stored, and indexes those that are if they have `blobs_min` blobs.
    fn await_uploads(&mut self, pending: usize, blobs_min: usize) -> Result<(), Error> {
        while self.uploads.len() > pending {
            self.unindexed
                .push(self.uploads.pop_front().expect("it is not empty").join().expect("no panic")?);
        }
        if self.unindexed.iter().map(|pack| pack.blobs.len()).sum::<usize>() >= blobs_min {
            self.archived.indexes.push(self.repository.store_index(std::mem::take(&mut self.unindexed))?);
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Archived, Error> {
        self.dispatch(0)?;
        self.end_file();
        while !self.directories.is_empty() {
            self.end_directory()?;
        }
        for (pack, _) in
            std::mem::take(&mut self.packs).into_iter().filter(|(pack, _)| !pack.blobs.is_empty())
        {
            self.upload(pack);
        }
        self.await_uploads(0, 1)?;
        Ok(self.archived)
    }
}

impl Repository {
    /// The level of zstd, unless the repository is uncompressed.
    pub(crate) fn compression(&self) -> Option<i32> {
        let config = self.open.config();
        Some(config.compression.unwrap_or(crate::repository::COMPRESSION_LEVEL))
            .filter(|level| config.version > 1 && *level != 0)
    }

    fn sealer(&self) -> Sealer<'_> {
        Sealer::new(&self.locks.cipher, self.compression())
    }

    /// The length at which a pack is full. It follows the config as rustic does, which would otherwise repack them.
    pub(crate) fn pack_bytes(&self, kind: BlobType) -> usize {
        let (first, growth, limit) = self.open.config().packsize(kind);
        let bytes = u64::from(first) + self.index.bytes(kind).isqrt() * u64::from(growth);
        bytes.min(limit.into()).min(1 << 30) as usize
    }

    /// Stores an index file, and returns it.
    pub(crate) fn store_index(&self, packs: Vec<PackEntry>) -> Result<(Id, Vec<PackEntry>), Error> {
        let file = IndexFile { packs: Some(packs) };
        let sealed = self.locks.cipher.seal_file(&file, self.compression());
        Ok((self.files.store(FileType::Index, sealed)?, file.packs.unwrap_or_default()))
    }
}
