//! Fetches the manifests and blobs of a repository from its endpoints, checking size and digest while downloading.
//!
//! A registry may send more than it announced, or never finish. A blob is limited to the size in its descriptor and
//! every other response to [`DOCUMENT_BYTES_MAX`](super::DOCUMENT_BYTES_MAX); exceeding the limit aborts the transfer.
//!
//! Credentials go only to the registry and to the token server that it names. The URLs of foreign layers are ignored.

mod auth;
mod blob;
mod endpoint;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzz;
mod host;
mod host_loopback;
mod https_fallback;
mod partial;
mod retry;
#[cfg(test)]
mod tests;
mod token;

use std::io;
use std::sync::atomic::Ordering;

use http::Method;
use isopod_cri::Reference;
use sha2::{Digest, Sha256};

pub use auth::Credentials;
pub use endpoint::{Cluster, Endpoint, Endpoints, Registries, Sharing, Source};
use host::Host;
pub use isopod_http_connection::client::Proxies;
pub(super) use partial::{Follower, PartialBlob};

use super::config::{Manifest, check_digest};
use super::peers::Access;
use isopod_shim::error::Error;

/// Limit on the nesting of image indexes.
pub(super) const INDEXES_MAX: usize = 3;

/// Attempts to read a manifest whose transfer is interrupted.
const DOCUMENT_ATTEMPTS_MAX: u32 = 3;

