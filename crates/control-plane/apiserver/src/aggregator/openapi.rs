//! Fetches the OpenAPI documents of extension API servers in the background, so that clients never wait for them.
//!
//! For OpenAPI v3 only the document's URL is kept, and the extension API server serves it. For v2 the paths and models
//! of its group version are kept. The last response is retained while a server is unreachable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use isopod_api::Value;
use isopod_apiserver_core::apiservices::openapi::part;
use rand::seq::IndexedRandom as _;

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
            StatusCode::OK => documents.v3 = url(&body, remote),
            StatusCode::NOT_FOUND => documents.v3 = None,
            _ => {}
        }
    }
    let etag = known.v2.as_ref().map_or("", |(etag, _)| etag);
    let document =
        fetch(remote, address, "/openapi/v2", json, etag, DOCUMENT_BYTES_MAX, ANSWER_TIMEOUT).await;
    if let Ok(Document { code, etag, body }) = document {
        match code {
            StatusCode::OK => {
                let (group, version) = (remote.group.clone(), remote.version.clone());
                let read = move || part(&serde_json::from_slice(&body).ok()?, &group, &version);
                let part = tokio::task::spawn_blocking(read).await.ok().flatten();
                documents.v2 = part.map(|part| (etag, Arc::new(part)));
            }
            StatusCode::NOT_FOUND => documents.v2 = None,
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
        remotes
            .filter_map(|remote| Some((group_version_path(remote), remote.learned().documents.v3?)))
            .collect()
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
