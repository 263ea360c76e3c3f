//! `kube-system/isopod-registry-tags`, from which nodes learn that their build of a tag is old while the registry is down.
//!
//! A push that moves a tag first writes the new digest there. Tags share 4096 keys, so the ConfigMap stays small and forgets
//! nothing. A collision only makes a node refuse a build that is current.

use isopod_client::Api;
use isopod_client::api_error::has_code;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::names::Digest;

const NAME: &str = "isopod-registry-tags";
const KEY_DIGITS: usize = 3;
const VALUE_DIGITS: usize = 16;

fn maps(client: kube::Client) -> Api<ConfigMap> {
    Api::namespaced(client, "kube-system")
}

fn last(digits: usize, digest: &str) -> String {
    digest.get(digest.len().saturating_sub(digits)..).unwrap_or_default().to_owned()
}

fn key(repository: &str, tag: &str) -> String {
    let hash = Digest::of(format!("{repository}:{tag}").as_bytes(), None);
    hash.map(|hash| last(KEY_DIGITS, &hash.to_string())).unwrap_or_default()
}

pub(crate) async fn record(
    client: kube::Client,
    repository: &str,
    tag: &str,
    digest: &Digest,
) -> kube::Result<()> {
    let (maps, params) = (maps(client), PatchParams::default());
    let patch =
        Patch::Merge(json!({"data": {key(repository, tag): last(VALUE_DIGITS, &digest.to_string())}}));
    match maps.patch(NAME, &params, &patch).await {
        Err(error) if has_code(&error, 404) => {}
        patched => return patched.map(drop),
    }
    let metadata = ObjectMeta { name: Some(NAME.to_owned()), ..ObjectMeta::default() };
    match maps.create(&PostParams::default(), &ConfigMap { metadata, ..ConfigMap::default() }).await {
        Err(error) if !has_code(&error, 409) => Err(error),
        _ => maps.patch(NAME, &params, &patch).await.map(drop),
    }
}

/// Whether a push has moved the tag to another manifest than that with `digest`.
///
/// # Errors
/// The request fails.
pub async fn has_tag_moved(
    client: kube::Client,
    repository: &str,
    tag: &str,
    digest: &str,
) -> kube::Result<bool> {
    let moved = maps(client).get_opt(NAME).await?.and_then(|map| map.data).unwrap_or_default();
    Ok(moved.get(&key(repository, tag)).is_some_and(|current| *current != last(VALUE_DIGITS, digest)))
}
