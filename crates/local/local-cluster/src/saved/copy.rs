//! Copies the nodes of a cluster into a snapshot, or those of a snapshot into a new cluster.
//!
//! A first pass measures them, so that the caller can check the disk before anything is written.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use isopod_dir_tree::copy::{
    Entry, Kind, Overlays, Source, SourceFile, Totals, Writer, content, invalid, open_directory, walk,
};

use crate::saved::error::{Context, Error};
use crate::saved::layout::{self, LOWER, NODES, ROOT};
use crate::saved::{Progress, overlay};

/// Smaller files are copied about as fast as they are linked.
const SHARED_FILE_BYTES_MIN: u64 = 64 << 10;
/// A volume with less to share is copied, since an overlay does not behave like the real filesystem in every way.
const OVERLAY_BYTES_MIN: u64 = 16 << 20;

/// What the nodes are copied into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Snapshot,
    /// The source is a snapshot, whose files never change and so can be shared.
    Cluster,
}

/// How the content of volumes gets into a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Files share their blocks until they are written.
    Reflink,
    /// Large files are shared until they are opened for writing.
    Overlay,
    /// Every byte is copied.
    Full,
}

/// A copy that has been measured and not yet begun.
pub struct CopyPlan {
    /// The `nodes` directory to fill.
    to: PathBuf,
    nodes: Vec<NodePlan>,
    method: Method,
    pub(crate) totals: Totals,
}

struct NodePlan {
    name: String,
    source: Source,
    /// The bytes that can only be copied.
    own_bytes: u64,
    /// The bytes that an overlay can share, by volume.
    overlays: BTreeMap<PathBuf, u64>,
    /// Files with several names, which an overlay would separate at the first write.
    linked: BTreeSet<PathBuf>,
}

impl CopyPlan {
    /// `from` and `to` are the directories of a cluster and a snapshot.
    pub(crate) fn new(from: &Path, to: &Path, names: &[String], target: Target) -> Result<Self, Error> {
        let mut totals = Totals::default();
        let measure = |name: &String| NodePlan::measure(&from.join(NODES), name, &mut totals);
        let mut nodes = names.iter().map(measure).collect::<Result<Vec<_>, _>>()?;
        let wants_overlay = target == Target::Cluster && nodes.iter().any(|node| !node.overlays.is_empty());
        let method = if content::has_reflinks(to) {
            Method::Reflink
        } else if wants_overlay && overlay::is_supported(to) {
            Method::Overlay
        } else {
            Method::Full
        };
        if method != Method::Overlay {
            for node in &mut nodes {
                node.own_bytes += std::mem::take(&mut node.overlays).values().sum::<u64>();
            }
        }
        Ok(Self { to: to.join(NODES), nodes, method, totals })
    }

    /// How volumes will be copied.
    #[must_use]
    pub fn method(&self) -> Method {
        self.method
    }

    /// About how much disk space the copy takes.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.totals.disk_bytes(self.data_bytes())
    }

    fn data_bytes(&self) -> u64 {
        if self.method == Method::Reflink { 0 } else { self.nodes.iter().map(|node| node.own_bytes).sum() }
    }

    /// Copies the nodes, and returns what was copied.
    ///
    /// # Errors
    /// A file cannot be read or written, or `progress` failed. The caller removes the incomplete copy.
    pub fn run(&self, progress: &mut Progress<'_>) -> Result<Totals, Error> {
        let (mut done, total) = (0, self.data_bytes());
        let mut copied = |bytes| {
            done += bytes;
            progress(done.min(total), total)
        };
        let mut totals = Totals::default();
        for node in &self.nodes {
            node.copy(&self.to.join(&node.name), &mut totals, &mut copied)?;
        }
        Ok(totals)
    }
}

impl NodePlan {
    fn measure(nodes: &Path, name: &str, totals: &mut Totals) -> Result<Self, Error> {
        let source = node_source(&nodes.join(name));
        let (mut own_bytes, mut overlays, mut linked) = (0, BTreeMap::new(), BTreeSet::new());
        walk(&source, &mut |entry, file| {
            totals.add(entry);
            if layout::is_skeleton(&entry.path) && entry.kind != Kind::Directory {
                return Err(invalid("not a directory"));
            }
            if let Kind::HardLink { target } = &entry.kind {
                linked.insert(target.clone());
            }
            let Some(file) = file.filter(|file| !file.is_lower) else { return Ok(()) };
            match shareable_in(entry, file) {
                Some(volume) => *overlays.entry(volume.to_owned()).or_default() += file.data_bytes,
                None => own_bytes += file.data_bytes,
            }
            Ok(())
        })?;
        let (overlays, small): (BTreeMap<_, u64>, _) =
            overlays.into_iter().partition(|(_, bytes)| *bytes >= OVERLAY_BYTES_MIN);
        own_bytes += small.values().sum::<u64>();
        Ok(Self { name: name.to_owned(), source, own_bytes, overlays, linked })
    }

    fn copy(
        &self,
        to: &Path,
        totals: &mut Totals,
        copied: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<(), Error> {
        let root = to.join(ROOT);
        std::fs::create_dir_all(to).context("create", to)?;
        let mut writer = Writer::create(&root).context("create", &root)?;
        walk(&self.source, &mut |entry, file| {
            totals.add(entry);
            copied(0)?;
            let in_overlay =
                layout::volume_of(&entry.path).is_some_and(|volume| self.overlays.contains_key(volume));
            let is_shared = match file {
                Some(file) if file.is_lower => writer.link(entry, file)?,
                Some(file) if in_overlay && !self.linked.contains(&entry.path) => share(entry, file, to)?,
                _ => false,
            };
            if is_shared {
                return Ok(());
            }
            let mut entry = entry.clone();
            entry.metadata.xattrs.retain(|(name, _)| !(in_overlay && overlay::is_own_xattr(name)));
            writer.add(&entry, &mut |to| file.map_or(Ok(()), |from| content::copy(&from.file, to, copied)))
        })?;
        writer.finish().context("write", &root)
    }
}

/// What a snapshot keeps of the root filesystem of the node with this directory.
fn node_source(dir: &Path) -> Source {
    let overlays = Overlays {
        lower: dir.join(LOWER),
        is_root: layout::is_volume,
        xattr_prefix: overlay::xattr_prefix(),
    };
    Source { root: dir.join(ROOT), overlays: Some(overlays), is_left_out: layout::is_transient }
}

/// The volume of a file that is worth sharing.
fn shareable_in<'a>(entry: &'a Entry, file: &SourceFile<'_>) -> Option<&'a Path> {
    layout::volume_of(&entry.path).filter(|_| file.data_bytes >= SHARED_FILE_BYTES_MIN)
}

/// Links a file into the node's lower directory. Returns false if it must be copied instead.
fn share(entry: &Entry, file: &SourceFile<'_>, node: &Path) -> io::Result<bool> {
    let (Some(_), Some(parent), Some(name)) =
        (shareable_in(entry, file), entry.path.parent(), entry.path.file_name())
    else {
        return Ok(false);
    };
    // The lower directory has only directories and regular files, so no path leads out of it.
    let dir = node.join(LOWER).join(parent);
    std::fs::create_dir_all(&dir)?;
    file.link_into(open_directory(&dir)?.as_fd(), name)
}

/// Measures nodes without copying them.
pub(crate) fn measure(dir: &Path, names: &[String]) -> Result<Totals, Error> {
    let mut totals = Totals::default();
    for name in names {
        NodePlan::measure(&dir.join(NODES), name, &mut totals)?;
    }
    Ok(totals)
}
