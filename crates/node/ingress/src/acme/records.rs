//! What the issuer stores in `kube-system`, so that it outlives a restart or a change of leader.
//!
//! | object | content |
//! |---|---|
//! | Secret `isopod-acme-account` | the account at each CA, and each unfinished order with its key |
//! | ConfigMap `isopod-acme` | the last failure of each Secret, which `isopod status` shows |
//! | ConfigMap `isopod-acme-challenges` | the answers for the current order |

use super::{NAME, NAMESPACE, challenges};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_client::Api;
use isopod_client::api_error::has_code;
use isopod_ingress_core::acme::schedule::{FAILURES, Failure};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const ACCOUNTS: &str = "isopod-acme-account";

#[derive(Serialize, Deserialize)]
pub(super) struct StoredAccount {
    pub(super) email: String,
    /// The library's JSON, with the account's key.
    pub(super) credentials: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredOrder {
    pub(super) url: String,
    pub(super) account: String,
    pub(super) hosts: BTreeSet<String>,
    /// The CSR and its key, in PEM.
    pub(super) request: String,
    pub(super) key: String,
}

/// Failures by `namespace/name` of their Secret.
pub(super) type Failures = BTreeMap<String, Failure>;

pub(super) struct Records {
    secrets: Api<Secret>,
    maps: Api<ConfigMap>,
}

/// A valid key for a name of any length.
fn key(kind: &str, name: &str) -> String {
    format!("{kind}-{}", &super::secret::digest(name.as_bytes())[..32])
}

fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() }
}

impl Records {
    pub(super) fn new(client: &kube::Client) -> Self {
        Self {
            secrets: Api::namespaced(client.clone(), NAMESPACE),
            maps: Api::namespaced(client.clone(), NAMESPACE),
        }
    }

    pub(super) async fn account(&self, directory: &str) -> kube::Result<Option<StoredAccount>> {
        self.private(&key("account", directory)).await
    }

    pub(super) async fn set_account(&self, directory: &str, account: &StoredAccount) -> kube::Result<()> {
        self.set_private(&key("account", directory), Some(json!(account))).await
    }

    pub(super) async fn order(&self, secret: &str) -> kube::Result<Option<StoredOrder>> {
        self.private(&key("order", secret)).await
    }

    pub(super) async fn set_order(&self, secret: &str, order: Option<&StoredOrder>) -> kube::Result<()> {
        self.set_private(&key("order", secret), order.map(|order| json!(order))).await
    }

    pub(super) async fn failures(&self) -> kube::Result<Failures> {
        let texts = self.maps.get_opt(FAILURES).await?.and_then(|map| map.data).unwrap_or_default();
        let failures = texts.values().filter_map(|text| serde_json::from_str::<Failure>(text).ok());
        Ok(failures.map(|failure| (failure.secret.clone(), failure)).collect())
    }

    pub(super) async fn set_failures(&self, failures: &Failures) -> kube::Result<()> {
        let entry = |failure: &Failure| (key("failure", &failure.secret), json!(failure).to_string());
        self.apply(FAILURES, failures.values().map(entry).collect()).await
    }

    /// Replaces the key authorizations, which are given by their tokens.
    pub(super) async fn set_challenges(&self, answers: BTreeMap<String, String>) -> kube::Result<()> {
        self.apply(challenges::CONFIG_MAP, answers).await
    }

    async fn apply(&self, name: &str, data: BTreeMap<String, String>) -> kube::Result<()> {
        let map = ConfigMap { metadata: named(name), data: Some(data), ..ConfigMap::default() };
        self.maps.patch(name, &PatchParams::apply(NAME).force(), &Patch::Apply(map)).await.map(drop)
    }

    async fn private<T: DeserializeOwned>(&self, key: &str) -> kube::Result<Option<T>> {
        let data = self.secrets.get_opt(ACCOUNTS).await?.and_then(|secret| secret.data?.remove(key));
        Ok(data.and_then(|data| serde_json::from_slice(&data.0).ok()))
    }

    async fn set_private(&self, key: &str, value: Option<serde_json::Value>) -> kube::Result<()> {
        let patch =
            Patch::Merge(json!({"data": {key: value.map(|value| STANDARD.encode(value.to_string()))}}));
        let params = PatchParams::default();
        match self.secrets.patch(ACCOUNTS, &params, &patch).await {
            Err(error) if has_code(&error, 404) => {
                let empty = Secret { metadata: named(ACCOUNTS), ..Secret::default() };
                self.secrets.create(&PostParams::default(), &empty).await?;
                self.secrets.patch(ACCOUNTS, &params, &patch).await.map(drop)
            }
            patched => patched.map(drop),
        }
    }
}
