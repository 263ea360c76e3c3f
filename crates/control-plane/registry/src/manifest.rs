//! What the registry needs to know of a manifest or an index. Their bytes are stored as they were pushed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::names::Digest;

pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const IMAGE: &str = "application/vnd.oci.image.manifest.v1+json";
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// No other type is stored, so no client can have a page served from here.
const MEDIA_TYPES: [&str; 4] =
    [IMAGE, INDEX, "application/vnd.docker.distribution.manifest.v2+json", DOCKER_INDEX];
/// The specification's minimum, and the limit of runtimes.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// Limit on what a referrer adds to its repository's record, and to a list of referrers.
const DESCRIPTOR_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<Link>,
    layers: Option<Vec<Link>>,
    manifests: Option<Vec<Link>>,
    subject: Option<Link>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Link {
    media_type: Option<String>,
    digest: Digest,
    urls: Option<Vec<String>>,
}

/// A manifest as an index of referrers lists it, without its digest.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    pub(crate) media_type: String,
    pub(crate) size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) artifact_type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) annotations: Option<BTreeMap<String, String>>,
}

impl Descriptor {
    /// Its size as JSON.
    pub(crate) fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |json| json.len())
    }

    pub(crate) fn is_index(&self) -> bool {
        [INDEX, DOCKER_INDEX].contains(&self.media_type.as_str())
    }
}

/// An entry of an index of referrers.
#[derive(Serialize)]
pub(crate) struct Referrer {
    pub(crate) digest: Digest,
    #[serde(flatten)]
    pub(crate) descriptor: Descriptor,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) descriptor: Descriptor,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<Digest>,
    /// Its configuration and layers.
    pub(crate) blobs: Vec<Digest>,
}

/// What an index lists: manifests, or blobs as in BuildKit's cache. Nothing for an image's manifest.
pub(crate) fn entries(bytes: &[u8]) -> serde_json::Result<Vec<Digest>> {
    let document: Document = serde_json::from_slice(bytes)?;
    Ok(document.manifests.into_iter().flatten().map(|link| link.digest).collect())
}

impl Manifest {
    /// Also returns what the repository must have: all but the subject, and layers that are distributed elsewhere.
    pub(crate) fn parse(bytes: &[u8], content_type: Option<&str>) -> Result<(Self, Vec<Digest>), Error> {
        let invalid = |why: &str| Error::ManifestInvalid(why.to_owned());
        let document: Document =
            serde_json::from_slice(bytes).map_err(|error| invalid(&error.to_string()))?;
        let Document { media_type, artifact_type, config, layers, manifests, subject, annotations } =
            document;
        if config.is_some() == manifests.is_some() {
            return Err(invalid("it must have either `config` or `manifests`"));
        }
        let sent = content_type
            .and_then(|text| text.split(';').next())
            .map(str::trim)
            .filter(|sent| MEDIA_TYPES.contains(sent));
        let implied = if config.is_some() { IMAGE } else { INDEX };
        let media_type = media_type.as_deref().or(sent).unwrap_or(implied).to_owned();
        if !MEDIA_TYPES.contains(&media_type.as_str()) || sent.is_some_and(|sent| sent != media_type) {
            return Err(invalid("its media type is not supported, or is not that of the request"));
        }
        let artifact_type =
            artifact_type.filter(|kind| !kind.is_empty()).or_else(|| config.as_ref()?.media_type.clone());
        let blobs: Vec<Link> = config.into_iter().chain(layers.into_iter().flatten()).collect();
        let is_foreign = |link: &Link| {
            link.urls.as_ref().is_some_and(|urls| !urls.is_empty())
                || link
                    .media_type
                    .as_ref()
                    .is_some_and(|kind| kind.contains(".nondistributable.") || kind.contains(".foreign."))
        };
        let links = blobs.iter().chain(manifests.iter().flatten());
        let needed = links.filter(|link| !is_foreign(link)).map(|link| link.digest.clone()).collect();
        // Only a referrer's are ever listed.
        let annotations = annotations.filter(|_| subject.is_some());
        let descriptor = Descriptor { media_type, size: bytes.len() as u64, artifact_type, annotations };
        if descriptor.bytes() > DESCRIPTOR_BYTES_MAX {
            return Err(invalid("its artifact type and annotations have more than 64 KiB"));
        }
        let (subject, blobs) =
            (subject.map(|link| link.digest), blobs.into_iter().map(|link| link.digest).collect());
        Ok((Self { descriptor, subject, blobs }, needed))
    }
}
