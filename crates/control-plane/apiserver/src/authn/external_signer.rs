//! The client of an external signer of service account tokens (KEP-740), with a cache of its public keys.
//!
//! Keys are fetched when the signer's refresh hint has passed, and when a token names an unknown key. After a failed
//! fetch the previous keys stay valid. As upstream, calls wait for a signer that is not listening, and the signature
//! that it returns is not verified.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use isopod_client::{Clock, SystemClock};
use isopod_pki::jwt::Algorithm;
use isopod_plugin_api::external_jwt::{
    self as api, EmptyRequest, FetchKeysResponse, MetadataResponse, SignJwtRequest, SignJwtResponse,
};
use isopod_plugin_api::{Code, Socket};
use jiff::Timestamp;
use tokio::time::Instant;

use super::keys::{ALGORITHMS, KeyError, KeySet, VerifyingKey};

/// How long the API server waits for the signer at its start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of later calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between attempts to connect.
const CONNECT_RETRY: Duration = Duration::from_millis(100);
/// The time until a failed periodic fetch is repeated.
const FETCH_RETRY: Duration = Duration::from_secs(10);
/// The shortest lifetime that a TokenRequest may ask for, which a signer must therefore support.
const TOKEN_SECONDS_MIN: i64 = 600;
const KEY_ID_BYTES_MAX: usize = 1024;

isopod_metrics::metrics! {
    target = ApiServer;
    FETCHED_AT: Gauge = Alpha(
        "apiserver_externaljwt_fetch_keys_success_timestamp",
        "Time of the last successful FetchKeys call, in seconds since the epoch."
    );
    DATA_TIME: Gauge = Alpha(
        "apiserver_externaljwt_fetch_keys_data_timestamp",
        "The data_timestamp of the last successful FetchKeys call, in seconds since the epoch."
    );
    FETCHES: IntCounterVec =
        Alpha("apiserver_externaljwt_fetch_keys_request_total", "Attempts to fetch the signer's keys.", ["code"]);
    SIGNATURES: IntCounterVec =
        Alpha("apiserver_externaljwt_sign_request_total", "Attempts to have a token signed.", ["code"]);
    CALL_SECONDS: HistogramVec = Alpha(
        "apiserver_externaljwt_request_duration_seconds",
        "Duration of calls to the external signer.",
        ["method", "code"],
        [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0]
    );
}

/// A call to the signer failed, or its response is invalid.
#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    /// The signer is unreachable, or returned an error.
    #[error(transparent)]
    Call(#[from] isopod_plugin_api::Error),
    /// The signer's longest token lifetime, in seconds, is too short.
    #[error("the signer's maximum token lifetime is {0}s, but must be at least {TOKEN_SECONDS_MIN}s")]
    Lifetime(i64),
    /// The refresh hint is not positive.
    #[error("invalid refresh hint ({0}s)")]
    RefreshHint(i64),
    /// No key can verify tokens.
    #[error("the signer has no RSA or ECDSA key")]
    NoKeys,
    /// The time of the keys is missing or out of range.
    #[error("invalid data timestamp")]
    DataTimestamp,
    /// A key ID is empty or too long.
    #[error("a key ID must have 1 to {KEY_ID_BYTES_MAX} bytes")]
    KeyId,
    /// A public key is malformed.
    #[error("failed to parse public key {id:?}: {reason}")]
    Key {
        /// The key's ID.
        id: String,
        /// What is wrong with it.
        reason: isopod_pki::jwt::KeyError,
    },
    /// The header is not base64url, or not JSON with only `alg`, `kid` and `typ`.
    #[error("invalid JWT header: {0}")]
    Header(String),
    /// The header's `typ` is wrong.
    #[error("invalid JWT header: typ is {0:?}, not \"JWT\"")]
    Type(String),
    /// The header's `alg` is not one of service account tokens.
    #[error("invalid JWT header: unsupported signing algorithm {0:?}")]
    Algorithm(String),
    /// The key may only verify earlier tokens.
    #[error("key used for signing JWT (kid: {0}) is excluded from OIDC discovery docs")]
    ExcludedKey(String),
    /// There is no signature.
    #[error("empty signature returned")]
    EmptySignature,
}

