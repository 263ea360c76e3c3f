//! Distributed claims (OpenID Connect Core 1.0, section 5.6.2): a verified token names a URL that has its groups.
//!
//! As in upstream, only the claim that is mapped to groups by name is fetched, and aggregated claims are ignored. The
//! response is a JWT of any issuer, which is verified like an ID token. Unlike upstream, the URL must use HTTPS. The
//! request for the claim carries an access token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_api::Value;
use parking_lot::Mutex;

use super::provider::{FetchError, Provider};
use crate::webhook::{CacheKey, ResponseCache};

/// How long a fetched claim is used, which is as long as upstream caches the user of a token.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(10);
/// The number of other issuers whose keys are cached. There is usually one at most.
const ISSUERS_MAX: usize = 16;

/// Why a distributed claim has no value.
#[derive(Debug, thiserror::Error)]
pub(super) enum DistributedError {
    #[error("_claim_names is not an object of strings")]
    Names,
    #[error("no claim sources")]
    NoSources,
    #[error("id token _claim_names contained a source {0} missing in _claims_sources")]
    UnknownSource(String),
    #[error("while getting distributed claim: {0}")]
    Fetch(#[from] FetchError),
    #[error("the distributed claim endpoint did not return a JWT")]
    Malformed,
    #[error("jwt returned by distributed claim endpoint did not contain claim: {0}")]
    Missing(String),
}

/// Where a claim is fetched.
pub(super) struct ClaimSource<'a> {
    pub(super) url: &'a str,
    pub(super) access_token: Option<&'a str>,
}

impl<'a> ClaimSource<'a> {
    /// The source of a claim; `None` if the token has the claim itself, or names no URL for it.
    pub(super) fn of(claims: &'a Value, claim: &str) -> Result<Option<Self>, DistributedError> {
        let names = &claims["_claim_names"];
        if claims.get(claim).is_some() || names.is_null() {
            return Ok(None);
        }
        if !names.as_object().is_some_and(|names| names.values().all(Value::is_string)) {
            return Err(DistributedError::Names);
        }
        let sources = claims["_claim_sources"].as_object().ok_or(DistributedError::NoSources)?;
        let Some(name) = names[claim].as_str() else { return Ok(None) };
        let source = sources.get(name).ok_or_else(|| DistributedError::UnknownSource(name.to_owned()))?;
        let [url, access_token] =
            ["endpoint", "access_token"].map(|key| source[key].as_str().filter(|text| !text.is_empty()));
        Ok(url.map(|url| ClaimSource { url, access_token }))
    }
}

/// The recently fetched claims of one issuer's tokens, and the keys that verify them.
#[derive(Default)]
pub(super) struct ClaimCache {
    claims: ResponseCache<Value>,
    providers: Mutex<Vec<Arc<Provider>>>,
}

impl ClaimCache {
    /// The claim that was recently fetched for an ID token.
    pub(super) fn get(&self, token: &str) -> Option<Value> {
        self.claims.get(CacheKey::new(token), Instant::now())
    }

    pub(super) fn put(&self, token: &str, claim: Value) {
        self.claims.put(CacheKey::new(token), claim, CLAIM_AGE_MAX, Instant::now());
    }

    /// The keys of `issuer`, which is reached in the same way as that of the ID token, `own`.
    pub(super) fn provider(&self, own: &Arc<Provider>, issuer: &str) -> Arc<Provider> {
        let mut providers = self.providers.lock();
        if let Some(known) = providers.iter().chain([own]).find(|known| known.issuer() == issuer) {
            return Arc::clone(known);
        }
        if providers.len() == ISSUERS_MAX {
            providers.remove(0);
        }
        let provider = Arc::new(own.sibling(issuer));
        providers.push(Arc::clone(&provider));
        provider
    }
}
