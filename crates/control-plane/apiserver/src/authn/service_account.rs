//! Issues service account tokens and validates their signature, lifetime, audience and bound object.
//!
//! Claims match upstream's. A token bound to a pod, Secret or node becomes invalid at most 60 seconds after deletion of
//! the object was requested, and immediately once the object is gone or replaced by another of the same name.
//!
//! A token stops working at its stated expiry time, without upstream's minute of leeway.

use std::sync::Arc;

use isopod_api::identity::UserInfo;
use isopod_api::{Value, json};
use jiff::Timestamp;

use super::binding::bound_user;
use super::external_signer::ExternalSigner;
use super::keys::{KeyError, KeySet, SigningKey, VerifyingKey};
use super::{extended, jwt, legacy_token};
use crate::layers::{AuthenticationError, Objects};

/// The clock skew allowed for the `nbf` and `iat` claims.
const NOT_BEFORE_LEEWAY_SECONDS: i64 = 60;
/// How long clients may cache the public keys of key files.
const KEY_FILES_CACHE_SECONDS: u64 = 3600;

/// What signs and verifies tokens.
enum Keys {
    /// `verifying` starts with the public key of `signing`.
    Files {
        signing: Box<SigningKey>,
        verifying: Arc<KeySet>,
    },
    External(Arc<ExternalSigner>),
}

/// The keys and names of the cluster's token issuer.
pub struct ServiceAccountTokens {
    issuer: String,
    /// Former issuer names, whose tokens are still accepted.
    former: Vec<String>,
    audiences: Vec<String>,
    keys: Keys,
    /// The maximum token lifetime in seconds. Longer requests are shortened to it.
    pub max_seconds: i64,
    /// The URL of the public keys in the discovery document; `None` is `/openid/v1/jwks` under the issuer's URL.
    pub jwks_uri: Option<String>,
}

impl std::fmt::Debug for ServiceAccountTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceAccountTokens").field("issuer", &self.issuer).finish_non_exhaustive()
    }
}

/// An object a token is bound to.
#[derive(Debug, Clone)]
pub(super) struct Bound {
    pub(super) name: String,
    pub(super) uid: String,
}

/// The subject, audiences, lifetime and bound objects of a new token.
#[derive(Debug, Clone)]
pub(super) struct TokenSpec {
    pub(super) namespace: String,
    pub(super) account: Bound,
    pub(super) audiences: Vec<String>,
    pub(super) seconds: i64,
    /// Whether it stays valid after `seconds`, when it should have been refreshed.
    pub(super) extended: bool,
    pub(super) pod: Option<Bound>,
    pub(super) secret: Option<Bound>,
    pub(super) node: Option<Bound>,
}

/// A token that was accepted.
#[derive(Debug)]
pub(super) struct Accepted {
    /// The authenticated user.
    pub(super) user: UserInfo,
    /// The requested audiences that the token is valid for.
    pub(super) audiences: Vec<String>,
    /// Seconds since it should have been replaced.
    pub(super) overdue_seconds: Option<i64>,
    /// The Secret of a legacy token.
    pub(super) secret: Option<TokenSecret>,
}

/// The Secret that holds a legacy token.
#[derive(Debug)]
pub(super) struct TokenSecret {
    pub(super) name: String,
    /// Whether the service account lists it, as it does those that clusters before v1.24 created.
    pub(super) is_generated: bool,
}

impl Accepted {
    /// A token that is neither overdue nor stored in a Secret.
    pub(super) fn new(user: UserInfo, audiences: Vec<String>) -> Accepted {
        Accepted { user, audiences, overdue_seconds: None, secret: None }
    }
}

impl ServiceAccountTokens {
    /// `signing_key_pem` signs; it and `verifying_keys_pem` (public keys) verify. `audiences` are the API server's
    /// own; none means the issuer's name.
    ///
    /// # Errors
    /// When a key cannot be used.
    pub fn new(
        issuer: &str,
        audiences: &[String],
        signing_key_pem: &str,
        verifying_keys_pem: &[String],
    ) -> Result<Self, KeyError> {
        let signing = Box::new(SigningKey::from_pem(signing_key_pem)?);
        let mut verifying = vec![signing.public.clone()];
        for pem in verifying_keys_pem {
            verifying.extend(
                VerifyingKey::all_from_pem(pem)?.into_iter().filter(|key| key.id != signing.public.id),
            );
        }
        Ok(Self::with_keys(
            issuer,
            audiences,
            Keys::Files { signing, verifying: Arc::new(KeySet::new(verifying)) },
        ))
    }

