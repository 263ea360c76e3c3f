//! What the issuer stores in `kube-system`, so that it outlives a restart or a change of leader.
//!
//! | object | content |
//! |---|---|
//! | Secret `isopod-acme-account` | the account at each CA, and each unfinished order with its key |
//! | ConfigMap `isopod-acme` | the last failure of each Secret, which `isopod status` shows, and the recent orders |
//! | ConfigMap `isopod-acme-challenges` | the answers for the current order |

use super::{NAME, NAMESPACE, challenges};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::View;
use isopod_api::view::core::{ConfigMap, Secret};
use isopod_client::api_error::has_code;
use isopod_client::{Api, Client};
use isopod_ingress_core::acme::budget::Budget;
use isopod_ingress_core::acme::schedule::{FAILURES, Failure};
use isopod_rules::turns::{by_turns, namespace_of};
use kube::api::{Patch, PatchParams, PostParams};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const ACCOUNTS: &str = "isopod-acme-account";
/// The key of the [`Budget`] among the failures.
const ORDERS: &str = "orders";
/// Leaves room for that in a ConfigMap.
const FAILURES_BYTES_MAX: usize = 768 << 10;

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

/// What delays orders.
#[derive(Default)]
pub(super) struct History {
    /// By `namespace/name` of their Secret.
    pub(super) failures: BTreeMap<String, Failure>,
    pub(super) budget: Budget,
}

impl History {
    /// The data of its ConfigMap. The failures that do not fit are those of the namespaces with the most.
    fn data(&self) -> BTreeMap<String, String> {
        let (mut data, mut bytes) =
            (BTreeMap::from([(ORDERS.to_owned(), json!(self.budget).to_string())]), 0);
        for (secret, failure) in by_turns(&self.failures, |(secret, _)| namespace_of(secret)) {
            let (key, text) = (key("failure", secret), json!(failure).to_string());
            bytes += key.len() + text.len();
            if bytes > FAILURES_BYTES_MAX {
                break;
            }
            data.insert(key, text);
        }
        data
    }
}

pub(super) struct Records {
    secrets: Api<Secret>,
    maps: Api<ConfigMap>,
}

/// A valid key for a name of any length.
fn key(kind: &str, name: &str) -> String {
    format!("{kind}-{}", &super::secret::digest(name.as_bytes())[..32])
}

impl Records {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            secrets: Api::namespaced(client.clone(), NAMESPACE),
            maps: Api::namespaced(client.clone(), NAMESPACE),
        }
    }

    pub(super) async fn account(&self, directory: &str) -> kube::Result<Option<StoredAccount>> {
        self.private(&key("account", directory)).await
    }

    pub(super) async fn set_account(&self, directory: &str, account: &StoredAccount) -> kube::Result<()> {
        self.set_private([(key("account", directory), Some(json!(account)))].into()).await
    }

    pub(super) async fn order(&self, secret: &str) -> kube::Result<Option<StoredOrder>> {
        self.private(&key("order", secret)).await
    }

    /// Stores a Secret's order, and removes those of the `superseded` Secrets.
    pub(super) async fn set_order(
        &self,
        secret: &str,
        order: Option<&StoredOrder>,
        superseded: &[&str],
    ) -> kube::Result<()> {
        let removed = superseded.iter().map(|other| (key("order", other), None));
        self.set_private(removed.chain([(key("order", secret), order.map(|order| json!(order)))]).collect())
            .await
    }

    /// `None` if the ConfigMap does not exist.
    pub(super) async fn history(&self) -> kube::Result<Option<History>> {
        let Some(map) = self.maps.get_opt(FAILURES).await? else { return Ok(None) };
        let texts = map.data();
        let failures = texts.iter().filter_map(|(_, text)| serde_json::from_str::<Failure>(text).ok());
        Ok(Some(History {
            failures: failures.map(|failure| (failure.secret.clone(), failure)).collect(),
            budget: texts.get(ORDERS).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default(),
        }))
    }

    pub(super) async fn set_history(&self, history: &History) -> kube::Result<()> {
        self.apply(FAILURES, history.data()).await
    }

    /// Replaces the key authorizations, which are given by their tokens.
    pub(super) async fn set_challenges(&self, answers: BTreeMap<String, String>) -> kube::Result<()> {
        self.apply(challenges::CONFIG_MAP, answers).await
    }

    async fn apply(&self, name: &str, data: BTreeMap<String, String>) -> kube::Result<()> {
        let map = ConfigMap::named("", name).with(ConfigMap::DATA, data);
        self.maps.patch(name, &PatchParams::apply(NAME).force(), &Patch::Apply(map)).await.map(drop)
    }

    async fn private<T: DeserializeOwned>(&self, key: &str) -> kube::Result<Option<T>> {
        let secret = self.secrets.get_opt(ACCOUNTS).await?;
        Ok(secret.and_then(|secret| serde_json::from_slice(&secret.data().get(key)?.decode()).ok()))
    }

    async fn set_private(&self, values: BTreeMap<String, Option<serde_json::Value>>) -> kube::Result<()> {
        let encode = |(key, value): (String, Option<serde_json::Value>)| {
            (key, value.map(|value| STANDARD.encode(value.to_string())))
        };
        let patch = Patch::Merge(json!({"data": BTreeMap::from_iter(values.into_iter().map(encode))}));
        let params = PatchParams::default();
        match self.secrets.patch(ACCOUNTS, &params, &patch).await {
            Err(error) if has_code(&error, 404) => {
                self.secrets.create(&PostParams::default(), &Secret::named("", ACCOUNTS)).await?;
                self.secrets.patch(ACCOUNTS, &params, &patch).await.map(drop)
            }
            patched => patched.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_one_namespace_leave_room_for_those_of_another() {
        let failure = |secret: String| {
            let failure = json!({"secret": secret, "hosts": [], "directory": "", "message": "x".repeat(800),
                "cause": "rejected", "rejections": 1, "outages": 0, "retryAt": "2030-01-01T00:00:00Z"});
            (secret, serde_json::from_value(failure).unwrap())
        };
        let secrets = (0..2000).map(|number| format!("a/{number}")).chain(["z/site".to_owned()]);
        let data = History { failures: secrets.map(failure).collect(), ..History::default() }.data();
        assert!(data.len() < 1000 && data.contains_key(&key("failure", "z/site")));
    }
}
