//! Finds the images that containerd has for Kubernetes, from its files alone.
//!
//! `meta.db` maps each name to the digest of an index or manifest in the content store. It also maps each unpacked
//! layer's chain ID to a key in the overlayfs snapshotter's own database, which has the number of its directory.
//! An image that cannot be read is reported and does not stop the import, since the kubelet pulls what is missing.

#![warn(missing_docs)]

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use isopod_etcd::bbolt::{BboltError, Bucket, Database};
use isopod_import::{Error, SkippedImage, SourceImages};
use isopod_runtime::images::{ContentStore, ImageStore, StoredImage};

const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs";
const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1.overlayfs";
/// The version of the schema, and the namespace of the CRI plugin.
const KUBERNETES: [&str; 2] = ["v1", "k8s.io"];
const PINNED_LABEL: &str = "io.cri-containerd.pinned";
/// The prefix of a blob's label that names the registry it was pulled from.
const SOURCE_LABEL: &str = "containerd.io/distribution.source.";

/// The images of a containerd.
#[derive(Debug, Default)]
pub struct Images {
    complete: Vec<(Record, StoredImage)>,
    skipped: Vec<SkippedImage>,
}

/// The names that one index or manifest has.
#[derive(Debug, Default)]
struct Record {
    /// Those with a tag come first.
    names: Vec<String>,
    /// Whether containerd pins it, or no registry is known to have it.
    pinned: bool,
}

impl Images {
    /// Lists the images below containerd's root directory. A missing one has none.
    ///
    /// # Errors
    /// A database cannot be read, or is damaged.
    pub fn read(root: &Path) -> Result<Self, Error> {
        let (records, keys) =
            query(&root.join(METADATA), |database| Ok((records(database)?, snapshot_keys(database)?)))?;
        let snapshotter = root.join(SNAPSHOTTER);
        let unpacked = query(&snapshotter.join("metadata.db"), |database| {
            snapshot_directories(database, &keys, &snapshotter)
        })?;
        let content = ContentStore { blobs: root.join(BLOBS), unpacked };
        let mut images = Self::default();
        for (digest, mut record) in records {
            record.names.sort_by_key(|name| name.contains('@'));
            match content.image(&digest) {
                Ok(image) => images.complete.push((record, image)),
                Err(error) => images.skipped.push((record.names[0].clone(), error.to_string())),
            }
        }
        images.complete.sort_by(|a, b| a.0.names.cmp(&b.0.names));
        images.skipped.sort();
        Ok(images)
    }

    /// One name of each image that can be imported.
    pub fn names(&self) -> Vec<&str> {
        self.complete.iter().map(|(record, _)| record.names[0].as_str()).collect()
    }

    /// Unpacks the images into a store. Returns those that failed, as with a damaged layer or a full disk.
    #[must_use]
    pub fn install(&self, store: &ImageStore) -> Vec<SkippedImage> {
        let failure = |(record, image): &(Record, StoredImage)| {
            let error = store.import_stored(image, &record.names, record.pinned).err()?;
            Some((record.names[0].clone(), error.to_string()))
        };
        self.complete.iter().filter_map(failure).collect()
    }
}

impl SourceImages for Images {
    fn count(&self) -> usize {
        self.complete.len()
    }

    fn skipped(&self) -> &[SkippedImage] {
        &self.skipped
    }

    fn unpack(&self, runtime_dir: &Path) -> Result<Vec<SkippedImage>, Error> {
        let store = ImageStore::open(runtime_dir).map_err(|error| Error::Images(error.into()))?;
        Ok(self.install(&store))
    }
}

/// Reads from a bbolt file, which need not exist.
fn query<T: Default>(
    path: &Path,
    read: impl FnOnce(&Database<'_>) -> Result<T, BboltError>,
) -> Result<T, Error> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(T::default()),
        other => other.map_err(Error::io("read", path))?,
    };
    let found = Database::open(&bytes).and_then(|database| read(&database));
    found.map_err(|error| Error::damaged(path, error))
}

/// The buckets in the bucket at a path, by name. A missing one has none.
fn children<'a>(database: &Database<'a>, path: &[&str]) -> Result<BTreeMap<String, Bucket<'a>>, BboltError> {
    let mut bucket = database.bucket(path[0].as_bytes())?;
    for name in &path[1..] {
        bucket = bucket.map(|parent| parent.bucket(name.as_bytes())).transpose()?.flatten();
    }
    let children = bucket.map(|bucket| bucket.buckets()).transpose()?.unwrap_or_default();
    Ok(children.into_iter().map(|(name, bucket)| (text(name), bucket)).collect())
}

/// The keys and values of a bucket. A missing one has none.
fn fields(bucket: Option<Bucket<'_>>) -> Result<BTreeMap<String, &[u8]>, BboltError> {
    let mut fields = BTreeMap::new();
    if let Some(bucket) = bucket {
        bucket.each(&mut |key, value| fields.extend([(text(key), value)]))?;
    }
    Ok(fields)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The images by the digest of their index or manifest.
fn records(database: &Database<'_>) -> Result<BTreeMap<String, Record>, BboltError> {
    let blobs = children(database, &[&KUBERNETES[..], &["content", "blob"]].concat())?;
    let mut records = BTreeMap::<String, Record>::new();
    for (name, image) in children(database, &[&KUBERNETES[..], &["images"]].concat())? {
        let digest = fields(image.bucket(b"target")?)?.get("digest").map(|digest| text(digest));
        // The CRI plugin also records each image under its ID.
        let Some(digest) = digest.filter(|_| !name.starts_with("sha256:")) else { continue };
        let blob_labels = blobs.get(&digest).map(|blob| blob.bucket(b"labels")).transpose()?.flatten();
        let was_pulled = fields(blob_labels)?.keys().any(|label| label.starts_with(SOURCE_LABEL));
        let record = records.entry(digest).or_default();
        record.pinned |= !was_pulled || fields(image.bucket(b"labels")?)?.contains_key(PINNED_LABEL);
        record.names.push(name);
    }
    Ok(records)
}

/// The snapshotter's key for each of containerd's. An unpacked layer has its chain ID as the key.
fn snapshot_keys(database: &Database<'_>) -> Result<BTreeMap<String, String>, BboltError> {
    let mut keys = BTreeMap::new();
    for (key, snapshot) in children(database, &[&KUBERNETES[..], &["snapshots", "overlayfs"]].concat())? {
        keys.extend(fields(Some(snapshot))?.get("name").map(|name| (key, text(name))));
    }
    Ok(keys)
}

fn snapshot_directories(
    database: &Database<'_>,
    keys: &BTreeMap<String, String>,
    snapshotter: &Path,
) -> Result<BTreeMap<String, PathBuf>, BboltError> {
    let snapshots = children(database, &["v1", "snapshots"])?;
    let mut directories = BTreeMap::new();
    for (chain_id, key) in keys {
        if let Some(varint) = fields(snapshots.get(key).copied())?.get("id") {
            let id = varint.iter().rev().fold(0, |id: u64, byte| (id << 7) | u64::from(byte & 0x7f));
            directories.insert(chain_id.clone(), snapshotter.join(format!("snapshots/{id}/fs")));
        }
    }
    Ok(directories)
}