/// The `code` label of an attempt.
fn code_of<T>(result: &Result<T, SignerError>) -> String {
    match result {
        Ok(_) => "OK".to_owned(),
        Err(SignerError::Call(error)) => error.code_name(),
        Err(_) => "unknown-non-grpc".to_owned(),
    }
}

/// The result of the last successful fetch.
struct FetchedKeys {
    set: Arc<KeySet>,
    refresh_at: Instant,
}

/// A signer that has responded.
pub struct ExternalSigner {
    socket: Socket,
    token_seconds_max: i64,
    keys: ArcSwap<FetchedKeys>,
    /// Held during a fetch, so that tokens with made-up key IDs cause one call at a time.
    fetching: tokio::sync::Mutex<()>,
    /// The number of fetches that have ended.
    fetches: AtomicU64,
}

impl ExternalSigner {
    /// Waits for the signer at a socket's path, or at an abstract name after `@`, and keeps its keys current until the
    /// result is dropped.
    pub fn connect(endpoint: &str) -> BoxFuture<'static, Result<Arc<Self>, SignerError>> {
        let path = endpoint.strip_prefix('@').map_or_else(|| endpoint.to_owned(), |name| format!("\0{name}"));
        let socket = Socket::new(Path::new(&path));
        Box::pin(async move {
            let keys = fetch_keys(&socket, START_TIMEOUT).await?;
            let metadata: MetadataResponse =
                call(&socket, api::METADATA, &EmptyRequest {}, CALL_TIMEOUT).await?;
            let token_seconds_max = metadata.max_token_expiration_seconds;
            if token_seconds_max < TOKEN_SECONDS_MIN {
                return Err(SignerError::Lifetime(token_seconds_max));
            }
            let refresh_at = keys.refresh_at;
            let signer = Arc::new(Self {
                socket,
                token_seconds_max,
                keys: ArcSwap::from_pointee(keys),
                fetching: tokio::sync::Mutex::default(),
                fetches: AtomicU64::new(0),
            });
            tokio::spawn(refresh_periodically(Arc::downgrade(&signer), refresh_at));
            Ok(signer)
        })
    }

    /// The longest lifetime of a token that it signs, in seconds.
    pub fn token_seconds_max(&self) -> i64 {
        self.token_seconds_max
    }

    /// The cached keys.
    pub(super) fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.keys.load().set)
    }

    /// The time until the keys are fetched again.
    pub(super) fn refresh_in(&self) -> Duration {
        self.keys.load().refresh_at.saturating_duration_since(Instant::now())
    }

    /// The keys, fetched again if none has this ID.
    pub(super) async fn keys_with(&self, id: &str) -> Arc<KeySet> {
        if !self.keys().iter().any(|key| key.id == id) {
            Box::pin(self.refresh()).await;
        }
        self.keys()
    }

    /// Fetches the keys, or waits for the fetch that is running.
    async fn refresh(&self) {
        let ended = self.fetches.load(Ordering::Acquire);
        let _fetching = self.fetching.lock().await;
        if self.fetches.load(Ordering::Acquire) != ended {
            return;
        }
        match fetch_keys(&self.socket, CALL_TIMEOUT).await {
            Ok(mut fetched) => {
                let known = self.keys();
                // The known set remembers the tokens that it has verified.
                if known.iter().eq(fetched.set.iter()) {
                    fetched.set = known;
                }
                self.keys.store(Arc::new(fetched));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to fetch the keys of the external token signer, keeping the last ones");
            }
        }
        self.fetches.fetch_add(1, Ordering::Release);
    }

    /// Returns a token with these claims, which are JSON.
    pub(super) async fn sign(&self, claims: &str) -> Result<String, SignerError> {
        let token = self.signed(URL_SAFE_NO_PAD.encode(claims)).await;
        SIGNATURES.with_label_values(&[code_of(&token)]).inc();
        token
    }

    async fn signed(&self, claims: String) -> Result<String, SignerError> {
        let request = SignJwtRequest { claims };
        let SignJwtResponse { header, signature } =
            call(&self.socket, api::SIGN, &request, CALL_TIMEOUT).await?;
        let id = key_id_of(&header)?;
        let keys = self.keys_with(&id).await;
        if keys.iter().any(|key| key.id == id && !key.is_published) {
            return Err(SignerError::ExcludedKey(id));
        }
        if signature.is_empty() {
            return Err(SignerError::EmptySignature);
        }
        Ok(format!("{header}.{}.{signature}", request.claims))
    }
}

