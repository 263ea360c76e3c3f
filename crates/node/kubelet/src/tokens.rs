//! Pod-bound service account tokens, cached in memory and renewed before they expire.

use std::collections::HashMap;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::authentication::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use isopod_api::view::core::{Pod, PodSpec, ServiceAccount};
use isopod_client::Clock;
use isopod_client::{Api, Client};
use jiff::{SignedDuration, Timestamp};
use kube::api::PostParams;
use parking_lot::Mutex;

/// A token older than this is renewed regardless of its expiry.
const AGE_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The least time between two requests for a token.
const RETRY: SignedDuration = SignedDuration::from_secs(10);
/// The lifetime of a token whose volume sets no `expirationSeconds`.
const LIFE_DEFAULT_SECONDS: i64 = 3600;

/// The cache key of a token.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    uid: String,
    account: String,
    audience: String,
    seconds: i64,
}

/// An issued token.
#[derive(Clone)]
pub(crate) struct CachedToken {
    pub(crate) token: String,
    /// When to renew it.
    pub(crate) renew_at: Timestamp,
    pub(crate) expires: Timestamp,
}

impl CachedToken {
    /// The token to use after its renewal has failed, unless it has expired.
    fn prolonged(self, now: Timestamp) -> Option<Self> {
        let renew_at = now.checked_add(RETRY).ok()?;
        (now < self.expires).then_some(Self { renew_at, ..self })
    }
}

/// Tokens of this node's pods.
pub(crate) struct Tokens {
    client: Client,
    clock: Arc<dyn Clock>,
    held: Mutex<HashMap<Key, CachedToken>>,
}

impl Tokens {
    pub(crate) fn new(client: Client, clock: Arc<dyn Clock>) -> Self {
        Self { client, clock, held: Mutex::default() }
    }

    /// Returns a token for the pod's service account, and when to renew it.
    pub(crate) async fn get(
        &self,
        pod: &Pod,
        audience: &str,
        seconds: Option<i64>,
    ) -> Result<(String, Timestamp), kube::Error> {
        self.held(pod, audience, seconds).await.map(|held| (held.token, held.renew_at))
    }

    /// Returns the cached or a new token, including its expiry. A valid token is kept if its renewal fails.
    pub(crate) async fn held(
        &self,
        pod: &Pod,
        audience: &str,
        seconds: Option<i64>,
    ) -> Result<CachedToken, kube::Error> {
        let account = account_name(pod).to_owned();
        let uid = pod.uid().to_owned();
        let seconds = seconds.unwrap_or(LIFE_DEFAULT_SECONDS);
        let key = Key { uid: uid.clone(), account: account.clone(), audience: audience.to_owned(), seconds };
        let now = self.clock.now();
        let cached = self.held.lock().get(&key).cloned();
        if let Some(held) = cached.as_ref().filter(|h| h.renew_at > now) {
            return Ok(held.clone());
        }
        let namespace = pod.namespace();
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), namespace);
        let bound = BoundObjectReference::default()
            .with(BoundObjectReference::API_VERSION, "v1")
            .with(BoundObjectReference::KIND, "Pod")
            .with(BoundObjectReference::NAME, pod.name())
            .with(BoundObjectReference::UID, uid);
        let mut request = TokenRequest::default()
            .with(TokenRequest::API_VERSION, "authentication.k8s.io/v1")
            .with(TokenRequest::KIND, "TokenRequest");
        request
            .spec_mut()
            .set(TokenRequestSpec::AUDIENCES, (!audience.is_empty()).then_some([audience]))
            .set(TokenRequestSpec::BOUND_OBJECT_REF, bound)
            .set(TokenRequestSpec::EXPIRATION_SECONDS, seconds);
        let answer = api.create_token_request(&account, &PostParams::default(), &request).await;
        let answer = match (answer, cached.and_then(|old| old.prolonged(now))) {
            (Err(error), Some(old)) => {
                let pod = pod.name();
                tracing::warn!(namespace, pod, %error, "failed to renew service account token");
                return Ok(old);
            }
            (answer, _) => answer?,
        };
        let status = answer.status();
        let expires = status.expiration_timestamp().get().unwrap_or(now);
        let renew_at = renew_at(now, expires);
        let held = CachedToken { token: status.token().to_owned(), renew_at, expires };
        self.held.lock().insert(key, held.clone());
        Ok(held)
    }

    /// Forgets the tokens of a pod.
    pub(crate) fn release(&self, uid: &str) {
        self.held.lock().retain(|k, _| k.uid != uid);
    }
}

/// The service account of a pod. A static pod names none.
pub(crate) fn account_name(pod: &Pod) -> &str {
    pod.spec().field(PodSpec::SERVICE_ACCOUNT_NAME).get().unwrap_or("default")
}

/// At 80 % of its lifetime, or after a day.
fn renew_at(now: Timestamp, expires: Timestamp) -> Timestamp {
    let life = expires.duration_since(now);
    let wait = SignedDuration::from_secs(life.as_secs() * 4 / 5).min(AGE_MAX);
    // A token that is already expired when issued must not cause a tight loop.
    now.checked_add(wait.max(RETRY)).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_renewed_at_80_percent_of_its_lifetime_or_after_a_day() {
        let now = Timestamp::UNIX_EPOCH;
        let at = |s: i64| renew_at(now, Timestamp::from_second(s).unwrap()).as_second();
        assert_eq!((at(3600), at(3600 * 24 * 365), at(-5)), (2880, 86400, 10));
    }

    #[test]
    fn a_token_outlasts_failed_renewals_until_it_expires() {
        let at = |s: i64| Timestamp::from_second(s).unwrap();
        let token = CachedToken { token: "t".into(), renew_at: at(80), expires: at(100) };
        let check = |now: i64| token.clone().prolonged(at(now)).map(|kept| kept.renew_at.as_second());
        assert_eq!([check(85), check(100)], [Some(95), None]);
    }
}
