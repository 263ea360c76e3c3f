//! Imports and exports public keys as JSON Web Keys (RFC 7517; RFC 7518, section 6; RFC 8037, section 2).
//!
//! HMAC secrets (`"kty": "oct"`) are neither imported nor exported, because key sets are public.

use crate::key::{Curve, PublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::jwt::verifying::{KeyMaterial, VerifyingKey};

/// A signature key from a JWK set.
pub struct Jwk {
    /// The `kid` member; empty if there is none.
    pub id: String,
    /// The public key.
    pub key: VerifyingKey,
}

/// Returns the signature keys of a JWK set, skipping those that are malformed, unsupported or for encryption.
pub fn parse_key_set(set: &Value) -> Vec<Jwk> {
    set["keys"].as_array().into_iter().flatten().filter_map(parse_key).collect()
}

fn parse_key(jwk: &Value) -> Option<Jwk> {
    if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
        return None;
    }
    // Padding is not allowed, but is tolerated.
    let member = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
    let key = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
        ("RSA", _) => PublicKey::rsa(&member("n")?, &member("e")?),
        ("EC", Some(name)) => {
            let curve = Curve::ALL.into_iter().find(|curve| curve.name() == name)?;
            let coordinate = |name| member(name).filter(|bytes| bytes.len() == curve.coordinate_bytes());
            PublicKey::Ecdsa(curve, [vec![4], coordinate("x")?, coordinate("y")?].concat())
        }
        ("OKP", Some("Ed25519")) => PublicKey::Ed25519(member("x")?),
        _ => return None,
    };
    Some(Jwk { id: jwk["kid"].as_str().unwrap_or_default().to_owned(), key: VerifyingKey::from(key) })
}

impl VerifyingKey {
    /// The JWK members that describe the key, starting with `kty`. Empty for an HMAC secret.
    pub fn jwk_members(&self) -> Vec<(&'static str, String)> {
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let KeyMaterial::Public(key) = &self.0 else { return Vec::new() };
        match key {
            PublicKey::Rsa { modulus, exponent } => {
                vec![("kty", "RSA".into()), ("n", encode(modulus)), ("e", encode(exponent))]
            }
            PublicKey::Ecdsa(curve, point) => {
                let (x, y) = point[1..].split_at(curve.coordinate_bytes());
                vec![("kty", "EC".into()), ("crv", curve.name().into()), ("x", encode(x)), ("y", encode(y))]
            }
            PublicKey::Ed25519(key) => {
                vec![("kty", "OKP".into()), ("crv", "Ed25519".into()), ("x", encode(key))]
            }
        }
    }
}
