//! Importing archives: `docker save` (`manifest.json`) and OCI layouts (`index.json`), plain or compressed.

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzz;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::Deserialize;

use super::config::{Descriptor, Manifest};
use super::layers::{DigestReader, decompress, is_compressed};
use super::{DOCUMENT_BYTES_MAX, ImageConfig, ImageStore, ImportOptions, parse_reference};
use crate::error::{Context, Error};

/// Limit on the files in an archive; an image has a few per layer.
const MEMBERS_MAX: usize = 100_000;

/// Limit on the headers of all members. The `tar` crate reads a long name or a PAX header of any size into memory.
const HEADERS_BYTES_MAX: usize = 64 << 20;

/// Limit on the decompressed size of an archive, which may hold several images.
const ARCHIVE_BYTES_MAX: u64 = 512 << 30;

/// Imports every image of the archive.
pub(crate) fn import(store: &ImageStore, path: &Path, options: &ImportOptions) -> Result<Vec<String>, Error> {
    let busy = store.busy()?;
    let imported = install_all(store, path, options);
    drop(busy);
    // After a failure, this removes the layers that were installed before it.
    let collected = store.collect_garbage();
    imported.and_then(|names| collected.map(|()| names))
}

fn install_all(store: &ImageStore, path: &Path, options: &ImportOptions) -> Result<Vec<String>, Error> {
    let archive = Archive::open(store, path)?;
    let mut images = if archive.has("manifest.json") {
        docker_images(&archive)?
    } else if archive.has("index.json") {
        oci_images(&archive)?
    } else {
        return Err(Error::Invalid(format!(
            "{} is neither a docker archive (manifest.json) nor an OCI layout (index.json)",
            path.display()
        )));
    };
    if let Some(tag) = &options.tag {
        let [image] = images.as_mut_slice() else {
            return Err(Error::Invalid(format!(
                "{} contains {} images: a name can only be given to a single image",
                path.display(),
                images.len()
            )));
        };
        if let Some(digest) = parse_reference(tag)?.digest
            && !image.manifests.contains(&digest)
        {
            return Err(Error::Invalid(format!(
                "{} contains no image with digest {digest}: use a name with a tag",
                path.display()
            )));
        }
        image.names = vec![tag.clone()];
    }
    let mut imported = Vec::new();
    for image in images {
        imported.extend(install(store, &archive, image, options.pinned)?);
    }
    Ok(imported)
}

/// An image of an archive.
struct ArchivedImage {
    config: String,
    layers: Vec<Blob>,
    names: Vec<String>,
    /// The registry digests of the image's index and manifest, if the archive has them.
    manifests: Vec<String>,
}

/// A layer's file, and its expected digest if the archive has one.
struct Blob {
    path: String,
    digest: Option<String>,
}

fn install(
    store: &ImageStore,
    archive: &Archive,
    image: ArchivedImage,
    pinned: bool,
) -> Result<Vec<String>, Error> {
    let config_bytes = archive.document(&image.config)?;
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
        digests.extend(image.manifests.iter().map(|digest| format!("{}@{digest}", reference.name())));
        if reference.digest.is_none() {
            tags.push(reference.canonical());
        }
    }
    let chain_ids = config.chain_ids();
    for (i, (blob, diff_id)) in image.layers.iter().zip(&config.diff_ids).enumerate() {
        if store.has_layer(&chain_ids[i])? {
            continue;
        }
        if let Some(wanted) = &blob.digest {
            let digest = DigestReader::new(archive.member(&blob.path)?)
                .finish()
                .what(|| format!("read {}", blob.path))?;
            if digest != *wanted {
                return Err(Error::Invalid(format!("{} has digest {digest}, expected {wanted}", blob.path)));
            }
        }
        store.install_layer(&chain_ids[..=i], diff_id, archive.member(&blob.path)?)?;
    }
    let record = store.install_image(&config_bytes, &config, tags.clone(), digests, pinned)?;
    Ok(if tags.is_empty() { vec![record.id] } else { tags })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

fn docker_images(archive: &Archive) -> Result<Vec<ArchivedImage>, Error> {
    let images: Vec<DockerImage> = serde_json::from_slice(&archive.document("manifest.json")?)
        .map_err(|e| Error::Invalid(format!("manifest.json: {e}")))?;
    Ok(images
        .into_iter()
        .map(|image| ArchivedImage {
            config: image.config,
            layers: image.layers.into_iter().map(|path| Blob { path, digest: None }).collect(),
            names: image.repo_tags.unwrap_or_default(),
            manifests: Vec::new(),
        })
        .collect())
}

fn oci_images(archive: &Archive) -> Result<Vec<ArchivedImage>, Error> {
    let index = Manifest::parse(&archive.document("index.json")?)?;
    let (mut images, mut layer_count) = (Vec::new(), 0);
    for descriptor in &index.manifests {
        let names = names_of(descriptor);
        let (digest, manifest) = resolve_index(archive, descriptor)?;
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
        images.push(ArchivedImage { config: blob_path(&config.digest), layers, names, manifests });
    }
    Ok(images)
}

