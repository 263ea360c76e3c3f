//! Selects the credential provider plugins for an image and caches their responses.
//!
//! A failing plugin yields no credentials and delays a pull by at most its timeout. Concurrent identical requests share
//! one run.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared, join_all};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Pod, ServiceAccount};
use isopod_api::view::{Str, StringMap};
use isopod_client::Api;
use isopod_cri::Reference;
use isopod_cri::v1::AuthConfig;
use jiff::Timestamp;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use super::Context;
use super::plugin::{CacheKeyType, ExecError, Login, Request, Response, invoke};
use super::settings::{CredentialProviders, Provider, TokenAttributes};
use super::{Credential, Keyring, fits, place};
use crate::images::{ImagePullServiceAccount, Source};
use crate::metrics;

/// Why a credential provider returned no credentials.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to get service account {name}: {source}")]
    GetServiceAccount { name: String, source: Box<kube::Error> },
    #[error("failed to get a token of service account {name} for {audience}: {source}")]
    GetToken { name: String, audience: String, source: Box<kube::Error> },
    #[error("the plugin returned the service account token as the password, which requires cacheType Token")]
    TokenAsPassword,
    /// Shared by all pulls that waited for the same run of the plugin.
    #[error(transparent)]
    Exec(#[from] Arc<ExecError>),
}

type PendingResponse = BoxFuture<'static, Result<Arc<Response>, Arc<ExecError>>>;

/// A cache key: the scope (image, registry or global) and the service account.
type Key = (String, String);

/// The global cache scope, which is not a valid image name.
const GLOBAL: &str = "";

/// All plugins of the node.
pub(crate) struct Providers(Vec<Plugin>);

struct Plugin {
    settings: Arc<Provider>,
    program: PathBuf,
    time_limit: Duration,
    known: Mutex<HashMap<Key, CachedResponse>>,
    /// Plugin runs in progress, by image and token.
    asked: Mutex<HashMap<Key, WeakShared<PendingResponse>>>,
}

struct CachedResponse {
    response: Arc<Response>,
    until: Timestamp,
}

/// The service account information that is passed to a plugin.
#[derive(Default)]
struct Account {
    source: Option<ImagePullServiceAccount>,
    token: String,
    annotations: BTreeMap<String, String>,
}

impl Providers {
    pub(crate) fn new(settings: &CredentialProviders) -> Self {
        let plugin = |provider: &Provider| Plugin {
            program: settings.directory.join(&provider.name),
            settings: Arc::new(provider.clone()),
            time_limit: settings.time_limit,
            known: Mutex::default(),
            asked: Mutex::default(),
        };
        Self(settings.providers.iter().map(plugin).collect())
    }

    /// The plugins' credentials for a pod's image, in the order to try them.
    pub(crate) async fn find(&self, cx: &Context<'_>, pod: &Pod, image: &Reference) -> Vec<Credential> {
        let asked = self.0.iter().filter(|plugin| plugin.serves(image));
        let found = join_all(asked.map(|plugin| plugin.credentials(cx, pod, image))).await;
        found.into_iter().flatten().collect()
    }
}

impl Plugin {
    fn serves(&self, image: &Reference) -> bool {
        self.settings.match_images.iter().any(|place| fits(place, image))
    }

    async fn credentials(&self, cx: &Context<'_>, pod: &Pod, image: &Reference) -> Vec<Credential> {
        let found = async {
            let Some(account) = self.account(cx, pod).await? else { return Ok(None) };
            let response = self.response(&image.name(), &image.registry, &account, cx.clock.now()).await?;
            Ok::<_, Error>(Some((response, account.source)))
        };
        match found.await {
            Ok(None) => Vec::new(),
            Ok(Some((response, account))) => {
                let mut keys = Keyring::default();
                keys.add_answer(&response.auth, account.map(Source::Account).as_ref());
                keys.find(image)
            }
            Err(error) => {
                tracing::warn!(
                    plugin = self.settings.name,
                    image = image.name(),
                    %error,
                    "failed to get image credentials from provider plugin"
                );
                Vec::new()
            }
        }
    }

