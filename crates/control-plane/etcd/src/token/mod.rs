//! JWT auth tokens, as with etcd's `--auth-token jwt,…`.
//!
//! A token carries the user, the auth revision at which the password was checked, and an expiry. Any member with the
//! key accepts it, even after a restart, and issuing it writes nothing. As in etcd, it is valid for key requests only
//! until a user or role changes. Unlike in etcd, it becomes invalid for all requests once its user is recreated or
//! changes password.

mod jwt;
mod key;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use isopod_pki::jwt::{Algorithm, KeyError, SignError};

pub(crate) use jwt::Claims;
pub use jwt::{Clock, Jwt};

/// The default lifetime of a JWT, as in etcd.
pub const JWT_TTL: Duration = Duration::from_secs(300);

/// The type of auth token to issue and accept.
#[derive(Clone, Debug, Default)]
pub enum AuthToken {
    /// Random tokens that every member stores.
    #[default]
    Simple,
    /// Signed JWTs.
    Jwt(Arc<Jwt>),
}

/// An invalid token configuration. The first five messages are etcd's.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The option is not `simple`, or `jwt` with pairs of name and value.
    #[error("auth: invalid auth options")]
    Options,
    /// `sign-method` is missing or unknown.
    #[error("auth: invalid auth signature method")]
    Method,
    /// Neither a public nor a private key is given.
    #[error("auth: missing key data")]
    MissingKey,
    /// The keys do not belong together.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    /// A member that only verifies was asked for a token.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// A duration does not parse.
    #[error("ttl {0:?} is not a duration")]
    Ttl(String),
    /// A file cannot be read.
    #[error("failed to read {file}")]
    Read {
        /// The file.
        file: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A key cannot be used.
    #[error("invalid key: {0}")]
    Key(KeyError),
    /// The public key is not of the type that `sign-method` needs.
    #[error("invalid key: not a public key for {0}")]
    PublicKeyType(Algorithm),
    /// A token could not be signed.
    #[error(transparent)]
    Sign(#[from] SignError),
}

/// The parsed value of `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenOptions {
    /// `simple`.
    Simple,
    /// `jwt`, with its options.
    Jwt {
        /// `sign-method`.
        method: Algorithm,
        /// `pub-key`: a file.
        public_key: Option<String>,
        /// `priv-key`: a file.
        private_key: Option<String>,
        /// `ttl`, as it was written.
        ttl: Option<String>,
    },
}

impl TokenOptions {
    /// Parses the flag: a token type, then comma-separated `name=value` options.
    ///
    /// # Errors
    /// [`TokenError::Options`], [`TokenError::Method`].
    pub fn parse(text: &str) -> Result<TokenOptions, TokenError> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut pairs = std::collections::BTreeMap::new();
        for part in parts {
            let (name, value) = part.split_once('=').ok_or(TokenError::Options)?;
            if value.contains('=') || pairs.insert(name, value.to_owned()).is_some() {
                return Err(TokenError::Options);
            }
        }
        match kind {
            "simple" => Ok(TokenOptions::Simple),
            "jwt" => {
                let mut take = |name| pairs.remove(name).filter(|value: &String| !value.is_empty());
                let (public_key, private_key) = (take("pub-key"), take("priv-key"));
                let (ttl, method) = (take("ttl"), take("sign-method"));
                let method =
                    Algorithm::from_name(method.as_deref().unwrap_or_default()).ok_or(TokenError::Method)?;
                if let Some(name) = pairs.keys().next() {
                    tracing::warn!(name, "ignoring unknown --auth-token option");
                }
                Ok(TokenOptions::Jwt { method, public_key, private_key, ttl })
            }
            _ => Err(TokenError::Options),
        }
    }

    /// Loads the keys. `duration` parses durations in flag syntax; `clock` returns Unix time in seconds.
    ///
    /// # Errors
    /// A file cannot be read, or does not contain a key for the algorithm.
    pub fn load(
        self,
        read: impl Fn(&str) -> io::Result<Vec<u8>>,
        duration: impl Fn(&str) -> Option<Duration>,
        clock: Clock,
    ) -> Result<AuthToken, TokenError> {
        let TokenOptions::Jwt { method, public_key, private_key, ttl } = self else {
            return Ok(AuthToken::Simple);
        };
        let file = |path: Option<String>| {
            let read = |path: String| read(&path).map_err(|source| TokenError::Read { file: path, source });
            path.map(read).transpose()
        };
        let ttl = match ttl {
            None => JWT_TTL,
            Some(text) => duration(&text).ok_or(TokenError::Ttl(text))?,
        };
        let (public, private) = (file(public_key)?, file(private_key)?);
        Ok(AuthToken::Jwt(Arc::new(Jwt::new(method, public.as_deref(), private.as_deref(), ttl, clock)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_token_options_parse_as_in_etcd() {
        let refused = |text: &str| TokenOptions::parse(text).expect_err(text).to_string();
        assert_eq!(TokenOptions::parse("simple").ok(), Some(TokenOptions::Simple));
        assert_eq!(refused("other"), "auth: invalid auth options");
        assert_eq!(refused("jwt,pub-key"), "auth: invalid auth options");
        assert_eq!(refused("jwt,ttl=1m,ttl=2m,sign-method=RS256"), "auth: invalid auth options");
        assert_eq!(refused("jwt,pub-key=a=b,sign-method=RS256"), "auth: invalid auth options");
        assert_eq!(refused("jwt,pub-key=a"), "auth: invalid auth signature method");
        assert_eq!(refused("jwt,sign-method=none"), "auth: invalid auth signature method");
        assert!(TokenOptions::parse("jwt,sign-method=ES512").is_ok());
        let options =
            TokenOptions::parse("jwt,pub-key=a,sign-method=EdDSA,ttl=10m,other=x").expect("options");
        let expected = TokenOptions::Jwt {
            method: Algorithm::EdDsa,
            public_key: Some("a".to_owned()),
            private_key: None,
            ttl: Some("10m".to_owned()),
        };
        assert_eq!(options, expected);
        let load = |text: &str| {
            let options = TokenOptions::parse(text).expect("options");
            let read = |path: &str| match path {
                "empty" => Ok(Vec::new()),
                _ => Err(io::ErrorKind::NotFound.into()),
            };
            options.load(read, |_| None, Arc::new(|| 0)).expect_err(text).to_string()
        };
        assert_eq!(load("jwt,sign-method=RS256"), "auth: missing key data");
        assert_eq!(load("jwt,sign-method=RS256,pub-key=empty"), "auth: missing key data");
        assert_eq!(load("jwt,sign-method=HS256,pub-key=empty"), "auth: missing key data");
        assert_eq!(load("jwt,sign-method=RS256,pub-key=none"), "failed to read none");
        assert_eq!(load("jwt,sign-method=RS256,ttl=x"), "ttl \"x\" is not a duration");
    }
}
