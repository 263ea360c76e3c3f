//! Importing archives: `docker save` (`manifest.json`) and OCI layouts (`index.json`), plain or compressed.

mod compression;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzz;
mod layout;
mod members;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;

use isopod_host::reserve::Reserve;
use layout::ArchivedImage;
use members::Archive;

use super::digest::DigestReader;
use super::layers::Keep;
use super::{ImageConfig, ImageStore, ImportOptions, parse_reference};
use isopod_shim::error::{Context, Error};

/// Imports every image of the archive, unless that would make the kubelet evict pods.
pub(crate) fn import(store: &ImageStore, path: &Path, options: &ImportOptions) -> Result<Vec<String>, Error> {
    let busy = store.busy()?;
    let imported = Archive::open(store, path).and_then(|archive| {
        install_all(store, &archive, path, options).map_err(|error| {
            if archive.is_truncated {
                Error::Invalid(format!("{error}: the file is truncated"))
            } else {
                error
            }
        })
    });
    drop(busy);
    // After a failure, this removes the layers that were installed before it.
    let collected = store.collect_garbage();
    imported.and_then(|names| collected.map(|()| names))
}

fn install_all(
    store: &ImageStore,
    archive: &Archive,
    path: &Path,
    options: &ImportOptions,
) -> Result<Vec<String>, Error> {
    if !archive.has("manifest.json") && !archive.has("index.json") {
        let message = "the archive has neither manifest.json (docker) nor index.json (OCI layout)";
        return Err(Error::Invalid(message.to_owned()));
    }
    let mut images = layout::images(archive)?;
    if let Some(tag) = &options.tag {
        // An index lists an image once for each of its names.
        let count = images.iter().map(|image| &image.config).collect::<BTreeSet<_>>().len();
        if count != 1 {
            return Err(Error::Invalid(format!(
                "{} contains {count} images: a name can only be given to a single image",
                path.display()
            )));
        }
        if let Some(digest) = parse_reference(tag)?.digest
            && !images.iter().any(|image| image.manifests.contains(&digest))
        {
            return Err(Error::Invalid(format!(
                "{} contains no image with digest {digest}: use a name with a tag",
                path.display()
            )));
        }
        for image in &mut images {
            image.names = vec![tag.clone()];
        }
    }
    let mut imported = Vec::new();
    for image in images {
        imported.extend(install(store, archive, image, options.pinned)?);
    }
    let mut seen = BTreeSet::new();
    imported.retain(|name| seen.insert(name.clone()));
    Ok(imported)
}

fn install(
    store: &ImageStore,
    archive: &Archive,
    image: ArchivedImage,
    pinned: bool,
) -> Result<Vec<String>, Error> {
    let config_bytes = layout::document(archive, &image.config)?;
    let config = ImageConfig::parse(&config_bytes)?;
    if config.diff_ids.len() != image.layers.len() {
        return Err(Error::Invalid(format!(
            "image configuration lists {} layers, but the manifest lists {}",
            config.diff_ids.len(),
            image.layers.len()
        )));
    }
    let (mut tags, mut digests) = (Vec::new(), Vec::new());
    for name in &image.names {
        let reference = parse_reference(name)?;
        // As in containerd, a name may have the digest of an index that the archive lacks.
        let known = image.manifests.iter().chain(&reference.digest);
        digests.extend(known.map(|digest| format!("{}@{digest}", reference.name())));
        if reference.digest.is_none() {
            tags.push(reference.canonical());
        }
    }
    let mut seen = BTreeSet::new();
    digests.retain(|name| seen.insert(name.clone()));
    let reserve = Reserve::of(&store.root);
    store.install_layers(&config.chain_ids(), &|stack, i| {
        let (blob, diff_id) = (&image.layers[i], &config.diff_ids[i]);
        let stage = |source: &mut (dyn Read + Send)| {
            store.stage(Keep::Nothing, stack, i, diff_id, source, &|_| reserve.require_room(&store.root))
        };
        let mut member = archive.member(&blob.path)?;
        let Some(wanted) = &blob.digest else { return stage(&mut member) };
        let mut member = DigestReader::new(member);
        let staged = stage(&mut member);
        // A wrong digest explains why the layer could not be unpacked.
        let digest = member.finish().what(|| format!("read {}", blob.path))?;
        if digest != *wanted {
            return Err(Error::Invalid(format!("{} has digest {digest}, expected {wanted}", blob.path)));
        }
        staged
    })?;
    let record = store.install_image(&config_bytes, &config, tags.clone(), digests, pinned)?;
    Ok(if tags.is_empty() { vec![record.id] } else { tags })
}