const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
                           application/vnd.docker.distribution.manifest.list.v2+json, \
                           application/vnd.oci.image.manifest.v1+json, \
                           application/vnd.docker.distribution.manifest.v2+json, */*";

/// The kind of a host's failure, ordered from least to most informative about the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// The connection failed or was interrupted.
    Unreachable,
    NotFound,
    Refused,
    NoSuchRange,
    Unauthorized,
    /// The content does not match its digest.
    Corrupt,
    TooLarge,
    /// A local failure, such as a disk error.
    Local,
    /// The node's disk or its quota is full.
    DiskFull,
}

/// A failed request to one host.
#[derive(Debug)]
struct Failure {
    kind: Kind,
    message: String,
}

/// An image reference, resolved to its manifest.
pub(super) struct ResolvedImage {
    /// The digest that the reference resolves to, which may be that of an index.
    pub(super) digest: String,
    pub(super) manifest: Manifest,
    /// The indexes that lead to the manifest, and then the manifest, as the registry sent them.
    pub(super) documents: Vec<Vec<u8>>,
}

/// A repository of a registry.
pub(super) struct Registry {
    image: Reference,
    hosts: Vec<Host>,
    /// Whether the last host is the [`Source::fallback`].
    has_fallback: bool,
    /// Stands for all credentials that may be sent.
    pub(super) access: Access,
}

impl Registry {
    pub(super) fn new(
        image: Reference,
        credentials: &Credentials,
        registries: &Registries,
        Source { built_in, fallback, .. }: Source,
    ) -> Result<Self, Error> {
        let failed = |e: &dyn std::fmt::Display| Error::Registry(format!("pull {image}: {e}"));
        let endpoints = built_in.map_or_else(|| (registries.endpoints)(&image), |only| Ok(vec![only]));
        let (mut endpoints, has_fallback) = (endpoints.map_err(|e| failed(&e))?, fallback.is_some());
        endpoints.extend(fallback);
        let mut secrets: Vec<&[u8]> = credentials.texts().into_iter().map(str::as_bytes).collect();
        for endpoint in &endpoints {
            let all = endpoint.credentials.iter().chain(endpoint.other_credentials.values());
            secrets.extend(all.flat_map(Credentials::texts).map(str::as_bytes));
            secrets.extend(
                endpoint
                    .headers
                    .iter()
                    .map(|(_, value)| value.as_bytes())
                    .chain(endpoint.identity.as_deref()),
            );
            secrets.extend(endpoint.url.contains('@').then_some(endpoint.url.as_bytes()));
        }
        let access = Access::of(&image, &secrets);
        let host = |endpoint| Host::new(endpoint, &image, credentials, &registries.proxies);
        let hosts = endpoints.into_iter().map(host).collect::<Result<Vec<_>, _>>().map_err(|e| failed(&e))?;
        Ok(Self { image, hosts, has_fallback, access })
    }

    /// Resolves the image's tag to a digest with a HEAD request, which does not count against registries' pull limits.
    pub(super) async fn digest(&self) -> Option<String> {
        let path = format!("manifests/{}", self.image.tag.as_ref().filter(|_| self.image.digest.is_none())?);
        for host in self.hosts.iter().filter(|host| host.resolves) {
            if let Ok(response) = host.fetch(Method::HEAD, &path, MEDIA_TYPES, 0, false).await {
                let digest = response.headers.get("docker-content-digest")?.to_str().ok()?.to_owned();
                return check_digest(&digest).is_ok().then_some(digest);
            }
        }
        None
    }

    /// The manifest for the host's platform.
    pub(super) async fn manifest(&self) -> Result<ResolvedImage, Error> {
        let (mut digests, mut documents) = (Vec::new(), Vec::new());
        let mut wanted = self.image.digest.clone();
        if let Some(digest) = &wanted {
            check_digest(digest).map_err(|e| Error::Invalid(format!("pull {}: {e}", self.image)))?;
        }
        while digests.len() <= INDEXES_MAX {
            let (bytes, digest) = self.document(wanted.as_deref()).await?;
            let manifest = Manifest::parse(&bytes)?;
            digests.push(digest);
            documents.push(bytes);
            if manifest.manifests.is_empty() {
                return Ok(ResolvedImage { digest: digests.swap_remove(0), manifest, documents });
            }
            wanted = Some(manifest.for_this_machine()?.digest.clone());
        }
        Err(Error::Invalid(format!("pull {}: image indexes are nested too deeply", self.image)))
    }

    /// A manifest or an index, by digest or by the image's tag, from the first host that has it; and its digest.
    async fn document(&self, wanted: Option<&str>) -> Result<(Vec<u8>, String), Error> {
        let name = wanted.or(self.image.tag.as_deref()).unwrap_or("latest");
        let path = format!("manifests/{name}");
        let mut failures = Failures::default();
        for (host, is_last) in self.hosts(wanted.is_none()) {
            let got =
                async {
                    let mut attempt = 1;
                    let bytes = loop {
                        let response = host.fetch(Method::GET, &path, MEDIA_TYPES, 0, is_last).await?;
                        match host.body(response).await {
                            Err(failure)
                                if failure.kind == Kind::Unreachable && attempt < DOCUMENT_ATTEMPTS_MAX =>
                            {
                                attempt += 1;
                            }
                            read => break read?,
                        }
                    };
                    let digest = format!("sha256:{:x}", Sha256::digest(&bytes));
                    match wanted {
                        Some(wanted) if wanted != digest => {
                            let message = format!("the manifest has digest {digest}, expected {wanted}");
                            Err(host.failure(Kind::Corrupt, message))
                        }
                        _ if bytes.trim_ascii_start().starts_with(b"<") => Err(host
                            .failure(Kind::Refused, "the response is a web page, not a manifest".to_owned())),
                        _ => Ok((bytes, digest)),
                    }
                };
            match got.await {
                Ok(document) => return Ok(document),
                Err(failure) => failures.add(failure),
            }
        }
        Err(failures.into_error(&self.image, "get the manifest"))
    }

    /// The hosts to try, each with whether it is the last resort. The registry itself is one, even if its default
    /// endpoint follows, but not before a fallback.
    fn hosts(&self, for_tag: bool) -> impl Iterator<Item = (&Host, bool)> {
        let fit = move |host: &&Host| host.resolves || !for_tag;
        let count = self.hosts.iter().filter(fit).count();
        let all = self.hosts.iter().filter(fit).enumerate();
        all.map(move |(i, host)| (host, i + 1 == count || host.mirrored.is_none() && !self.has_fallback))
            .filter(|(host, is_last)| *is_last || !host.is_silent.load(Ordering::Relaxed))
    }
}

/// The most informative of several hosts' failures.
#[derive(Default)]
struct Failures(Option<Failure>);

impl Failures {
    fn add(&mut self, failure: Failure) {
        tracing::info!("registry request failed: {}", failure.message);
        if self.0.as_ref().is_none_or(|known| known.kind < failure.kind) {
            self.0 = Some(failure);
        }
    }

    fn into_error(self, image: &Reference, what: &str) -> Error {
        let Some(Failure { kind, message }) = self.0 else {
            return Error::Registry(format!("pull {image}: {what}: no host is configured for it"));
        };
        let context = format!("pull {image}: {what}");
        if kind == Kind::DiskFull {
            return Error::Io { context, source: io::Error::new(io::ErrorKind::StorageFull, message) };
        }
        let message = format!("{context}: {message}");
        match kind {
            Kind::NotFound => Error::NotFound(message),
            Kind::Unauthorized => Error::Unauthorized(message),
            Kind::TooLarge => Error::TooLarge(message),
            _ => Error::Registry(message),
        }
    }
}