    /// The service account information for this plugin; `None` if the plugin must not run for this pod.
    async fn account(&self, cx: &Context<'_>, pod: &Pod) -> Result<Option<Account>, Error> {
        let Some(wanted) = &self.settings.token_attributes else { return Ok(Some(Account::default())) };
        let name = pod.spec().service_account_name();
        if name.is_empty() {
            // A static pod has no service account.
            return Ok((wanted.require_service_account == Some(false)).then(Account::default));
        }
        let namespace = pod.namespace();
        let accounts: Api<ServiceAccount> = Api::namespaced(cx.client.clone(), namespace);
        let found = accounts
            .get(name)
            .await
            .map_err(|error| Error::GetServiceAccount { name: name.to_owned(), source: error.into() })?;
        let Some(annotations) = annotations(wanted, found.metadata().annotations()) else { return Ok(None) };
        let audience = &wanted.service_account_token_audience;
        let (token, _) = cx.tokens.get(pod, audience, None).await.map_err(|error| Error::GetToken {
            name: name.to_owned(),
            audience: audience.clone(),
            source: error.into(),
        })?;
        let source = ImagePullServiceAccount {
            uid: found.uid().to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        Ok(Some(Account { source: Some(source), token, annotations }))
    }

    /// Returns a cached response, or runs the plugin.
    async fn response(
        &self,
        image: &str,
        registry: &str,
        account: &Account,
        now: Timestamp,
    ) -> Result<Arc<Response>, Error> {
        let is_for_token = self.settings.token_attributes.as_ref().is_some_and(TokenAttributes::is_for_token);
        let whose = account.key(is_for_token);
        let known = |what: &str| {
            let known = self.known.lock();
            let known = known.get(&(what.to_owned(), whose.clone())).filter(|known| known.until > now);
            known.map(|known| known.response.clone())
        };
        if let Some(response) = [image, registry, GLOBAL].into_iter().find_map(known) {
            return Ok(response);
        }
        let response = self.ask(image, account).await?;
        // Another pod of the service account could use the cached token after it is no longer valid.
        let echoes = |login: &Login| !account.token.is_empty() && login.password == account.token;
        if !is_for_token && response.auth.values().any(echoes) {
            return Err(Error::TokenAsPassword);
        }
        let life = response.cache_duration.unwrap_or_else(|| self.settings.lifetime());
        if !life.is_zero() {
            let what = match response.cache_key_type {
                CacheKeyType::Image => image,
                CacheKeyType::Registry => registry,
                CacheKeyType::Global => GLOBAL,
            };
            let until = now.checked_add(life).unwrap_or(Timestamp::MAX);
            let mut known = self.known.lock();
            known.retain(|_, known| known.until > now);
            known.insert((what.to_owned(), whose), CachedResponse { response: response.clone(), until });
        }
        Ok(response)
    }

    /// Runs the plugin, or joins a run in progress for the same request.
    async fn ask(&self, image: &str, account: &Account) -> Result<Arc<Response>, Error> {
        let key = (image.to_owned(), account.key(true));
        let answer: Shared<PendingResponse> = {
            let mut asked = self.asked.lock();
            // Drop runs that have no waiters left.
            asked.retain(|_, answer| answer.upgrade().is_some());
            match asked.get(&key).and_then(WeakShared::upgrade) {
                Some(answer) => answer,
                None => {
                    let answer = self.start(image, account).shared();
                    asked.extend(answer.downgrade().map(|answer| (key, answer)));
                    answer
                }
            }
        };
        Ok(answer.await?)
    }

    fn start(&self, image: &str, account: &Account) -> PendingResponse {
        let (settings, program, limit) = (self.settings.clone(), self.program.clone(), self.time_limit);
        let (image, token, annotations) =
            (image.to_owned(), account.token.clone(), account.annotations.clone());
        Box::pin(async move {
            let request = Request {
                api_version: &settings.api_version,
                kind: "CredentialProviderRequest",
                image: &image,
                service_account_token: &token,
                service_account_annotations: &annotations,
            };
            let began = Instant::now();
            let answer = invoke(&program, &settings, &request, limit).await;
            metrics::credential_provider(&settings.name, began.elapsed(), answer.is_ok());
            answer.map(Arc::new).map_err(Arc::new)
        })
    }
}

impl Account {
    /// The cache key of the service account, optionally including its token.
    fn key(&self, with_token: bool) -> String {
        let source = self.source.as_ref().map(|source| (&source.uid, &source.namespace, &source.name));
        let token = with_token.then(|| format!("{:x}", Sha256::digest(&self.token)));
        serde_json::to_string(&(source, &self.annotations, token)).expect("text becomes JSON")
    }
}

/// The annotations to pass to a plugin. `None` if a required one is missing; the plugin is then not run.
fn annotations(wanted: &TokenAttributes, of_account: &StringMap<Str>) -> Option<BTreeMap<String, String>> {
    let entry = |key: &String| Some((key.clone(), of_account.get(key)?.to_owned()));
    let required = wanted.required_service_account_annotation_keys.iter().map(entry);
    let optional = wanted.optional_service_account_annotation_keys.iter().filter_map(entry);
    required.chain(optional.map(Some)).collect()
}

impl Keyring {
    /// Adds a plugin's credentials, for pods of this service account or for all pods.
    fn add_answer(&mut self, auth: &BTreeMap<String, Login>, source: Option<&Source>) {
        let entry = |(key, login): (&String, &Login)| {
            let auth = AuthConfig {
                username: login.username.clone(),
                password: login.password.clone(),
                ..AuthConfig::default()
            };
            (place(key), Credential { auth, source: source.cloned() })
        };
        self.extend(auth.iter().map(entry));
    }
}
