//! Loads keys in the formats that etcd accepts: PEM for signatures, raw bytes for HMAC.

use isopod_pki::jwt::{Algorithm, KeyError, SigningKey, VerifyingKey};

use super::TokenError;

/// The configured keys. Without a private key, a member can only verify tokens.
pub(super) struct TokenKeys {
    pub(super) verifying: VerifyingKey,
    pub(super) signing: Option<SigningKey>,
}

impl TokenKeys {
    /// Takes the contents of the key files. An empty file counts as absent.
    pub(super) fn load(
        algorithm: Algorithm,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<TokenKeys, TokenError> {
        let public = public.filter(|content| !content.is_empty() && !algorithm.is_hmac());
        let private = private.filter(|content| !content.is_empty());
        let load_private = if algorithm.is_hmac() { SigningKey::from_secret } else { SigningKey::from_pem };
        let signing =
            private.map(|content| load_private(algorithm, content)).transpose().map_err(TokenError::Key)?;
        let public = public.map(|pem| public_key(algorithm, pem)).transpose()?;
        let verifying = match (signing.as_ref().map(SigningKey::verifying_key), public) {
            (Some(derived), Some(public)) if derived.to_spki() != public.to_spki() => {
                return Err(TokenError::KeyMismatch);
            }
            (Some(derived), _) => derived.clone(),
            (None, public) => public.ok_or(TokenError::MissingKey)?,
        };
        Ok(TokenKeys { verifying, signing })
    }
}

fn public_key(algorithm: Algorithm, pem: &[u8]) -> Result<VerifyingKey, TokenError> {
    match VerifyingKey::from_pem(pem) {
        Ok(key) if key.supports(algorithm) => Ok(key),
        Ok(_) | Err(KeyError::UnsupportedCurve | KeyError::UnsupportedType) => {
            Err(TokenError::PublicKeyType(algorithm))
        }
        Err(error) => Err(TokenError::Key(error)),
    }
}
