//! The server's side of [shared secrets](crate::SharedSecret): stores the tokens that they stand for, and proves the CA
//! to their holders.
//!
//! The tokens are in the cluster, so every server honors them, with or without the flags. They do not expire. They end
//! when they are deleted, or when a server starts with another secret in the same flag.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::keys::SHARED_SECRET;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::Secret;
use isopod_api::view::meta::ObjectMeta;
use isopod_backoff::Backoff;
use isopod_client::{Client, Informer, Informers, Scope};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_util::sync::CancellationToken;

use crate::ca_proof::{self, ProofKey};
use crate::error::{Context, Error};
use crate::objects;
use crate::server::settings_path;
use crate::shared_secret::{Joiner, Seed, SharedSecret};
use crate::tokens::{self, GROUP, NAMESPACE, NODE_GROUP, SELECTOR, field};

const TOKEN_FLAG: &str = "token";
const AGENT_TOKEN_FLAG: &str = "agent-token";

/// The shared secrets of one server.
pub struct SharedTokens {
    data_dir: PathBuf,
    /// By flag.
    seeds: Vec<(&'static str, Seed)>,
    /// Set once the API server runs.
    stored: Arc<OnceLock<Informer<Secret>>>,
}

/// The flag that a stored token came from; `None` for any other token.
fn flag_of(secret: &Secret) -> Option<&str> {
    let flag = SHARED_SECRET.get(secret.metadata().labels())?;
    (secret.namespace() == NAMESPACE).then_some(flag)
}

impl SharedTokens {
    /// Nodes and servers may join with `token`, and only nodes with `agent_token`.
    pub fn new(data_dir: &Path, token: Option<&SharedSecret>, agent_token: Option<&SharedSecret>) -> Self {
        let secrets = [(TOKEN_FLAG, token), (AGENT_TOKEN_FLAG, agent_token)];
        let seeds =
            secrets.into_iter().filter_map(|(flag, secret)| Some((flag, secret?.stretch()))).collect();
        Self { data_dir: data_dir.to_owned(), seeds, stored: Arc::default() }
    }

    /// The API server's TLS configuration, changed to answer requests for a proof of its CA.
    pub fn serve_proofs(&self, tls: &ServerConfig) -> Arc<ServerConfig> {
        let mut tls = tls.clone();
        tls.cert_resolver =
            Arc::new(Prover { chain: tls.cert_resolver.clone(), stored: self.stored.clone() });
        Arc::new(tls)
    }

    /// Stores the tokens and updates the bundles of issued ones, retrying until that succeeds, and then waits for `stop`.
    pub fn run(
        self,
        informers: &Informers,
        admin: Client,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let stored = self.stored.get_or_init(|| informers.scoped(Scope::fields(SELECTOR))).clone();
        Box::pin(async move {
            let register = async {
                stored.wait_synced().await;
                let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
                while let Err(error) = self.register(&admin, &stored.store().list()).await {
                    tracing::warn!(
                        error = error.report(),
                        "failed to store the shared join tokens, retrying"
                    );
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            };
            stop.run_until_cancelled(register).await;
            stop.cancelled().await;
        })
    }

    async fn register(&self, client: &Client, stored: &[Arc<Secret>]) -> Result<(), Error> {
        let is_clustered = settings_path(&self.data_dir).exists();
        let mut current = Vec::new();
        for (flag, seed) in &self.seeds {
            current.push(self.store(client, flag, seed, Joiner::Node).await?);
            if *flag == TOKEN_FLAG && is_clustered {
                current.push(self.store(client, flag, seed, Joiner::Server).await?);
            }
        }
        for secret in stored {
            let id = field(secret, "token-id");
            let is_for_servers = is_clustered && field(secret, "auth-extra-groups") == GROUP;
            if is_for_servers && flag_of(secret).is_none() && secret.namespace() == NAMESPACE {
                tokens::update_settings(client, &self.data_dir, secret).await?;
            }
            let Some(flag) = flag_of(secret).filter(|_| !current.contains(&id)) else { continue };
            if self.seeds.iter().any(|(own, _)| *own == flag) {
                tokens::delete(client, &id).await?;
                tracing::info!(id, "deleted the join token of an earlier --{flag}");
            } else if is_for_servers {
                // The keys in its bundle change with a CA rotation, each step of which restarts the servers.
                let token = tokens::with_credentials(&self.data_dir, id, field(secret, "token-secret"))?;
                tokens::grant_bundle(client, &token, secret, &tokens::bundle(&self.data_dir)?).await?;
            }
        }
        Ok(())
    }

    /// Stores one token and returns its ID.
    async fn store(&self, client: &Client, flag: &str, seed: &Seed, joiner: Joiner) -> Result<String, Error> {
        let (id, secret) = seed.credentials(joiner);
        let token = tokens::with_credentials(&self.data_dir, id, secret)?;
        let group = if joiner == Joiner::Server { GROUP } else { NODE_GROUP };
        let mut object = tokens::token_secret(&token, group, &format!("derived from --{flag}"), None)?;
        object.metadata_mut().set(ObjectMeta::LABELS, SHARED_SECRET.entries(flag));
        let applied = objects::apply(client, &object).await.context("failed to write the token's Secret")?;
        if joiner == Joiner::Server {
            tokens::grant_bundle(client, &token, &applied, &tokens::bundle(&self.data_dir)?).await?;
        }
        Ok(token.id)
    }
}

/// Serves the usual chain, with a proof if the client asks for one with a stored token.
struct Prover {
    chain: Arc<dyn ResolvesServerCert>,
    stored: Arc<OnceLock<Informer<Secret>>>,
}

impl std::fmt::Debug for Prover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prover").finish_non_exhaustive()
    }
}

impl Prover {
    fn key(&self, hello: &ClientHello<'_>) -> Option<ProofKey> {
        let request = hello.alpn()?.find_map(ca_proof::request_in)?;
        let secrets = self.stored.get()?.store().list_namespace(NAMESPACE);
        let shared = secrets.iter().filter(|secret| flag_of(secret).is_some());
        shared
            .map(|secret| ProofKey::new(field(secret, "token-secret").as_bytes()))
            .find(|key| key.has_signed(request))
    }
}

impl ResolvesServerCert for Prover {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let key = self.key(&hello);
        let chain = self.chain.resolve(hello)?;
        Some(key.map_or_else(|| chain.clone(), |key| key.staple(&chain)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn shared_token_is_recognized_by_either_spelling_of_its_label() {
        for (key, expected) in [
            ("isopod.io/shared-secret", Some("token")),
            ("isopod.dev/shared-secret", Some("token")),
            ("app", None),
        ] {
            let secret = json!({"metadata": {"namespace": NAMESPACE, "labels": {key: "token"}}});

            assert_eq!(flag_of(secret.view()), expected, "{key}");
        }
    }
}
