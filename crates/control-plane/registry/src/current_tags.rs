//! `kube-system/isopod-registry-tags`, with which nodes resolve tags while the registry is down.
//!
//! The ConfigMap maps a hash of each tag to its digest, and a tag without an entry has no current build. A push
//! writes its entry first. The whole table is derived from the records at each start, so it follows a restore of the store
//! and a replacement of the registry.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::ConfigMap;
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_rules::turns::by_turns;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use crate::error::Error;
use crate::names::{Digest, Repository};
use crate::store::{Record, Registry};

const NAME: &str = "isopod-registry-tags";
/// Of the hash that is a tag's key.
const KEY_DIGITS: usize = 16;
/// The tags that a rebuild keeps. Each push stores the whole ConfigMap, which then has 192 KiB.
const TAGS_KEPT: usize = 2048;
/// The entries at which pushes cause a rebuild.
const TAGS_MAX: usize = 2560;
/// How long the API server may hold up pushes.
const API_TIME_MAX: Duration = Duration::from_secs(10);
/// The least time between two rebuilds, each of which reads all records.
const REBUILD_INTERVAL: Duration = Duration::from_secs(5);

/// What keeps the ConfigMap equal to the records.
#[derive(Default)]
pub(crate) struct CurrentTags {
    client: OnceLock<Client>,
    /// Held from the write of an entry to that of the record, and during a rebuild.
    pub(crate) writing: Mutex<()>,
    /// The ConfigMap may differ from the records.
    pub(crate) outdated: Notify,
}

fn maps(client: Client) -> Api<ConfigMap> {
    Api::namespaced(client, "kube-system")
}

pub(crate) fn key(repository: &str, tag: &str) -> String {
    let hash = Digest::of(format!("{repository}:{tag}").as_bytes(), None);
    let hash = hash.map(|hash| hash.to_string()).unwrap_or_default();
    hash[hash.len().saturating_sub(KEY_DIGITS)..].to_owned()
}

impl CurrentTags {
    /// Writes the entry of a tag that is about to be pushed.
    pub(crate) async fn record(
        &self,
        repository: &Repository,
        tag: &str,
        digest: &Digest,
    ) -> Result<(), Error> {
        let Some(client) = self.client.get() else { return Ok(()) };
        let entry = json!({"data": {key(&repository.to_string(), tag): digest.to_string()}});
        let (maps, params, patch) = (maps(client.clone()), PatchParams::default(), Patch::Merge(entry));
        let patched = timeout(API_TIME_MAX, maps.patch(NAME, &params, &patch)).await;
        let outcome = match patched {
            Ok(Ok(map)) if map.data().len() <= TAGS_MAX => return Ok(()),
            Ok(Err(error)) if !has_code(&error, 404) => Err(Error::Unrecorded(error.into())),
            Ok(_) => Ok(()),
            Err(elapsed) => Err(Error::Unrecorded(elapsed.into())),
        };
        self.outdated.notify_one();
        outcome
    }
}

impl Registry {
    /// From now on, pushes write the ConfigMap. The future, which never ends, rebuilds it now and when it is outdated.
    pub fn publish_tags(self: Arc<Self>, client: Client) -> BoxFuture<'static, ()> {
        self.tags.client.get_or_init(|| client.clone());
        Box::pin(async move {
            loop {
                let rebuilt = self.clone().rebuild_tags(&client).await;
                if let Err(error) = &rebuilt {
                    tracing::warn!(%error, "failed to publish the registry's tags, retrying");
                }
                tokio::time::sleep(REBUILD_INTERVAL).await;
                if rebuilt.is_ok() {
                    self.tags.outdated.notified().await;
                }
            }
        })
    }

    async fn rebuild_tags(self: Arc<Self>, client: &Client) -> io::Result<()> {
        let (_writing, own) = (self.tags.writing.lock().await, self.clone());
        let table = tokio::task::spawn_blocking(move || own.tag_table(TAGS_KEPT)).await??;
        let (maps, params) = (maps(client.clone()), PostParams::default());
        let write = async {
            match maps.get_opt(NAME).await? {
                Some(map) if map.data().to_map() == table => Ok(map),
                Some(map) => maps.replace(NAME, &params, &map.with(ConfigMap::DATA, table)).await,
                None => maps.create(&params, &ConfigMap::named("", NAME).with(ConfigMap::DATA, table)).await,
            }
        };
        timeout(API_TIME_MAX, write).await?.map(drop).map_err(io::Error::other)
    }

    /// The entries of at most `limit` tags. Namespaces take turns, and within one its repositories, newest tag first.
    /// A damaged record contributes none. It blocks.
    pub(crate) fn tag_table(&self, limit: usize) -> io::Result<BTreeMap<String, String>> {
        let (repositories, mut all) = (self.repositories()?, Vec::new());
        for repository in &repositories {
            let newest = |record: Record| {
                let mut tags = Vec::from_iter(&record.tags);
                tags.sort_by_cached_key(|(_, digest)| std::cmp::Reverse(self.pushed_micros(&record, digest)));
                let entry = |(tag, digest): (&String, &Digest)| {
                    (key(&repository.to_string(), tag), digest.to_string())
                };
                Vec::from_iter(tags.into_iter().take(limit).map(entry))
            };
            let entries = self.read(repository, newest).ok().flatten().unwrap_or_default();
            all.extend(entries.into_iter().enumerate().map(|(rank, entry)| (rank, repository, entry)));
        }
        all.sort_by_key(|(rank, ..)| *rank);
        let all = by_turns(all, |&(_, repository, _)| repository.namespace());
        Ok(all.into_iter().take(limit).map(|(.., entry)| entry).collect())
    }
}

/// What the registry last published about a tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishedTag {
    /// The digest of its manifest or index.
    Current(String),
    /// It was deleted, or is too old for the table.
    Unlisted,
    /// The registry publishes no tags, as that of an earlier release.
    NoTable,
}

/// Looks a tag up in the ConfigMap.
///
/// # Errors
/// The request fails.
pub async fn published_tag(client: Client, repository: &str, tag: &str) -> kube::Result<PublishedTag> {
    let Some(map) = maps(client).get_opt(NAME).await? else { return Ok(PublishedTag::NoTable) };
    let digest = map.data().get(&key(repository, tag)).map(str::to_owned);
    Ok(digest.map_or(PublishedTag::Unlisted, PublishedTag::Current))
}
