//! Signs and verifies JSON Web Tokens: compact JWS (RFC 7515), its algorithms (RFC 7518, RFC 8037) and JWKs (RFC 7517).
//!
//! ```
//! use isopod_pki::jwt::{Algorithm, Jws, SigningKey};
//!
//! let key = SigningKey::from_secret(Algorithm::Hs256, b"secret")?;
//! let token = isopod_pki::jwt::sign(&key, r#"{"alg":"HS256"}"#, r#"{"sub":"ann"}"#)?;
//! let jws = Jws::parse(&token)?;
//! assert!(jws.verify(key.verifying_key(), Algorithm::Hs256));
//! assert_eq!(jws.payload()?, br#"{"sub":"ann"}"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The caller chooses the algorithm, and the key must be of that algorithm's type. A token's header can therefore make
//! verification fail, but cannot select `none` or turn a public key into an HMAC secret. Claims are not interpreted
//! here, because etcd, service accounts and OIDC each have their own rules.

#![warn(missing_docs)]

mod algorithm;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod jwk;
mod jws;
mod signing;
#[cfg(test)]
mod tests;
mod verifying;

pub use algorithm::Algorithm;
pub use error::{KeyError, ParseError, SignError};
pub use jwk::{Jwk, parse_key_set};
pub use jws::{Jws, TOKEN_BYTES_MAX, sign, unverified_payload};
pub use signing::SigningKey;
pub use verifying::VerifyingKey;
