//! OIDC discovery and signing key retrieval.
//!
//! Keys are fetched when the first token arrives, so the issuer may run on the cluster itself. They are refreshed when
//! a token names an unknown key, and after an hour. Forged tokens trigger at most one fetch every few seconds, and an
//! unresponsive issuer does not delay tokens whose key is cached.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use http::header::AUTHORIZATION;
use http::{Method, StatusCode};
use isopod_client::{Clock, SystemClock};
use isopod_http_connection::client::{self, Client, Dialer, Proxies, Request, Settings};
use isopod_pki::jwt::{Algorithm, Jwk, Jws, ParseError};
use rustls::ClientConfig;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::metrics::KeyFetches;
use crate::egress::Egress;

/// The timeout for requests to an issuer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// The minimum interval between key fetches.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// How long keys are cached before a refresh, so that keys that an issuer revokes stop working.
const KEYS_AGE_MAX: Duration = Duration::from_secs(60 * 60);

/// Keys, and when they were fetched.
type CachedKeys = (Vec<Jwk>, Option<Instant>);

/// Why a token's signature is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum SignatureError {
    #[error("malformed jwt")]
    Malformed(#[from] ParseError),
    #[error("oidc: id token signed with unsupported algorithm, expected {expected:?} got {actual:?}")]
    Algorithm { expected: Vec<String>, actual: String },
    #[error("failed to verify signature: failed to verify id token signature")]
    Invalid,
    #[error("authenticator not initialized")]
    NotInitialized,
    #[error("fetching keys {0}")]
    Fetch(FetchError),
}

/// A failure to fetch an issuer's discovery document or keys.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Request(#[from] client::Error),
    #[error("{url}: {error}")]
    Url { url: String, error: client::UrlError },
    #[error("{url}: no response within {TIMEOUT:?}")]
    Timeout { url: String },
    #[error("{url}: {status}")]
    Status { url: String, status: StatusCode },
    #[error("{url}: {error}")]
    Json { url: String, error: serde_json::Error },
    #[error(
        "oidc: issuer did not match the issuer returned by provider, expected {expected:?} got {actual:?}"
    )]
    IssuerMismatch { expected: String, actual: String },
    #[error("the discovery document has no jwks_uri")]
    NoJwksUri,
}

/// Fetches and caches an issuer's signing keys.
pub(super) struct Provider {
    issuer: String,
    discovery: String,
    algorithms: Vec<String>,
    client: Client,
    cached: ArcSwap<CachedKeys>,
    /// When keys were last fetched. Locked during a fetch.
    last_fetch: Mutex<Option<Instant>>,
    fetches: parking_lot::Mutex<KeyFetches>,
}

