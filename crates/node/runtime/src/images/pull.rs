//! Pulls images from registries (OCI distribution, Docker schema 2).
//!
//! A pull resolves the name to a manifest and a configuration, takes the layers that [other nodes](super::peers) have
//! from there, and [downloads](super::download) the rest.

use std::io::Read;
use std::sync::Arc;

use isopod_cri::Reference;

use super::config::{Descriptor, Manifest};
use super::layers::check_layer_count;
use super::peers::{Origin, TargetImage};
use super::registry::{PartialBlob, Registry, ResolvedImage, Sharing, Source};
use super::{
    Credentials, DOCUMENT_BYTES_MAX, ImageConfig, ImageRecord, ImageStore, Registries, parse_reference,
};
use crate::client::blocking;
use isopod_shim::error::{Context, Error};

impl ImageStore {
    /// Pulls an image. What a failed pull has stored stays for the next one, unless the disk is full.
    pub async fn pull(
        &self,
        name: &str,
        credentials: &Credentials,
        registries: &Registries,
    ) -> Result<ImageRecord, Error> {
        let outcome = self.fetch_image(name, credentials, registries).await;
        if outcome.as_ref().is_err_and(Error::is_disk_full) {
            let store = self.clone();
            if let Err(error) = blocking(move || store.reclaim()).await {
                tracing::warn!(%error, "failed to remove unfinished pulls");
            }
        }
        outcome
    }

    async fn fetch_image(
        &self,
        name: &str,
        credentials: &Credentials,
        registries: &Registries,
    ) -> Result<ImageRecord, Error> {
        let image = parse_reference(name)?;
        let busy = Arc::new(self.busy()?);
        let source = match &registries.cluster {
            Some(cluster) => cluster.source(&image).await?,
            None => Source::default(),
        };
        let sharing = source.sharing;
        let cluster = registries.cluster.as_ref().filter(|_| sharing != Sharing::Never);
        let registry = Registry::new(image.clone(), credentials, registries, source)?;
        if self.knows(&image)?
            && let Some(digest) = registry.digest().await
            && let Some(known) = self.name_again(&image, &digest)?
        {
            if cluster.is_some() {
                self.grant(&known.id, &image.name(), &registry.access)?;
            }
            return Ok(known);
        }
        let ((resolved, config_bytes), peers) = match (self.resolve(&registry, &image).await, cluster) {
            // Not if it has answered that the image is missing, or the credentials are wrong.
            (Err(Error::Registry(failure)), Some(cluster)) => {
                let peers = cluster.peers(&image).await?;
                let failed = |why: &dyn std::fmt::Display| Error::Registry(format!("{failure}; {why}"));
                let current = cluster.current_digest(&image).await.map_err(|why| failed(&why))?;
                let pinned =
                    current.map(|digest| Reference { tag: None, digest: Some(digest), ..image.clone() });
                let resolved = peers.resolve(self, pinned.as_ref().unwrap_or(&image), &registry.access).await;
                let resolved = resolved.map_err(|why| match pinned {
                    Some(_) => failed(&"no node offers the tag's current build"),
                    None => failed(&why),
                })?;
                (resolved, Some(peers))
            }
            (resolved, Some(cluster)) if sharing == Sharing::First => {
                (resolved?, Some(cluster.peers(&image).await?))
            }
            (resolved, _) => (resolved?, None),
        };
        let ResolvedImage { digest, manifest, documents } = resolved;
        let id = image_config(&image, &manifest)?.digest.clone();
        let config = ImageConfig::parse(&config_bytes)?;
        if config.diff_ids.len() != manifest.layers.len() {
            return Err(Error::Invalid(format!("{image}: configuration and manifest list different layers")));
        }
        let wanted = TargetImage { repository: image.name(), id, config: &config, layers: &manifest.layers };
        // Until it is dropped, other nodes wait for this one instead of asking the registry.
        let turn = match &peers {
            Some(peers) => Some(peers.fetch(self, &wanted, &busy).await?),
            None => None,
        };
        let origin = cluster.is_some().then(|| Origin::new(image.name(), &documents));
        self.download_layers(name, &registry, &wanted, &busy).await?;
        let digests = vec![format!("{}@{digest}", image.name())];
        // The digest identifies the image. A tag next to it may have moved to another image, and stays there.
        let tags = if image.digest.is_none() { vec![image.canonical()] } else { Vec::new() };
        let (store, access) = (self.clone(), registry.access);
        blocking(move || {
            let record = store.install_image(&config_bytes, &config, tags, digests, false)?;
            if let Some(origin) = origin {
                store.offer(&record.id, origin, &access)?;
            }
            drop((turn, busy));
            store.collect_garbage()?;
            Ok(record)
        })
        .await
    }

    /// The bytes that have arrived, and all bytes, of an image that is being pulled under this name.
    pub(crate) fn pull_progress(&self, name: &str) -> Option<(u64, u64)> {
        self.pulls.bytes(name)
    }

    /// The image's manifest and configuration.
    async fn resolve(
        &self,
        registry: &Registry,
        image: &Reference,
    ) -> Result<(ResolvedImage, Vec<u8>), Error> {
        let resolved = registry.manifest().await?;
        let config = self.pull_config(registry, image_config(image, &resolved.manifest)?).await?;
        Ok((resolved, config))
    }

    /// Whether the store has an image of this repository, with any tag.
    fn knows(&self, image: &Reference) -> Result<bool, Error> {
        let repository = format!("{}@", image.name());
        Ok(self.list()?.iter().any(|known| known.digests.iter().any(|name| name.starts_with(&repository))))
    }

    /// Tags the image with this registry digest, if the store has it.
    fn name_again(&self, image: &Reference, digest: &str) -> Result<Option<ImageRecord>, Error> {
        let known = format!("{}@{digest}", image.name());
        if self.find(&known)?.is_none() {
            return Ok(None);
        }
        self.change(|index| {
            let Some(mut record) = index.find(&known).cloned() else { return Ok(None) };
            record.tags = vec![image.canonical()];
            index.insert(record);
            Ok(index.find(&known).cloned())
        })
    }

    async fn pull_config(&self, registry: &Registry, descriptor: &Descriptor) -> Result<Vec<u8>, Error> {
        if descriptor.size > DOCUMENT_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "image configuration has more than {DOCUMENT_BYTES_MAX} bytes"
            )));
        }
        let partial = PartialBlob::open(Arc::new(self.temporary()?)).await?;
        let mut file = partial.follower();
        registry.blob(descriptor, partial).await?;
        file.rewind();
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).what(|| "read the image configuration".to_owned())?;
        Ok(bytes)
    }
}

/// The configuration descriptor of an image; other artifacts are rejected.
fn image_config<'a>(image: &Reference, manifest: &'a Manifest) -> Result<&'a Descriptor, Error> {
    let config = manifest
        .config
        .as_ref()
        .ok_or_else(|| Error::Invalid(format!("{image}: the manifest has no configuration")))?;
    if let Some(kind) = manifest.artifact_type() {
        return Err(Error::Invalid(format!(
            "{image} is not a container image but an artifact of type {kind}"
        )));
    }
    check_layer_count(manifest.layers.len())?;
    Ok(config)
}
