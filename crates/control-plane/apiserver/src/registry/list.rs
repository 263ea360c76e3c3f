//! Lists: consistency, selectors, pages.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use isopod_api::json;
use isopod_api::status::Status;
use isopod_component_server::traces::{Kind, Span};
use isopod_kv::RangeRequest;

use super::storage::store_error;
use super::{Registry, Resource};
use crate::cache::{Entry, Filter, Snapshot, ordered::Keyed as _};
use crate::limits;
use crate::options::{ListOptions, VersionMatch};

/// One page of a list.
#[derive(Debug)]
pub struct Page {
    /// Matching entries in order.
    pub entries: Vec<Arc<Entry>>,
    /// Revision of the list.
    pub revision: i64,
    /// Token for the rest, empty if this is the end.
    pub continue_token: String,
    /// Items after this page, if known.
    pub remaining: Option<usize>,
}

/// A decoded continue token.
struct Token {
    revision: i64,
    start: String,
}

impl Token {
    fn encode(revision: i64, start: &str) -> String {
        let token = json!({"v": "meta.k8s.io/v1", "rv": revision, "start": start});
        URL_SAFE_NO_PAD.encode(token.to_string())
    }

    fn decode(text: &str, prefix: &str) -> Result<Token, Status> {
        let bad = |why: &str| {
            Status::bad_request(format!("invalid continue token: continue key is not valid: {why}"))
        };
        let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|e| bad(&e.to_string()))?;
        let token: isopod_api::Value = serde_json::from_slice(&bytes).map_err(|e| bad(&e.to_string()))?;
        if token["v"] != "meta.k8s.io/v1" {
            return Err(bad("server does not recognize this encoded version"));
        }
        let revision = token["rv"].as_i64().ok_or_else(|| bad("incorrect encoded start resourceVersion"))?;
        let start = token["start"].as_str().filter(|s| !s.is_empty() && !s.starts_with('/'));
        let start = start.ok_or_else(|| bad("encoded start key empty"))?;
        if !start.starts_with(prefix) {
            return Err(bad("start key is outside of the collection"));
        }
        Ok(Token { revision, start: start.to_owned() })
    }
}

/// Turns a continue token into one that resumes at the same key at the latest revision; `None` if it is invalid.
pub fn token_of_now(text: &str) -> Option<String> {
    Token::decode(text, "").ok().map(|token| Token::encode(-1, &token.start))
}

impl Registry {
    /// A snapshot of a resource: at the newest revision, or one not older than `at_least`.
    pub async fn snapshot(&self, resource: &Resource, at_least: Option<i64>) -> Result<Snapshot, Status> {
        // The cache may be reset between two steps.
        for _ in 0..limits::CACHE_RETRIES_MAX {
            if let Some(snapshot) = self.try_snapshot(resource, at_least).await? {
                return Ok(snapshot);
            }
        }
        Err(crate::cache::reinitializing())
    }

    async fn try_snapshot(
        &self,
        resource: &Resource,
        at_least: Option<i64>,
    ) -> Result<Option<Snapshot>, Status> {
        let cache = &resource.stored.cache;
        resource.stored.fill_cache().await?;
        let feed = &resource.stored.feed;
        let needed = match at_least {
            Some(revision) => revision,
            None => feed.current().await.map_err(|e| store_error(&e))?,
        };
        if !feed.wait(needed).await {
            if at_least.is_some() {
                let message = format!("Too large resource version: {needed}, current: {}", feed.progress());
                let mut status = Status::timeout(message).cause(
                    "ResourceVersionTooLarge",
                    "Too large resource version",
                    "",
                );
                status.retry_after_seconds = 1;
                return Err(status);
            }
            return Err(Status::timeout("the cache did not catch up with the store in time").retry_after(1));
        }
        cache.settle(needed).await;
        let snapshot = cache.snapshot(feed.progress().max(needed));
        if snapshot.as_ref().is_some_and(|snapshot| cache.can_decrypt_more_of(snapshot)) {
            cache.reset();
            return Ok(None);
        }
        Ok(snapshot)
    }