    /// An issuer whose tokens an external signer signs. Only that signer's keys verify tokens.
    pub fn with_signer(issuer: &str, audiences: &[String], signer: Arc<ExternalSigner>) -> Self {
        let mut tokens = Self::with_keys(issuer, audiences, Keys::External(signer));
        tokens.max_seconds = tokens.max_seconds.min(tokens.signer_seconds_max());
        tokens
    }

    fn with_keys(issuer: &str, audiences: &[String], keys: Keys) -> Self {
        let audiences = if audiences.is_empty() { vec![issuer.to_owned()] } else { audiences.to_vec() };
        let max_seconds = i64::from(u32::MAX);
        Self { issuer: issuer.to_owned(), former: Vec::new(), audiences, keys, max_seconds, jwks_uri: None }
    }

    /// Also accepts tokens with these former issuer names.
    #[must_use]
    pub fn also_of(self, former: &[String]) -> Self {
        Self { former: former.to_vec(), ..self }
    }

    /// The `iss` claim of new tokens.
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// All issuer names whose tokens are accepted.
    pub fn issuers(&self) -> Vec<String> {
        std::iter::once(&self.issuer).chain(&self.former).cloned().collect()
    }

    /// Audiences of the API server itself.
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Whether OpenID Connect discovery applies: the issuer is an HTTPS URL without a query or fragment.
    pub fn is_discoverable(&self) -> bool {
        self.issuer.starts_with("https://") && !self.issuer.contains(['?', '#'])
    }

    /// The OpenID Connect discovery document, served at `/.well-known/openid-configuration`.
    pub fn discovery_document(&self) -> Value {
        let keys = self.verifying_keys();
        let mut algorithms: Vec<&str> =
            keys.iter().filter(|key| key.is_published).map(|key| key.algorithm.name()).collect();
        algorithms.sort_unstable();
        algorithms.dedup();
        let below_issuer = || format!("{}/openid/v1/jwks", self.issuer.trim_end_matches('/'));
        json!({
            "issuer": self.issuer,
            "jwks_uri": self.jwks_uri.clone().unwrap_or_else(below_issuer),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": algorithms,
        })
    }

    /// The public keys as a JSON web key set, served at `/openid/v1/jwks` as `application/jwk-set+json`.
    pub fn key_set(&self) -> Value {
        let keys = self.verifying_keys();
        let published: Vec<&Value> =
            keys.iter().filter(|key| key.is_published).map(VerifyingKey::jwk).collect();
        json!({"keys": published})
    }

    /// How long clients may cache the discovery document and the keys.
    pub(crate) fn cache_seconds(&self) -> u64 {
        match &self.keys {
            Keys::Files { .. } => KEY_FILES_CACHE_SECONDS,
            Keys::External(signer) => signer.refresh_in().as_secs(),
        }
    }

    fn verifying_keys(&self) -> Arc<KeySet> {
        match &self.keys {
            Keys::Files { verifying, .. } => Arc::clone(verifying),
            Keys::External(signer) => signer.keys(),
        }
    }

    /// Issues a token.
    pub(super) async fn issue(&self, spec: &TokenSpec, id: &str, now: Timestamp) -> Result<String, KeyError> {
        let now = now.as_second();
        let reference = |bound: &Bound| json!({"name": bound.name, "uid": bound.uid});
        let mut private = json!({"namespace": spec.namespace, "serviceaccount": reference(&spec.account)});
        for (key, bound) in [("pod", &spec.pod), ("secret", &spec.secret)] {
            if let Some(bound) = bound {
                private[key] = reference(bound);
            }
        }
        if let Some(node) = &spec.node {
            private["node"] = json!({"name": node.name});
            if !node.uid.is_empty() {
                private["node"]["uid"] = json!(node.uid);
            }
        }
        if spec.extended {
            private[extended::WARN_AFTER] = json!(now + spec.seconds);
        }
        let extended_seconds = extended::EXTENDED_SECONDS.min(self.signer_seconds_max());
        let claims = json!({
            "aud": spec.audiences,
            "exp": now + if spec.extended { extended_seconds } else { spec.seconds },
            "iat": now,
            "iss": self.issuer,
            "jti": id,
            "kubernetes.io": private,
            "nbf": now,
            "sub": format!("system:serviceaccount:{}:{}", spec.namespace, spec.account.name),
        });
        self.sign(&claims).await
    }

