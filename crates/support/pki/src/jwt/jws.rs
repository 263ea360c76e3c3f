//! The JWS compact serialization (RFC 7515, section 7.1): `header.payload.signature`, each in base64url.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::jwt::algorithm::Algorithm;
use crate::jwt::error::{ParseError, SignError};
use crate::jwt::signing::SigningKey;
use crate::jwt::verifying::VerifyingKey;

/// Longer tokens are rejected before they are decoded. An OIDC token may list thousands of groups.
pub const TOKEN_BYTES_MAX: usize = 1 << 20;

/// A parsed token. Nothing in it can be trusted until [`Jws::verify`] returns true.
pub struct Jws<'a> {
    header: Value,
    encoded_payload: &'a str,
    /// The encoded header and payload, which the signature covers.
    signing_input: &'a str,
    signature: Vec<u8>,
}

impl<'a> Jws<'a> {
    /// Splits a token and decodes its header and signature.
    ///
    /// # Errors
    /// See [`ParseError`].
    pub fn parse(token: &'a str) -> Result<Jws<'a>, ParseError> {
        let [header, payload, signature] = split(token)?;
        Ok(Jws {
            header: serde_json::from_slice(&decode(header)?).map_err(|_| ParseError::Header)?,
            encoded_payload: payload,
            signing_input: &token[..header.len() + 1 + payload.len()],
            signature: decode(signature)?,
        })
    }

    /// The `alg` header parameter; empty if there is none.
    pub fn algorithm_name(&self) -> &str {
        self.header["alg"].as_str().unwrap_or_default()
    }

    /// The `kid` header parameter; `None` if it is empty or absent.
    pub fn key_id(&self) -> Option<&str> {
        self.header["kid"].as_str().filter(|kid| !kid.is_empty())
    }

    /// Whether the token may have been signed by the key `id`: its `kid` is `id`, empty or absent.
    pub fn matches_key_id(&self, id: &str) -> bool {
        self.key_id().is_none_or(|kid| kid == id)
    }

    /// Whether the header has `crit`. No extension is supported, so such a token never verifies.
    pub fn has_critical_extensions(&self) -> bool {
        self.header.get("crit").is_some()
    }

    /// Decodes the payload, which for a JWT is the claims as JSON.
    ///
    /// # Errors
    /// [`ParseError::Base64`].
    pub fn payload(&self) -> Result<Vec<u8>, ParseError> {
        decode(self.encoded_payload)
    }

    /// Whether the header names `algorithm` and `key` signed the token with it.
    #[must_use]
    pub fn verify(&self, key: &VerifyingKey, algorithm: Algorithm) -> bool {
        self.algorithm_name() == algorithm.name()
            && !self.has_critical_extensions()
            && key.verify(algorithm, self.signing_input.as_bytes(), &self.signature)
    }
}

/// Decodes only the payload, so that the `iss` claim can select the keys to verify the token with.
///
/// # Errors
/// See [`ParseError`].
pub fn unverified_payload(token: &str) -> Result<Vec<u8>, ParseError> {
    let [_, payload, _] = split(token)?;
    decode(payload)
}

/// Creates a token from JSON texts. The header's `alg` must name the key's algorithm.
///
/// # Errors
/// See [`SignError`].
pub fn sign(key: &SigningKey, header: &str, payload: &str) -> Result<String, SignError> {
    let input = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload));
    let signature = key.sign(input.as_bytes())?;
    Ok(format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

fn split(token: &str) -> Result<[&str; 3], ParseError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(ParseError::TooLong);
    }
    let mut parts = token.split('.');
    match [parts.next(), parts.next(), parts.next(), parts.next()] {
        [Some(header), Some(payload), Some(signature), None] => Ok([header, payload, signature]),
        _ => Err(ParseError::PartCount),
    }
}

fn decode(part: &str) -> Result<Vec<u8>, ParseError> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| ParseError::Base64)
}