/// Resolves an index in an OCI layout to the manifest for this platform.
fn resolve_index(archive: &Archive, descriptor: &Descriptor) -> Result<(String, Manifest), Error> {
    let mut descriptor = descriptor.clone();
    // An index may hold an index; deeper nesting has no use.
    for _ in 0..3 {
        let manifest = Manifest::parse(&archive.document(&blob_path(&descriptor.digest))?)?;
        if manifest.manifests.is_empty() {
            return Ok((descriptor.digest, manifest));
        }
        descriptor = manifest.for_this_machine()?.clone();
    }
    Err(Error::Invalid("image indexes are nested too deeply".to_owned()))
}

/// The image names in the annotations of an OCI layout's manifest. A bare tag is not a name.
fn names_of(descriptor: &Descriptor) -> Vec<String> {
    ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
        .iter()
        .filter_map(|key| descriptor.annotations.get(*key))
        .filter(|name| name.contains(['/', ':']))
        .take(1)
        .cloned()
        .collect()
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// A tar file with an index of its members.
struct Archive {
    file: File,
    members: HashMap<String, Member>,
}

enum Member {
    File {
        offset: u64,
        size: u64,
    },
    /// `docker save` of old versions links layers that images share.
    Link(String),
}

impl Archive {
    fn open(store: &ImageStore, path: &Path) -> Result<Self, Error> {
        let what = || format!("read {}", path.display());
        let mut file = File::open(path).what(|| format!("open {}", path.display()))?;
        if is_compressed(&file).what(what)? {
            let mut plain = store.temporary()?;
            let mut content = decompress(&file)?.take(ARCHIVE_BYTES_MAX + 1);
            if std::io::copy(&mut content, &mut plain).what(what)? > ARCHIVE_BYTES_MAX {
                return Err(Error::TooLarge(format!(
                    "{} unpacks to more than {ARCHIVE_BYTES_MAX} bytes",
                    path.display()
                )));
            }
            drop(content);
            file = plain;
        }
        file.seek(SeekFrom::Start(0)).what(what)?;
        let mut members = HashMap::new();
        let left = Cell::new(HEADERS_BYTES_MAX);
        let mut archive = tar::Archive::new(HeaderReader { file: &file, left: &left });
        for entry in archive.entries_with_seek().what(what)? {
            // The error's own text quotes the file.
            let entry = entry.map_err(|_| match left.get() {
                0 => Error::TooLarge(format!(
                    "{} has more than {HEADERS_BYTES_MAX} bytes of headers",
                    path.display()
                )),
                _ => Error::Invalid(format!("{} is not a tar archive, or is truncated", path.display())),
            })?;
            let name = normalise(&String::from_utf8_lossy(&entry.path_bytes()));
            let member = match entry.header().entry_type() {
                tar::EntryType::Regular | tar::EntryType::Continuous => {
                    Member::File { offset: entry.raw_file_position(), size: entry.size() }
                }
                tar::EntryType::Symlink | tar::EntryType::Link => {
                    let target = entry.link_name_bytes().unwrap_or_default();
                    let target = String::from_utf8_lossy(&target).into_owned();
                    let base = match entry.header().entry_type() {
                        tar::EntryType::Symlink => name.rsplit_once('/').map_or("", |(dir, _)| dir),
                        _ => "",
                    };
                    Member::Link(normalise(&format!("{base}/{target}")))
                }
                _ => continue,
            };
            members.insert(name, member);
            if members.len() > MEMBERS_MAX {
                return Err(Error::TooLarge(format!(
                    "{} has more than {MEMBERS_MAX} members",
                    path.display()
                )));
            }
        }
        Ok(Self { file, members })
    }

    fn has(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }

    fn member(&self, name: &str) -> Result<Section<'_>, Error> {
        let mut name = normalise(name);
        for _ in 0..8 {
            match self.members.get(&name) {
                Some(Member::File { offset, size }) => {
                    return Ok(Section { file: &self.file, at: *offset, end: offset + size });
                }
                Some(Member::Link(target)) => name = target.clone(),
                None => break,
            }
        }
        Err(Error::Invalid(format!("the archive has no file {name:?}")))
    }

    fn document(&self, name: &str) -> Result<Vec<u8>, Error> {
        let mut section = self.member(name)?;
        if section.end - section.at > DOCUMENT_BYTES_MAX {
            return Err(Error::TooLarge(format!("{name} has more than {DOCUMENT_BYTES_MAX} bytes")));
        }
        let mut bytes = Vec::new();
        section.read_to_end(&mut bytes).what(|| format!("read {name}"))?;
        Ok(bytes)
    }
}

/// Reads a limited number of bytes. They are all headers, since the content of members is skipped by seeking.
struct HeaderReader<'a> {
    file: &'a File,
    left: &'a Cell<usize>,
}

impl Read for HeaderReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.left.get() == 0 {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        let n = self.file.read(buffer)?;
        self.left.set(self.left.get().saturating_sub(n));
        Ok(n)
    }
}

impl Seek for HeaderReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> std::io::Result<u64> {
        self.file.seek(to)
    }
}

/// Part of a file.
struct Section<'a> {
    file: &'a File,
    at: u64,
    end: u64,
}

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        let wanted = buffer.len().min(left);
        let n = self.file.read_at(&mut buffer[..wanted], self.at)?;
        if n == 0 && wanted > 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        self.at += n as u64;
        Ok(n)
    }
}

/// Removes `.`, `..` and doubled slashes.
fn normalise(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