    /// Authenticates a token for these audiences. Returns `None` if it is from another issuer.
    pub(super) async fn authenticate(
        &self,
        token: &str,
        audiences: &[String],
        objects: &dyn Objects,
        now: Timestamp,
    ) -> Result<Option<Accepted>, AuthenticationError> {
        let Some(claims) = jwt::unverified_claims(token) else { return Ok(None) };
        let issuer = claims.get("iss").and_then(Value::as_str);
        if issuer == Some(legacy_token::ISSUER) {
            return self.authenticate_legacy(token, &claims, audiences, objects, now).await.map(Some);
        }
        if !issuer.is_some_and(|name| name == self.issuer || self.former.iter().any(|known| known == name)) {
            return Ok(None);
        }
        self.check_signature(token).await?;
        self.check_times(token, &claims, now)?;
        let for_us = intersection(&claims, audiences);
        if for_us.is_empty() {
            return Err(refused("token audiences are not ours"));
        }
        let user = bound_user(&claims, objects, now).await?;
        Ok(Some(Accepted { overdue_seconds: extended::overdue(&claims, now), ..Accepted::new(user, for_us) }))
    }

    /// Signs claims with the key file, or has the external signer do it.
    pub(super) async fn sign(&self, claims: &Value) -> Result<String, KeyError> {
        match &self.keys {
            Keys::Files { signing, .. } => jwt::sign(signing, claims),
            Keys::External(signer) => Box::pin(signer.sign(&claims.to_string()))
                .await
                .map_err(|error| KeyError::External(error.into())),
        }
    }

    /// The key that signs, unless an external signer has it.
    pub(super) fn signing_key(&self) -> Result<&SigningKey, KeyError> {
        match &self.keys {
            Keys::Files { signing, .. } => Ok(signing),
            Keys::External(_) => Err(KeyError::NoKeyFile),
        }
    }

    /// The longest lifetime of a token that can be signed, in seconds, whatever `max_seconds` says.
    pub(crate) fn signer_seconds_max(&self) -> i64 {
        match &self.keys {
            Keys::Files { .. } => i64::MAX,
            Keys::External(signer) => signer.token_seconds_max(),
        }
    }

    /// Verifies a signature.
    pub(super) async fn check_signature(&self, token: &str) -> Result<(), AuthenticationError> {
        let is_valid = match &self.keys {
            Keys::Files { verifying, .. } => verifying.verifies(token),
            Keys::External(signer) if signer.keys().verifies(token) => true,
            // The signer may have a new key.
            Keys::External(signer) => match jwt::key_id(token) {
                Some(id) => signer.keys_with(&id).await.verifies(token),
                None => false,
            },
        };
        if is_valid { Ok(()) } else { Err(refused("bad signature")) }
    }

    fn check_times(&self, token: &str, claims: &Value, now: Timestamp) -> Result<(), AuthenticationError> {
        let now = now.as_second();
        let time = |claim: &str| claims.get(claim).and_then(Value::as_i64);
        // Tokens of this issuer expire. Those that do not are stored in Secrets and checked against them.
        if time("exp").is_none_or(|end| now >= end) {
            self.verifying_keys().forget(token);
            return Err(refused("token has expired"));
        }
        let start = time("nbf").unwrap_or(0).max(time("iat").unwrap_or(0));
        if now + NOT_BEFORE_LEEWAY_SECONDS < start {
            return Err(refused("token is not valid yet"));
        }
        Ok(())
    }
}

pub(super) fn refused(why: &str) -> AuthenticationError {
    AuthenticationError::new(format!("service account token: {why}"))
}

