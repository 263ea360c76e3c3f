//! Fetches the OpenAPI documents of extension API servers in the background, so that clients never wait for them.
//!
//! For OpenAPI v3 only the document's URL is kept, and the extension API server serves it. For v2 the paths and models
//! of its group version are kept. A server without v3 gets a document converted from its v2. The last response is
//! retained while a server is unreachable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use isopod_api::Value;
use isopod_apiserver_core::apiservices::openapi::part;
use isopod_apiserver_core::apiservices::openapi_v3::convert;
use rand::seq::IndexedRandom as _;
use sha2::{Digest as _, Sha512};

use super::check::{Document, fetch};
use super::remote::Remote;
use super::{Aggregator, find};

/// The minimum interval between refreshes.
const REFRESH: Duration = Duration::from_secs(55);
/// The fetch timeout. A server may have to generate the document first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum document sizes.
const INDEX_BYTES_MAX: usize = 1 << 20;
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// The documents of one server.
#[derive(Default, Clone)]
pub(super) struct Documents {
    read: Option<Instant>,
    /// The URL of the OpenAPI v3 document.
    v3: Option<String>,
    /// The ETag of the OpenAPI v2 document, and the part that is published.
    v2: Option<(String, Arc<Value>)>,
    /// The server has no OpenAPI v3.
    lacks_v3: bool,
    converted: Option<ConvertedDocument>,
}

/// An OpenAPI v3 document that was converted from v2.
#[derive(Clone)]
pub(crate) struct ConvertedDocument {
    pub(crate) hash: String,
    pub(crate) json: Bytes,
}

impl ConvertedDocument {
    fn of(v2: &Value) -> Option<Self> {
        let json = Bytes::from(convert(v2)?.to_json());
        Some(Self { hash: format!("{:X}", Sha512::digest(&json)), json })
    }
}

/// Refetches the documents of a server if a refresh is due.
pub(super) async fn refresh(aggregator: &Aggregator, remote: &Remote) {
    let known = remote.learned().documents;
    if known.read.is_some_and(|read| read.elapsed() < REFRESH) {
        return;
    }
    let Ok(place) = aggregator.service_endpoints(&remote.to).await else { return };
    let addresses = aggregator.addresses(remote, &place).await.unwrap_or_default();
    let Some(address) = addresses.choose(&mut rand::rng()).copied() else { return };
    let json = "application/json";
    let mut documents = Documents { read: Some(Instant::now()), ..known.clone() };
    let index = fetch(remote, address, "/openapi/v3", json, "", INDEX_BYTES_MAX, ANSWER_TIMEOUT).await;
    if let Ok(Document { code, body, .. }) = index {
        match code {
            StatusCode::OK => {
                (documents.v3, documents.lacks_v3, documents.converted) = (url(&body, remote), false, None);
            }
            StatusCode::NOT_FOUND => (documents.v3, documents.lacks_v3) = (None, true),
            _ => {}
        }
    }
    let lacks_v3 = documents.lacks_v3;
    // Conversion needs the whole document again.
    let etag =
        known.v2.as_ref().filter(|_| lacks_v3 == known.converted.is_some()).map_or("", |(etag, _)| etag);
    let document =
        fetch(remote, address, "/openapi/v2", json, etag, DOCUMENT_BYTES_MAX, ANSWER_TIMEOUT).await;
    if let Ok(Document { code, etag, body }) = document {
        match code {
            StatusCode::OK => {
                let (group, version) = (remote.group.clone(), remote.version.clone());
                let read = move || {
                    let v2: Value = serde_json::from_slice(&body).unwrap_or(Value::Null);
                    (part(&v2, &group, &version), if lacks_v3 { ConvertedDocument::of(&v2) } else { None })
                };
                let (part, converted) = tokio::task::spawn_blocking(read).await.unwrap_or_default();
                documents.converted = converted;
                documents.v2 = part.map(|part| (etag, Arc::new(part)));
            }
            StatusCode::NOT_FOUND => (documents.v2, documents.converted) = (None, None),
            _ => {}
        }
    }
    remote.learn(|learned| learned.documents = documents);
}

fn group_version_path(remote: &Remote) -> String {
    format!("apis/{}/{}", remote.group, remote.version)
}

/// The URL of a server's v3 document, from its index.
fn url(index: &[u8], remote: &Remote) -> Option<String> {
    let index: Value = serde_json::from_slice(index).ok()?;
    let place = group_version_path(remote);
    let url = index["paths"][&place]["serverRelativeURL"].as_str()?;
    let own = format!("/openapi/v3/{place}");
    // The URL must be one that is proxied to this server.
    let fits = url.strip_prefix(&own).is_some_and(|rest| rest.is_empty() || rest.starts_with('?'));
    Some(if fits { url.to_owned() } else { own })
}

impl Aggregator {
    /// The entries of extension API servers in the OpenAPI v3 index: path and URL.
    pub(crate) fn openapi_v3(&self) -> Vec<(String, String)> {
        let remotes = self.remotes.load();
        let remotes = remotes.iter().filter(|remote| remote.serves_group_version());
        let entries = remotes.filter_map(|remote| {
            let (place, Documents { v3, converted, .. }) =
                (group_version_path(remote), remote.learned().documents);
            let url = v3.or_else(|| Some(format!("/openapi/v3/{place}?hash={}", converted?.hash)))?;
            Some((place, url))
        });
        entries.collect()
    }

    /// The OpenAPI v3 document of a group version whose server has only v2.
    pub(crate) fn converted_openapi(&self, group: &str, version: &str) -> Option<ConvertedDocument> {
        self.remote_of(group, version)?.learned().documents.converted
    }

    /// The parts that extension API servers add to OpenAPI v2, with their ETags.
    pub(crate) fn openapi_v2(&self) -> Vec<(String, Arc<Value>)> {
        let remotes = self.remotes.load();
        let parts = remotes.iter().filter_map(|remote| {
            let (etag, part) = remote.learned().documents.v2?;
            Some((format!("{} {etag}", remote.name), part))
        });
        parts.collect()
    }

    /// The extension API server for a group version; `None` if it is served locally.
    pub(crate) fn remote_of(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        find(&self.remotes.load(), group, version).cloned()
    }
}
