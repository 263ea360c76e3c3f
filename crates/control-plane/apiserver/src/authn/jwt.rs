//! The subset of JWT that service account tokens need (RFC 7519, RFC 7515 compact serialization).
//!
//! A token is verified only with a configured key and that key's own algorithm. The header can make verification fail
//! but cannot select another method (no `none`, no public key as a MAC key).

use isopod_api::{Value, json};
use isopod_pki::jwt::Jws;

use super::keys::{KeyError, SigningKey};

/// Creates a signed token.
pub(super) fn sign(key: &SigningKey, claims: &Value) -> Result<String, KeyError> {
    let header = json!({"alg": key.public.algorithm.name(), "kid": key.public.id});
    key.sign(&header.to_string(), &claims.to_string())
}

/// The claims of a token, not verified. The issuer in them selects the authenticator.
pub(super) fn unverified_claims(token: &str) -> Option<Value> {
    serde_json::from_slice(&isopod_pki::jwt::unverified_payload(token).ok()?).ok()
}

/// The ID of the key that a token names.
pub(super) fn key_id(token: &str) -> Option<String> {
    Jws::parse(token).ok()?.key_id().map(str::to_owned)
}
