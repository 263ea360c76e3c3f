//! Which snapshots of a repository form a backup.
//!
//! Snapshots without the tag `isopod` are someone else's, and are left alone.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustic_core::Id;
use rustic_core::repofile::{SnapshotFile, SnapshotId};

pub(crate) const OWN_TAG: &str = "isopod";
pub(crate) const BACKUP_TAG: &str = "backup=";
/// On the snapshot of the cluster: the number of volumes that the backup should have, and the rest of its [`Description`].
const VOLUMES_TAG: &str = "volumes=";
const MISSING_TAG: &str = "missing=";
const SKIPPED_TAG: &str = "skipped=";
const NAMESPACE_TAG: &str = "namespace=";
const CLUSTER_TAG: &str = "cluster=";
const CLUSTER_NAME_TAG: &str = "cluster-name=";
const CA_TAG: &str = "ca=";
/// On the snapshot of a volume: the ID of the cluster's snapshot, which can then be read even if a listing lacks it.
pub(crate) const PART_OF_TAG: &str = "part-of=";
/// The path of a draft's snapshot begins with it, so that restic's `--path` does not select a draft.
pub(crate) const DRAFTS: &str = "/incomplete";
/// How many earlier backups a new one names.
const NAMED_MAX: usize = 200;

/// Where a tree is in the repository.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TreePath {
    /// The store's snapshot and what describes the backup.
    Cluster,
    /// The volume of a claim.
    Volume {
        /// The claim's namespace.
        namespace: String,
        /// Its name.
        claim: String,
    },
}

impl TreePath {
    /// Its path in restic's snapshots.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Cluster => "/cluster".into(),
            Self::Volume { namespace, claim } => Path::new("/volumes").join(namespace).join(claim),
        }
    }

    pub(crate) fn draft_path(&self) -> PathBuf {
        format!("{DRAFTS}{}", self.path().display()).into()
    }

    /// The place of a snapshot, unless it is a draft or someone else's.
    fn of(snapshot: &SnapshotFile) -> Option<Self> {
        let path = snapshot.paths.iter().next().filter(|_| snapshot.tags.contains(OWN_TAG))?;
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "cluster"] => Some(Self::Cluster),
            ["", "volumes", namespace, claim] => {
                Some(Self::Volume { namespace: namespace.to_owned(), claim: claim.to_owned() })
            }
            _ => None,
        }
    }
}

/// What a backup was meant to hold.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// Tells the clusters that share a repository apart.
    pub cluster: String,
    /// `None` for all namespaces and the store.
    pub namespace: Option<String>,
}

/// What a new backup says about itself.
#[derive(Clone, Debug)]
pub struct Description {
    /// Its name.
    pub name: String,
    /// When it began.
    pub time: Timestamp,
    /// What it was meant to hold.
    pub scope: Scope,
    /// The name of its cluster.
    pub cluster_name: String,
    /// A hash of the cluster's CA.
    pub ca: Option<String>,
    /// The number of volumes that it lacks.
    pub missing: usize,
    /// The number of claims that it was not meant to hold.
    pub skipped: usize,
}

impl Description {
    /// The tags of the cluster's snapshot, in a backup that has so many volumes.
    pub(crate) fn tags(&self, volumes: usize) -> impl Iterator<Item = String> {
        let tags = [
            (VOLUMES_TAG, Some((volumes + self.missing).to_string())),
            (MISSING_TAG, Some(self.missing.to_string())),
            (SKIPPED_TAG, Some(self.skipped.to_string())),
            (NAMESPACE_TAG, self.scope.namespace.clone()),
            (CLUSTER_TAG, Some(self.scope.cluster.clone())),
            (CLUSTER_NAME_TAG, Some(self.cluster_name.clone())),
            (CA_TAG, self.ca.clone()),
        ];
        tags.into_iter().filter_map(|(prefix, value)| Some(format!("{prefix}{}", value?)))
    }
}

/// A tree in the repository.
#[derive(Clone, Debug)]
pub struct Saved {
    /// Its place.
    pub place: TreePath,
    pub(crate) snapshot: SnapshotFile,
}

impl Saved {
    /// The node that had it.
    pub fn node(&self) -> &str {
        &self.snapshot.hostname
    }

    /// The length of its files.
    pub fn bytes(&self) -> u64 {
        self.snapshot.summary.as_ref().map_or(0, |summary| summary.total_bytes_processed)
    }

    /// The number of its files.
    pub fn files(&self) -> u64 {
        self.snapshot.summary.as_ref().map_or(0, |summary| summary.total_files_processed)
    }

    /// A hash of all its files.
    pub fn digest(&self) -> String {
        self.snapshot.tree.to_hex().to_string()
    }
}