async fn refresh_periodically(signer: Weak<ExternalSigner>, mut at: Instant) {
    loop {
        tokio::time::sleep_until(at).await;
        let Some(signer) = signer.upgrade() else { return };
        signer.refresh().await;
        let (next, now) = (signer.keys.load().refresh_at, Instant::now());
        at = if next > now { next } else { now + FETCH_RETRY };
    }
}

/// Makes a call, for which the signer has until `limit` to start listening.
async fn call<Q, A>(
    socket: &Socket,
    method: &'static str,
    request: &Q,
    limit: Duration,
) -> Result<A, SignerError>
where
    Q: prost::Message,
    A: prost::Message + Default,
{
    let started = Instant::now();
    let is_not_listening = |error: &isopod_plugin_api::Error| {
        error.code == Code::Unavailable && error.message.starts_with("connection error: dial")
    };
    let result = loop {
        match socket.call(method, request, limit.saturating_sub(started.elapsed())).await {
            Err(error) if is_not_listening(&error) && started.elapsed() + 2 * CONNECT_RETRY < limit => {}
            result => break result.map_err(SignerError::Call),
        }
        tokio::time::sleep(CONNECT_RETRY).await;
    };
    CALL_SECONDS
        .with_label_values(&[method, code_of(&result).as_str()])
        .observe(started.elapsed().as_secs_f64());
    result
}

async fn fetch_keys(socket: &Socket, limit: Duration) -> Result<FetchedKeys, SignerError> {
    let fetched = call(socket, api::FETCH_KEYS, &EmptyRequest {}, limit).await.and_then(read_keys);
    FETCHES.with_label_values(&[code_of(&fetched)]).inc();
    let (keys, data_time) = fetched?;
    FETCHED_AT.set(SystemClock.now().as_duration().as_secs_f64());
    DATA_TIME.set(data_time.as_duration().as_secs_f64());
    Ok(keys)
}

/// Validates a response, and returns its keys and their time.
fn read_keys(response: FetchKeysResponse) -> Result<(FetchedKeys, Timestamp), SignerError> {
    let hint = response.refresh_hint_seconds;
    if hint <= 0 {
        return Err(SignerError::RefreshHint(hint));
    }
    let time = response.data_timestamp.filter(|time| time.nanos >= 0);
    let time = time.and_then(|time| Timestamp::new(time.seconds, time.nanos).ok());
    let time = time.ok_or(SignerError::DataTimestamp)?;
    let mut keys = Vec::new();
    for api::Key { key_id: id, key, exclude_from_oidc_discovery } in response.keys {
        check_key_id(&id)?;
        match VerifyingKey::from_spki(&id, &key, !exclude_from_oidc_discovery) {
            Ok(key) => keys.push(key),
            Err(KeyError::InvalidPublicKey(reason)) => return Err(SignerError::Key { id, reason }),
            Err(error) => tracing::warn!(id, %error, "ignoring a key of the external token signer"),
        }
    }
    if keys.is_empty() {
        return Err(SignerError::NoKeys);
    }
    // A longer time could overflow the clock.
    let refresh_in = Duration::from_secs(hint.unsigned_abs().min(u32::MAX.into()));
    Ok((FetchedKeys { set: Arc::new(KeySet::new(keys)), refresh_at: Instant::now() + refresh_in }, time))
}