/// `aud` may be one string or a list of them.
fn intersection(claims: &Value, audiences: &[String]) -> Vec<String> {
    let of_token: Vec<&str> = match claims.get("aud") {
        Some(Value::String(one)) => vec![one],
        Some(Value::Array(many)) => many.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    };
    audiences.iter().filter(|audience| of_token.contains(&audience.as_str())).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authn::tests_support::{Fixed, pki};

    fn tokens(key: &str) -> ServiceAccountTokens {
        ServiceAccountTokens::new("https://kubernetes.default.svc", &[], key, &[]).expect("tokens")
    }

    fn spec() -> TokenSpec {
        let bound = |name: &str, uid: &str| Bound { name: name.into(), uid: uid.into() };
        TokenSpec {
            namespace: "ns".into(),
            account: bound("sa", "1"),
            audiences: vec!["https://kubernetes.default.svc".into()],
            seconds: 600,
            extended: false,
            pod: Some(bound("pod", "2")),
            secret: None,
            node: Some(bound("node", "3")),
        }
    }

    fn objects() -> Fixed {
        let object = |uid: &str| json!({"metadata": {"uid": uid}});
        Fixed::new(&[("serviceaccounts", "ns", "sa", object("1")), ("pods", "ns", "pod", object("2"))])
    }

    async fn verdict(tokens: &ServiceAccountTokens, token: &str, objects: &Fixed, now: Timestamp) -> String {
        match tokens.authenticate(token, tokens.audiences(), objects, now).await {
            Ok(Some(accepted)) => accepted.user.name,
            Ok(None) => "not ours".into(),
            Err(error) => error.to_string().replace("service account token: ", ""),
        }
    }

    #[tokio::test]
    async fn token_validity_period_issuer_and_audience_are_checked() {
        let (pki, now) = pki();
        let tokens = tokens(&pki.service_account_key_pem);
        let token = tokens.issue(&spec(), "id", now).await.expect("token");
        let at = |seconds: i64| Timestamp::from_second(now.as_second() + seconds).expect("in range");
        let name = "system:serviceaccount:ns:sa";
        assert_eq!(verdict(&tokens, &token, &objects(), now).await, name);
        assert_eq!(verdict(&tokens, &token, &objects(), at(599)).await, name);
        assert_eq!(verdict(&tokens, &token, &objects(), at(600)).await, "token has expired");
        assert_eq!(verdict(&tokens, &token, &objects(), at(-61)).await, "token is not valid yet");
        let renamed =
            ServiceAccountTokens::new("https://new", &spec().audiences, &pki.service_account_key_pem, &[]);
        let renamed = renamed.expect("tokens");
        assert_eq!(verdict(&renamed, &token, &objects(), now).await, "not ours");
        let renamed = renamed.also_of(&["https://kubernetes.default.svc".to_owned()]);
        assert_eq!(verdict(&renamed, &token, &objects(), now).await, name);
        let other = tokens.authenticate(&token, &["vault".to_owned()], &objects(), now).await;
        assert!(other.is_err(), "for another audience");
        let accepted = tokens.authenticate(&token, tokens.audiences(), &objects(), now).await;
        let user = accepted.unwrap().unwrap().user;
        assert_eq!(
            user.groups,
            ["system:serviceaccounts", "system:serviceaccounts:ns", "system:authenticated"]
        );
        assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["pod"]);
        assert_eq!(user.extra["authentication.kubernetes.io/credential-id"], ["JTI=id"]);
    }

    #[tokio::test]
    async fn extended_token_is_valid_for_a_year_and_reported_as_overdue() {
        let (pki, now) = pki();
        let tokens = tokens(&pki.service_account_key_pem);
        let token = tokens.issue(&TokenSpec { extended: true, ..spec() }, "id", now).await.expect("token");
        for (after, overdue) in
            [(600, None), (601, Some(1)), (extended::EXTENDED_SECONDS - 1, Some(31_535_399))]
        {
            let then = Timestamp::from_second(now.as_second() + after).expect("in range");
            let accepted = tokens.authenticate(&token, tokens.audiences(), &objects(), then).await;
            assert_eq!(accepted.unwrap().unwrap().overdue_seconds, overdue, "after {after} s");
        }
        let end = Timestamp::from_second(now.as_second() + extended::EXTENDED_SECONDS).expect("in range");
        assert_eq!(verdict(&tokens, &token, &objects(), end).await, "token has expired");
    }

    #[tokio::test]
    async fn bound_token_is_invalid_once_its_pod_or_account_is_gone() {
        let (pki, now) = pki();
        let tokens = tokens(&pki.service_account_key_pem);
        let token = tokens.issue(&spec(), "id", now).await.expect("token");
        let mut objects = objects();
        objects.set("pods", "ns", "pod", Some(json!({"metadata": {"uid": "other"}})));
        assert_eq!(verdict(&tokens, &token, &objects, now).await, "pods \"pod\" is gone or another");
        let deleted = |at: i64| {
            let time = Timestamp::from_second(now.as_second() - at).expect("in range");
            Some(json!({"metadata": {"uid": "2", "deletionTimestamp": time.to_string()}}))
        };
        objects.set("pods", "ns", "pod", deleted(30));
        assert_eq!(verdict(&tokens, &token, &objects, now).await, "system:serviceaccount:ns:sa");
        objects.set("pods", "ns", "pod", deleted(61));
        assert_eq!(verdict(&tokens, &token, &objects, now).await, "pods \"pod\" is gone or another");
        objects.set("pods", "ns", "pod", Some(json!({"metadata": {"uid": "2"}})));
        objects.set("serviceaccounts", "ns", "sa", None);
        assert_eq!(
            verdict(&tokens, &token, &objects, now).await,
            "serviceaccounts \"sa\" is gone or another"
        );
    }

    #[tokio::test]
    async fn forged_and_malformed_tokens_are_refused() {
        use base64::Engine;
        use base64::engine::general_purpose::URL_SAFE_NO_PAD;
        let (pki, now) = pki();
        let tokens = tokens(&pki.service_account_key_pem);
        let token = tokens.issue(&spec(), "id", now).await.expect("token");
        let parts: Vec<&str> = token.split('.').collect();
        let encode = |text: &str| URL_SAFE_NO_PAD.encode(text);
        let mut claims = jwt::unverified_claims(&token).expect("claims");
        claims["sub"] = json!("system:serviceaccount:ns:admin");
        claims["kubernetes.io"]["serviceaccount"] = json!({"name": "admin", "uid": "9"});
        let claims = encode(&claims.to_string());
        let none = encode("{\"alg\":\"none\"}");
        let mac = encode("{\"alg\":\"HS256\"}");
        let critical = encode("{\"alg\":\"ES256\",\"crit\":[\"x\"]}");
        let foreign =
            super::tests::tokens(&signing_key_pem()).issue(&spec(), "id", now).await.expect("token");
        let cases = [
            format!("{}.{claims}.{}", parts[0], parts[2]),
            format!("{none}.{}.", parts[1]),
            format!("{none}.{claims}."),
            format!("{mac}.{}.{}", parts[1], encode("secret")),
            format!("{critical}.{}.{}", parts[1], parts[2]),
            format!("{}.{}.{}", parts[0], parts[1], encode("short")),
            format!("{}AAAA", &token[..token.len() - 4]),
            foreign,
        ];
        for forged in cases {
            assert_eq!(verdict(&tokens, &forged, &objects(), now).await, "bad signature", "{forged}");
        }
        for nonsense in ["", "a.b", "a.b.c.d", "!.!.!", &"x".repeat(20_000)] {
            assert_eq!(verdict(&tokens, nonsense, &objects(), now).await, "not ours", "{nonsense}");
        }
    }

    fn signing_key_pem() -> String {
        pki().0.service_account_key_pem
    }

    #[test]
    fn published_keys_name_the_algorithm() {
        let (pki, _) = pki();
        let tokens = tokens(&pki.service_account_key_pem);
        let set = tokens.key_set();
        assert_eq!(set["keys"][0]["kty"], "EC");
        assert_eq!(set["keys"][0]["alg"], "ES256");
        assert_eq!(set["keys"].as_array().map(Vec::len), Some(1));
        let document = tokens.discovery_document();
        assert_eq!(document["jwks_uri"], "https://kubernetes.default.svc/openid/v1/jwks");
        let same = ServiceAccountTokens::new(
            "i",
            &[],
            &pki.service_account_key_pem,
            std::slice::from_ref(&pki.service_account_public_key_pem),
        );
        assert_eq!(
            same.expect("tokens").key_set()["keys"].as_array().map(Vec::len),
            Some(1),
            "one key, listed once"
        );
    }
}