/// One run of `isopod backup create`.
#[derive(Clone, Debug)]
pub struct Backup {
    /// Its name.
    pub name: String,
    /// When it began.
    pub time: Timestamp,
    /// What it was meant to hold.
    pub scope: Scope,
    /// The tree at [`TreePath::Cluster`].
    pub cluster: Saved,
    /// The volumes that it has.
    pub volumes: Vec<Saved>,
    /// The number of volumes that it lacks.
    pub missing: usize,
    /// The number of claims that it was not meant to hold.
    pub skipped: usize,
    /// The latest name of its cluster, or else the host that made that cluster's first backup.
    pub cluster_name: String,
    /// A hash of the cluster's CA; an earlier release does not record it.
    pub ca: Option<String>,
    /// Its trees of which the repository has lost data.
    pub damaged: Vec<TreePath>,
    /// How many of the missing volumes it once had.
    pub lost_volumes: usize,
}

impl Backup {
    /// Whether it has all volumes of its scope, and all of their data.
    pub fn is_whole(&self) -> bool {
        self.missing == 0 && self.damaged.is_empty()
    }

    /// Whether it has lost data since it was made.
    pub fn is_damaged(&self) -> bool {
        self.lost_volumes > 0 || !self.damaged.is_empty()
    }
}

fn clusters(snapshots: &[SnapshotFile]) -> impl DoubleEndedIterator<Item = &SnapshotFile> {
    snapshots.iter().filter(|snapshot| TreePath::of(snapshot) == Some(TreePath::Cluster))
}

/// The `parents` of a new backup's cluster snapshot, given the snapshots, the oldest first. restic ignores that field.
pub(crate) fn predecessors(snapshots: &[SnapshotFile]) -> Vec<SnapshotId> {
    clusters(snapshots).rev().take(NAMED_MAX).map(|snapshot| snapshot.id).collect()
}

/// The cluster snapshots that a listing may have omitted: those that a volume without one or the newest backup names.
pub(crate) fn named(snapshots: &[SnapshotFile]) -> impl Iterator<Item = Id> {
    let newest = clusters(snapshots).max_by_key(|snapshot| snapshot.time.timestamp());
    let earlier = newest.into_iter().flat_map(|snapshot| &snapshot.parents).map(|id| **id);
    leftovers(snapshots).filter_map(|own| tag(own, PART_OF_TAG)?.parse().ok()).chain(earlier)
}

/// isopod's snapshots that belong to no backup.
pub(crate) fn leftovers(snapshots: &[SnapshotFile]) -> impl Iterator<Item = &SnapshotFile> {
    let names: HashSet<&str> = clusters(snapshots).filter_map(|snapshot| tag(snapshot, BACKUP_TAG)).collect();
    let own = snapshots.iter().filter(|snapshot| snapshot.tags.contains(OWN_TAG));
    own.filter(move |snapshot| tag(snapshot, BACKUP_TAG).is_none_or(|name| !names.contains(name)))
}

pub(crate) fn tag<'a>(snapshot: &'a SnapshotFile, prefix: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(prefix))
}

/// The backups among the snapshots, the oldest first.
pub(crate) fn backups(snapshots: &[SnapshotFile]) -> Vec<Backup> {
    let mut by_name: BTreeMap<&str, BTreeMap<TreePath, Saved>> = BTreeMap::new();
    for snapshot in snapshots {
        let Some((name, place)) = tag(snapshot, BACKUP_TAG).zip(TreePath::of(snapshot)) else { continue };
        by_name.entry(name).or_default().insert(place.clone(), Saved { place, snapshot: snapshot.clone() });
    }
    let backup = |(name, mut trees): (&str, BTreeMap<TreePath, Saved>)| {
        let cluster = trees.remove(&TreePath::Cluster)?;
        let text = |prefix| tag(&cluster.snapshot, prefix).map(str::to_owned);
        let expected = text(VOLUMES_TAG).and_then(|count| count.parse().ok()).unwrap_or(usize::MAX);
        let missing = expected.saturating_sub(trees.len());
        Some(Backup {
            name: name.to_owned(),
            time: cluster.snapshot.time.timestamp(),
            scope: Scope { cluster: text(CLUSTER_TAG).unwrap_or_default(), namespace: text(NAMESPACE_TAG) },
            skipped: text(SKIPPED_TAG).and_then(|count| count.parse().ok()).unwrap_or(0),
            cluster_name: text(CLUSTER_NAME_TAG).unwrap_or_default(),
            ca: text(CA_TAG),
            damaged: Vec::new(),
            lost_volumes: text(MISSING_TAG)
                .and_then(|count| count.parse().ok())
                .map_or(0, |count| missing.saturating_sub(count)),
            missing,
            volumes: trees.into_values().collect(),
            cluster,
        })
    };
    let mut backups: Vec<_> = by_name.into_iter().filter_map(backup).collect();
    backups.sort_by_key(|backup| backup.time);
    let mut names = BTreeMap::new();
    for backup in &backups {
        let name =
            names.entry(backup.scope.cluster.clone()).or_insert_with(|| backup.cluster.node().to_owned());
        if !backup.cluster_name.is_empty() {
            name.clone_from(&backup.cluster_name);
        }
    }
    backups.iter_mut().for_each(|backup| backup.cluster_name.clone_from(&names[&backup.scope.cluster]));
    backups
}