fn check_key_id(id: &str) -> Result<(), SignerError> {
    if (1..=KEY_ID_BYTES_MAX).contains(&id.len()) { Ok(()) } else { Err(SignerError::KeyId) }
}

/// Validates the encoded header of a new token, and returns its key ID.
fn key_id_of(encoded: &str) -> Result<String, SignerError> {
    #[derive(Default, serde::Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Header {
        alg: String,
        kid: String,
        typ: String,
    }
    let json = URL_SAFE_NO_PAD.decode(encoded).map_err(|error| SignerError::Header(error.to_string()))?;
    // The derived parser would also take a list.
    let header = serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&json)
        .and_then(|fields| serde_json::from_value::<Header>(fields.into()));
    let header = header.map_err(|error| SignerError::Header(error.to_string()))?;
    if header.typ != "JWT" {
        return Err(SignerError::Type(header.typ));
    }
    check_key_id(&header.kid)?;
    if !Algorithm::from_name(&header.alg).is_some_and(|algorithm| ALGORITHMS.contains(&algorithm)) {
        return Err(SignerError::Algorithm(header.alg));
    }
    Ok(header.kid)
}

#[cfg(test)]
mod tests {
    use isopod_pki::key::{PrivateKey, PublicKey};

    use super::*;

    #[test]
    fn a_header_has_exactly_a_type_a_key_id_and_a_known_algorithm() {
        let read =
            |json: &str| key_id_of(&URL_SAFE_NO_PAD.encode(json)).unwrap_or_else(|error| error.to_string());
        let long = format!(r#"{{"alg":"RS256","kid":"{}","typ":"JWT"}}"#, "k".repeat(KEY_ID_BYTES_MAX + 1));
        for (json, want) in [
            (r#"{"alg":"ES512","kid":"my-key","typ":"JWT"}"#, "my-key"),
            (r#"{"alg":"RS256","kid":"k","typ":"JWT","jku":"a"}"#, "unknown field `jku`"),
            (r#"{"alg":"RS256","kid":"k"}"#, "typ is \"\""),
            (r#"{"alg":"RS256","typ":"JWT"}"#, "a key ID must have"),
            (long.as_str(), "a key ID must have"),
            (r#"{"alg":"HS256","kid":"k","typ":"JWT"}"#, "algorithm \"HS256\""),
            (r#"["RS256","k","JWT"]"#, "invalid JWT header"),
        ] {
            assert!(read(json).contains(want), "{json}: {}", read(json));
        }
        assert!(matches!(key_id_of("e30="), Err(SignerError::Header(_))));
    }

    #[tokio::test]
    async fn a_key_set_needs_a_hint_a_time_and_a_usable_key() {
        let pem = rcgen::KeyPair::generate().unwrap().serialize_pem();
        let spki = PrivateKey::from_pem(pem.as_bytes()).unwrap().public().to_spki();
        let read = |change: fn(&mut FetchKeysResponse)| {
            let mut response = FetchKeysResponse {
                keys: vec![api::Key {
                    key_id: "k".into(),
                    key: spki.clone(),
                    exclude_from_oidc_discovery: false,
                }],
                data_timestamp: Some(api::Timestamp { seconds: 1, nanos: 0 }),
                refresh_hint_seconds: i64::MAX,
            };
            change(&mut response);
            read_keys(response).err()
        };
        assert!(read(|_| {}).is_none());
        assert!(matches!(read(|r| r.refresh_hint_seconds = 0), Some(SignerError::RefreshHint(0))));
        assert!(matches!(read(|r| r.data_timestamp = None), Some(SignerError::DataTimestamp)));
        assert!(matches!(read(|r| r.keys.clear()), Some(SignerError::NoKeys)));
        assert!(matches!(read(|r| r.keys[0].key_id.clear()), Some(SignerError::KeyId)));
        assert!(matches!(read(|r| r.keys[0].key.truncate(9)), Some(SignerError::Key { .. })));
        let ed25519 = read(|r| r.keys[0].key = PublicKey::Ed25519(vec![1; 32]).to_spki());
        assert!(matches!(ed25519, Some(SignerError::NoKeys)));
    }
}