    /// The objects a list request asks for.
    pub async fn list(
        &self,
        resource: &Resource,
        filter: &Filter,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        let span = Span::nested(Kind::Internal, "cacher.GetList");
        let prefix = filter.key_prefix();
        let (snapshot, start) = if options.continue_token.is_empty() {
            (self.snapshot_for(resource, options).await?, prefix.clone())
        } else {
            let token = Token::decode(&options.continue_token, &prefix)?;
            if options.resource_version.is_some_and(|v| v != 0) {
                return Err(Status::bad_request(
                    "specifying resource version is not allowed when using continue",
                ));
            }
            if token.revision <= 0 {
                (self.snapshot(resource, None).await?, token.start)
            } else {
                (self.snapshot_at(resource, token.revision).await?, token.start)
            }
        };
        snapshot.check_complete(filter, resource.stored.namespaced)?;
        span.event("Listed items from cache");
        // A list "at any version" comes whole from the cache, as upstream's does.
        let any = options.resource_version == Some(0) && options.continue_token.is_empty();
        let limit = if any { 0 } else { options.limit };
        Ok(page(resource, snapshot, filter, limit, &prefix, &start))
    }

    async fn snapshot_for(&self, resource: &Resource, options: &ListOptions) -> Result<Snapshot, Status> {
        match (options.resource_version, options.version_match) {
            (Some(revision), VersionMatch::Exact) => self.snapshot_at(resource, revision).await,
            // Upstream reads a limited list at a revision without a match rule as exact.
            (Some(revision), VersionMatch::Unset) if revision > 0 && options.limit > 0 => {
                self.snapshot_at(resource, revision).await
            }
            (Some(revision), _) => self.snapshot(resource, Some(revision)).await,
            (None, _) => self.snapshot(resource, None).await,
        }
    }

    /// The state at an exact revision: from a paging snapshot, from the cache if it is at that revision, or from the
    /// store.
    async fn snapshot_at(&self, resource: &Resource, revision: i64) -> Result<Snapshot, Status> {
        let stored = &resource.stored;
        stored.fill_cache().await?;
        if let Some(snapshot) = stored.cache.page(revision) {
            return Ok(snapshot);
        }
        if !stored.feed.wait(revision).await {
            let message =
                format!("Too large resource version: {revision}, current: {}", stored.feed.progress());
            return Err(Status::timeout(message).cause(
                "ResourceVersionTooLarge",
                "Too large resource version",
                "",
            ));
        }
        if let Some(now) = stored.cache.snapshot(revision).filter(|s| s.revision == revision) {
            // A compacted revision is expired even if nothing has changed since, and only the store knows that.
            let mut question = RangeRequest::key(stored.cache.spec.prefix.clone());
            question.revision = revision;
            super::storage::traced("Range", stored.store().range(question))
                .await
                .map_err(|e| store_error(&e))?;
            return Ok(now);
        }
        stored.cache.read_store(stored.store(), revision, &|error| store_error(&error)).await
    }
}

/// The part of a snapshot that a list with a limit gives, from `start` on.
fn page(
    resource: &Resource,
    snapshot: Snapshot,
    filter: &Filter,
    limit: usize,
    prefix: &str,
    start: &str,
) -> Page {
    let form = &resource.stored.form;
    let mut page = Page {
        entries: Vec::new(),
        revision: snapshot.revision,
        continue_token: String::new(),
        remaining: None,
    };
    let objects = snapshot.candidates(filter, resource.stored.namespaced);
    let plain = filter.is_plain();
    let mut position = objects.seek(start);
    while let Some(entry) = objects.next(&mut position) {
        if !entry.key().starts_with(prefix) {
            break;
        }
        if !plain && !filter.matches(entry, form) {
            continue;
        }
        if limit > 0 && page.entries.len() == limit {
            let last = page.entries.last().map_or("", |e| e.key());
            page.continue_token = Token::encode(snapshot.revision, &format!("{last}\0"));
            if plain {
                page.remaining = Some(1 + objects.count_from(position, prefix));
            }
            break;
        }
        page.entries.push(Arc::clone(entry));
    }
    if !page.continue_token.is_empty() {
        resource.stored.cache.keep_page(snapshot);
    }
    page
}
