//! Where a node has pulled each image that it offers to others, and with which credentials.
//!
//! `images/origins/<image ID>` is a JSON list of [`Origin`]s. It is a cache: without it, an image is only not offered.
//!
//! An image that was pulled through a multi-platform index is not found by the digest of its platform's manifest.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_cri::Reference;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::images::ImageStore;
use crate::images::config::Manifest;
use crate::images::index::{ORIGINS, write_atomically};
use crate::images::registry::{INDEXES_MAX, ResolvedImage};
use isopod_shim::error::{Context, Error};

/// Credential providers bring a new token all the time, and an index changes with each of its platforms.
const ENTRIES_MAX: usize = 16;

/// A hash of the credentials of a pull, those of the node's configuration included. It is empty without any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::images) struct Access(pub(super) String);

impl Access {
    pub(in crate::images) fn of(image: &Reference, secrets: &[&[u8]]) -> Self {
        let hash = secrets.iter().fold(Sha256::new_with_prefix(image.name()), |hash, secret| {
            hash.chain_update((secret.len() as u64).to_be_bytes()).chain_update(secret)
        });
        Self(if secrets.is_empty() { String::new() } else { format!("{:x}", hash.finalize()) })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// A repository that has an image.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::images) struct Origin {
    pub(super) repository: String,
    /// The digest of the first document.
    digest: String,
    /// Any indexes, and the manifest, in base64.
    documents: Vec<String>,
    /// With which the repository has served it.
    accesses: Vec<Access>,
}

fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{:x}", Sha256::digest(bytes))
}

fn push_bounded<T>(list: &mut Vec<T>, entry: T) {
    list.drain(..list.len().saturating_sub(ENTRIES_MAX - 1));
    list.push(entry);
}

impl Origin {
    pub(in crate::images) fn new(repository: String, documents: &[Vec<u8>]) -> Self {
        let digest = documents.first().map(|first| digest_of(first)).unwrap_or_default();
        let documents = documents.iter().map(|document| STANDARD.encode(document)).collect();
        Self { repository, digest, documents, accesses: Vec::new() }
    }
}

/// What a node sends in place of the registry, in base64.
#[derive(Serialize, Deserialize)]
pub(super) struct Proof {
    documents: Vec<String>,
    config: String,
}

impl Proof {
    /// The image and its configuration, if each document has the digest that the one before it names.
    pub(super) fn verify(&self, image: &Reference) -> Option<(ResolvedImage, Vec<u8>)> {
        let (mut wanted, mut documents) = (image.digest.clone(), Vec::new());
        for text in self.documents.iter().take(INDEXES_MAX + 1) {
            let bytes = STANDARD
                .decode(text)
                .ok()
                .filter(|bytes| wanted.is_none_or(|wanted| wanted == digest_of(bytes)))?;
            let manifest = Manifest::parse(&bytes).ok()?;
            documents.push(bytes);
            if manifest.manifests.is_empty() {
                let config = STANDARD.decode(&self.config).ok()?;
                let (is_named, digest) =
                    (manifest.config.as_ref()?.digest == digest_of(&config), digest_of(&documents[0]));
                return is_named.then_some((ResolvedImage { digest, manifest, documents }, config));
            }
            wanted = Some(manifest.for_this_machine().ok()?.digest.clone());
        }
        None
    }
}

impl ImageStore {
    /// `id` is that of an image in the index.
    fn origins_path(&self, id: &str) -> PathBuf {
        self.images_root().join(ORIGINS).join(id.trim_start_matches("sha256:"))
    }

    pub(super) fn origins(&self, id: &str) -> Vec<Origin> {
        std::fs::read(self.origins_path(id))
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok())
            .unwrap_or_default()
    }

    /// Offers an image to other nodes.
    pub(in crate::images) fn offer(&self, id: &str, origin: Origin, access: &Access) -> Result<(), Error> {
        let repository = origin.repository.clone();
        self.update_origins(id, Some(origin), &repository, access)
    }

    /// Records that the repository has let other credentials pull an image.
    pub(in crate::images) fn grant(&self, id: &str, repository: &str, access: &Access) -> Result<(), Error> {
        self.update_origins(id, None, repository, access)
    }

    fn update_origins(
        &self,
        id: &str,
        new: Option<Origin>,
        repository: &str,
        access: &Access,
    ) -> Result<(), Error> {
        // For the index's lock.
        self.change(|_| {
            let (mut origins, mut is_changed) = (self.origins(id), false);
            let is_known = |new: &Origin| {
                origins.iter().any(|old| (&old.repository, &old.digest) == (&new.repository, &new.digest))
            };
            if let Some(new) = new.filter(|new| !is_known(new)) {
                push_bounded(&mut origins, new);
            }
            for origin in origins
                .iter_mut()
                .filter(|origin| origin.repository == repository && !origin.accesses.contains(access))
            {
                push_bounded(&mut origin.accesses, access.clone());
                is_changed = true;
            }
            if !is_changed {
                return Ok(());
            }
            let directory = self.images_root().join(ORIGINS);
            std::fs::create_dir_all(&directory).what(|| format!("create {}", directory.display()))?;
            write_atomically(&self.origins_path(id), &serde_json::to_vec(&origins).map_err(Error::invalid)?)
        })
    }

    /// What a name meant when this node pulled it, if that took no credentials or those of `access`.
    pub(super) fn proof(&self, image: &Reference, access: &Access) -> Option<Proof> {
        let (id, repository) = (self.find(&image.canonical()).ok()??.id, image.name());
        let origin = self.origins(&id).into_iter().rfind(|origin| {
            origin.repository == repository
                && image.digest.as_ref().is_none_or(|digest| *digest == origin.digest)
                && origin.accesses.iter().any(|known| known == access || *known == Access::default())
        })?;
        Some(Proof { documents: origin.documents, config: STANDARD.encode(self.read_blob(&id).ok()?) })
    }
}
