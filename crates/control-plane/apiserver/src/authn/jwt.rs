//! The subset of JWT that service account tokens need (RFC 7519, RFC 7515 compact serialization).
//!
//! A token is verified only with a configured key and that key's own algorithm. The header can make verification fail
//! but cannot select another method (no `none`, no public key as a MAC key).

use isopod_api::{Value, json};
use isopod_jwt::Jws;

use super::keys::{KeyError, SigningKey, VerifyingKey};

/// Creates a signed token.
pub(super) fn sign(key: &SigningKey, claims: &Value) -> Result<String, KeyError> {
    let header = json!({"alg": key.public.algorithm.name(), "kid": key.public.id});
    key.sign(&header.to_string(), &claims.to_string())
}

/// The claims of a token, not verified. The issuer in them selects the authenticator.
pub(super) fn unverified_claims(token: &str) -> Option<Value> {
    serde_json::from_slice(&isopod_jwt::unverified_payload(token).ok()?).ok()
}

/// Whether one of the keys signed the token.
pub(super) fn verify<'a>(token: &str, mut keys: impl Iterator<Item = &'a VerifyingKey>) -> bool {
    Jws::parse(token).is_ok_and(|jws| keys.any(|key| key.verifies(&jws)))
}