fn well_known(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

impl Provider {
    /// `discovery` overrides the URL of the discovery document. Only `algorithms` are accepted. With `egress`, the
    /// issuer is reached as endpoints in the cluster are, and not through the proxy of the environment.
    pub(super) fn new(
        issuer: &str,
        discovery: Option<&str>,
        trust: &Arc<ClientConfig>,
        egress: Option<&Egress>,
        algorithms: Vec<String>,
    ) -> Provider {
        let client = Client::new(Settings {
            tls: Some(Arc::clone(trust)),
            https_only: true,
            proxies: if egress.is_some() { Proxies::default() } else { Proxies::of_process().clone() },
            dialer: egress.map(|egress| Arc::new(egress.clone()) as Arc<dyn Dialer>),
            user_agent: "kube-apiserver",
            ..Settings::default()
        });
        Provider {
            issuer: issuer.to_owned(),
            discovery: discovery.map_or_else(|| well_known(issuer), str::to_owned),
            algorithms,
            client,
            cached: ArcSwap::default(),
            last_fetch: Mutex::default(),
            fetches: parking_lot::Mutex::default(),
        }
    }

    /// A provider for the same issuer, outside the cluster, with other TLS settings.
    pub(super) fn trusting(&self, trust: &Arc<ClientConfig>) -> Provider {
        Self::new(&self.issuer, Some(&self.discovery), trust, None, self.algorithms.clone())
    }

    /// A provider for another issuer with the same TLS settings and algorithms.
    pub(super) fn sibling(&self, issuer: &str) -> Provider {
        Provider {
            issuer: issuer.to_owned(),
            discovery: well_known(issuer),
            algorithms: self.algorithms.clone(),
            client: self.client.clone(),
            cached: ArcSwap::default(),
            last_fetch: Mutex::default(),
            fetches: parking_lot::Mutex::default(),
        }
    }

    pub(super) fn fetches(&self) -> KeyFetches {
        self.fetches.lock().clone()
    }

    pub(super) fn issuer(&self) -> &str {
        &self.issuer
    }

    /// Verifies the token's signature.
    pub(super) async fn verify(self: &Arc<Self>, token: &str) -> Result<(), SignatureError> {
        let jws = Jws::parse(token)?;
        let name = jws.algorithm_name();
        let allowed = !jws.has_critical_extensions() && self.algorithms.iter().any(|allowed| allowed == name);
        let Some(algorithm) = Algorithm::from_name(name).filter(|_| allowed) else {
            return Err(SignatureError::Algorithm {
                expected: self.algorithms.clone(),
                actual: name.to_owned(),
            });
        };
        let verifies = |(keys, _): &CachedKeys| {
            keys.iter().any(|jwk| jws.matches_key_id(&jwk.id) && jws.verify(&jwk.key, algorithm))
        };
        let cached = self.cached.load_full();
        if verifies(&cached) {
            let is_old = cached.1.is_none_or(|at| at.elapsed() >= KEYS_AGE_MAX);
            // Refresh in the background, so that an unavailable issuer does not lock out its users.
            if is_old && self.last_fetch.try_lock().is_ok() {
                let provider = Arc::clone(self);
                tokio::spawn(async move { provider.refresh(&cached).await });
            }
            return Ok(());
        }
        self.refresh(&cached).await?;
        if verifies(&self.cached.load()) {
            return Ok(());
        }
        Err(SignatureError::Invalid)
    }

    /// Fetches the keys, unless they have changed since `seen` or were fetched very recently.
    async fn refresh(&self, seen: &Arc<CachedKeys>) -> Result<(), SignatureError> {
        let mut last_fetch = self.last_fetch.lock().await;
        if !Arc::ptr_eq(seen, &self.cached.load()) {
            return Ok(());
        }
        if last_fetch.is_some_and(|at| at.elapsed() < FETCH_INTERVAL_MIN) {
            return match seen.1 {
                Some(_) => Ok(()),
                None => Err(SignatureError::NotInitialized),
            };
        }
        let keys = self.fetch().await;
        *last_fetch = Some(Instant::now());
        match keys {
            Ok(keys) => {
                self.cached.store(Arc::new((keys, Some(Instant::now()))));
                Ok(())
            }
            Err(error) => {
                tracing::warn!(issuer = self.issuer, %error, "failed to fetch OIDC signing keys");
                Err(SignatureError::Fetch(error))
            }
        }
    }

    async fn fetch(&self) -> Result<Vec<Jwk>, FetchError> {
        let document = self.get(&self.discovery).await?;
        let named = document["issuer"].as_str().unwrap_or_default();
        if named != self.issuer {
            return Err(FetchError::IssuerMismatch {
                expected: self.issuer.clone(),
                actual: named.to_owned(),
            });
        }
        let keys = document["jwks_uri"].as_str().ok_or(FetchError::NoJwksUri)?;
        let body = self.download(keys, None).await;
        self.fetches.lock().record(body.as_deref().ok(), SystemClock.now());
        let set = serde_json::from_slice(&body?)
            .map_err(|error| FetchError::Json { url: keys.to_owned(), error })?;
        Ok(isopod_pki::jwt::parse_key_set(&set))
    }

    async fn get(&self, url: &str) -> Result<Value, FetchError> {
        let body = self.download(url, None).await?;
        serde_json::from_slice(&body).map_err(|error| FetchError::Json { url: url.to_owned(), error })
    }

    /// The body of a successful GET. A redirect to another server does not get the bearer token.
    pub(super) async fn download(&self, url: &str, token: Option<&str>) -> Result<Vec<u8>, FetchError> {
        let parsed = url.parse().map_err(|error| FetchError::Url { url: url.to_owned(), error })?;
        let mut request = Request::new(Method::GET, parsed);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, &format!("Bearer {token}"))?;
        }
        let download = async {
            let mut response = self.client.follow(request).await?;
            if !response.status.is_success() {
                return Err(FetchError::Status { url: url.to_owned(), status: response.status });
            }
            Ok(Vec::from(response.bytes(RESPONSE_BYTES_MAX).await?))
        };
        let downloaded = tokio::time::timeout(TIMEOUT, download).await;
        downloaded.map_err(|_| FetchError::Timeout { url: url.to_owned() })?
    }
}
