//! Finds the images in an archive, by its `index.json` (OCI layout), its `manifest.json` (`docker save`), or both.
//!
//! Only the index has the digests by which pods can name an image, so it comes first, as in containerd. `manifest.json`
//! adds the names and images that it lacks, and stands in for an index that cannot be followed.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::members::{Archive, MEMBERS_MAX, normalise};
use crate::images::config::{Descriptor, Manifest, Platform, check_digest};
use crate::images::{go_json, parse_reference};
use isopod_shim::error::Error;

const IMAGE_NAME: &str = "io.containerd.image.name";
const REFERENCE_NAME: &str = "org.opencontainers.image.ref.name";
/// Marks a signature or an attestation of another manifest.
const SUBJECT: &str = "io.containerd.manifest.subject";

/// An image of an archive.
pub(super) struct ArchivedImage {
    /// The path of its configuration.
    pub(super) config: String,
    pub(super) layers: Vec<Blob>,
    pub(super) names: Vec<String>,
    /// The registry digests of the image's index and manifest, if the archive has them.
    pub(super) manifests: Vec<String>,
}

/// A layer's file, and its expected digest if the archive has one.
pub(super) struct Blob {
    pub(super) path: String,
    pub(super) digest: Option<String>,
}

/// The images for this machine.
pub(super) fn images(archive: &Archive) -> Result<Vec<ArchivedImage>, Error> {
    if !archive.has("manifest.json") {
        return oci_images(archive);
    }
    if !archive.has("index.json") {
        return docker_images(archive);
    }
    match (oci_images(archive), docker_images(archive)) {
        (Ok(indexed), Ok(listed)) => Ok(merge(indexed, listed)),
        (Ok(indexed), Err(_)) if !indexed.is_empty() => Ok(indexed),
        (Err(error), Ok(listed)) if !listed.is_empty() => {
            tracing::warn!(%error, "failed to read index.json, importing without digests");
            Ok(listed)
        }
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

fn merge(mut indexed: Vec<ArchivedImage>, listed: Vec<ArchivedImage>) -> Vec<ArchivedImage> {
    let canonical =
        |name: &String| parse_reference(name).map_or_else(|_| name.clone(), |name| name.canonical());
    let taken: BTreeSet<String> = indexed.iter().flat_map(|image| &image.names).map(canonical).collect();
    let places: BTreeMap<String, usize> =
        indexed.iter().enumerate().rev().map(|(i, image)| (image.config.clone(), i)).collect();
    for mut image in listed {
        let had_names = !image.names.is_empty();
        image.names.retain(|name| !taken.contains(&canonical(name)));
        match places.get(&image.config) {
            // The configuration has the digests of the layers, so either list will do. This one names only files that
            // the archive has.
            Some(&i) => {
                indexed[i].names.append(&mut image.names);
                indexed[i].layers = image.layers;
            }
            None if had_names && image.names.is_empty() => {}
            None => indexed.push(image),
        }
    }
    indexed
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Vec<String>,
    #[serde(default)]
    layers: Vec<String>,
}

fn docker_images(archive: &Archive) -> Result<Vec<ArchivedImage>, Error> {
    let images: Vec<DockerImage> = go_json::first(&archive.document("manifest.json")?)
        .map_err(|e| Error::Invalid(format!("manifest.json: {e}")))?;
    Ok(images
        .into_iter()
        .map(|image| ArchivedImage {
            config: normalise(&image.config),
            layers: image.layers.into_iter().map(|path| Blob { path, digest: None }).collect(),
            names: image.repo_tags,
            manifests: Vec::new(),
        })
        .collect())
}

fn oci_images(archive: &Archive) -> Result<Vec<ArchivedImage>, Error> {
    let index = Manifest::parse(&archive.document("index.json")?)?;
    let (mut images, mut layer_count, mut skipped) = (Vec::new(), 0, None);
    for descriptor in for_this_machine(&index) {
        let (digest, manifest) = match resolve_index(archive, descriptor) {
            Err(error @ Error::NotFound(_)) => {
                skipped = Some(error);
                continue;
            }
            resolved => resolved?,
        };
        if let Some(kind) = manifest.artifact_type() {
            skipped =
                Some(Error::Invalid(format!("{digest} is not an image but an artifact of type {kind}")));
            continue;
        }
        // An index may name one large manifest many times.
        layer_count += manifest.layers.len();
        if layer_count > MEMBERS_MAX {
            return Err(Error::TooLarge(format!("the archive lists more than {MEMBERS_MAX} layers")));
        }
        let config = manifest
            .config
            .ok_or_else(|| Error::Invalid(format!("manifest {digest} has no configuration")))?;
        let layers = manifest
            .layers
            .iter()
            .map(|layer| Blob { path: blob_path(&layer.digest), digest: Some(layer.digest.clone()) })
            .collect();
        let mut manifests = vec![descriptor.digest.clone(), digest];
        manifests.dedup();
        let names = names_of(descriptor);
        images.push(ArchivedImage { config: blob_path(&config.digest), layers, names, manifests });
    }
    match skipped {
        Some(error) if images.is_empty() => Err(error),
        _ => Ok(images),
    }
}

/// The entries of `index.json` without attestations, and without the other platforms of a name that has this one's.
fn for_this_machine(index: &Manifest) -> Vec<&Descriptor> {
    let name =
        |entry: &Descriptor| [IMAGE_NAME, REFERENCE_NAME].map(|key| entry.annotations.get(key).cloned());
    let mut by_name: BTreeMap<_, Manifest> = BTreeMap::new();
    for entry in index.manifests.iter().filter(|entry| entry.platform.is_some()) {
        by_name.entry(name(entry)).or_default().manifests.push(entry.clone());
    }
    let best: BTreeMap<_, Option<Platform>> = by_name
        .into_iter()
        .map(|(name, entries)| (name, entries.for_this_machine().ok().and_then(|best| best.platform.clone())))
        .collect();
    let is_wanted = |entry: &&Descriptor| match (&entry.platform, best.get(&name(entry))) {
        _ if entry.annotations.contains_key(SUBJECT) => false,
        (Some(platform), Some(Some(best))) => platform == best,
        // The host may have an emulator for it.
        (Some(platform), _) => platform.on_linux().is_some(),
        (None, _) => true,
    };
    index.manifests.iter().filter(is_wanted).collect()
}

/// Resolves an index in an OCI layout to the manifest for this platform.
fn resolve_index(archive: &Archive, descriptor: &Descriptor) -> Result<(String, Manifest), Error> {
    let mut descriptor = descriptor.clone();
    // An index may hold an index; deeper nesting has no use.
    for _ in 0..3 {
        let manifest = Manifest::parse(&document(archive, &blob_path(&descriptor.digest))?)?;
        if manifest.manifests.is_empty() {
            return Ok((descriptor.digest, manifest));
        }
        descriptor = manifest.for_this_machine()?.clone();
    }
    Err(Error::Invalid("image indexes are nested too deeply".to_owned()))
}

/// Reads a small member. A blob must have the digest that its path names, since pods will name the image by it.
pub(super) fn document(archive: &Archive, path: &str) -> Result<Vec<u8>, Error> {
    let bytes = archive.document(path)?;
    let named = path.strip_prefix("blobs/").map(|rest| rest.replacen('/', ":", 1));
    let digest = format!("sha256:{:x}", Sha256::digest(&bytes));
    match named.filter(|named| check_digest(named).is_ok() && *named != digest) {
        Some(named) => Err(Error::Invalid(format!("{path} has digest {digest}, expected {named}"))),
        None => Ok(bytes),
    }
}

/// The image names in the annotations of an OCI layout's manifest. A bare tag and an image ID are no names.
fn names_of(descriptor: &Descriptor) -> Vec<String> {
    let annotation = |key: &str| descriptor.annotations.get(key);
    let names =
        [annotation(IMAGE_NAME), annotation(REFERENCE_NAME).filter(|name| name.contains(['/', ':', '@']))];
    let is_name = |name: &&String| check_digest(name).is_err() && parse_reference(name).is_ok();
    names.into_iter().flatten().filter(is_name).take(1).cloned().collect()
}

pub(super) fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}
