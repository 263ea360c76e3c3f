//! Join tokens: `AUTHORITY.ID.SECRET`.
//!
//! The first part is the SHA-256 of the cluster's serving CA, with which the joining server authenticates the cluster.
//! The rest is a Kubernetes bootstrap token, with which the cluster authenticates the joining server. The secret also
//! encrypts the join bundle, so that reading Secrets without having the token reveals nothing.

use isopod_pki::tls::certificates;
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;
use std::str::FromStr;

use crate::error::{Context, Error, refused};
use crate::seal::SealingKey;

pub(crate) const ID_BYTES: usize = 6;
pub(crate) const SECRET_BYTES: usize = 16;
pub(crate) const LETTERS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";

/// A join token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    authority: [u8; 32],
    /// The public part, which names the token.
    pub id: String,
    secret: String,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The secret stays out of logs.
        write!(f, "Token({})", self.id)
    }
}

fn hash(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Uniformly random letters and digits.
fn random_text(length: usize) -> Result<String, Error> {
    let random = SystemRandom::new();
    let mut text = String::with_capacity(length);
    while text.len() < length {
        let mut byte = [0];
        random.fill(&mut byte).ok().context("failed to generate random bytes")?;
        // Rejection sampling: bytes beyond the largest multiple of 36 would bias the result.
        if byte[0] < 252 {
            text.push(char::from(LETTERS[usize::from(byte[0]) % LETTERS.len()]));
        }
    }
    Ok(text)
}

impl Token {
    /// The token with these credentials for the cluster with this CA certificate, in DER.
    pub(crate) fn new(authority: &[u8], id: String, secret: String) -> Self {
        Token { authority: hash(authority), id, secret }
    }

    /// A random ID and secret.
    pub(crate) fn random_credentials() -> Result<(String, String), Error> {
        Ok((random_text(ID_BYTES)?, random_text(SECRET_BYTES)?))
    }

    /// The Kubernetes bootstrap token, for the Authorization header.
    pub(crate) fn bearer(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// The secret alone.
    pub(crate) fn secret(&self) -> &str {
        &self.secret
    }

    /// The hash of the CA certificate.
    pub(crate) fn authority(&self) -> &[u8] {
        &self.authority
    }

    /// Whether a DER certificate matches the token's CA hash.
    pub(crate) fn is_authority(&self, certificate: &[u8]) -> bool {
        hash(certificate) == self.authority
    }

    /// Checks a CA bundle, in PEM, against the token's CA hash.
    ///
    /// # Errors
    /// The bundle is invalid, or no certificate in it matches.
    pub fn check_authority(&self, pem: &str) -> Result<(), Error> {
        let found = certificates(pem).context("invalid serving CA certificate")?;
        if !found.iter().any(|certificate| self.is_authority(certificate)) {
            return Err(refused("the token was issued for a different CA"));
        }
        Ok(())
    }

    fn key(&self) -> Result<SealingKey, Error> {
        SealingKey::new(self.secret.as_bytes(), "isopod join bundle", &self.id)
    }

    /// Encrypts data with a key derived from the token.
    pub(crate) fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        self.key()?.seal(plain)
    }

    /// Decrypts data from [`Token::seal`].
    pub(crate) fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        self.key()?.open(sealed).context("the join bundle is not encrypted with this token")
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.authority {
            write!(f, "{byte:02x}")?;
        }
        write!(f, ".{}.{}", self.id, self.secret)
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let plain = |part: &str, length: usize| {
            part.len() == length && part.bytes().all(|byte| LETTERS.contains(&byte))
        };
        let none = || refused("not a join token as printed by `isopod token create`");
        let [authority, id, secret] = parts[..] else { return Err(none()) };
        if authority.len() != 64 || !plain(id, ID_BYTES) || !plain(secret, SECRET_BYTES) {
            return Err(none());
        }
        let mut bytes = [0; 32];
        for (byte, at) in bytes.iter_mut().zip((0..64).step_by(2)) {
            let digits = authority.get(at..at + 2).context("the CA hash is not hexadecimal")?;
            *byte = u8::from_str_radix(digits, 16).context("the CA hash is not hexadecimal")?;
        }
        Ok(Token { authority: bytes, id: id.to_owned(), secret: secret.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token { authority: [7; 32], id: "abcdef".into(), secret: "0123456789abcdef".into() }
    }

    #[test]
    fn token_round_trips_as_text_and_malformed_text_is_refused() {
        let text = token().to_string();
        assert_eq!(text.parse::<Token>().expect("a token"), token());
        assert!(!format!("{:?}", token()).contains("0123456789"));
        for bad in
            ["", "a.b", "x.abcdef.0123456789abcdef", &text[2..], &text.replace("abcdef", "ABCDEF"), "é.é.é"]
        {
            assert!(bad.parse::<Token>().is_err(), "{bad}");
        }
        let strange = format!("{}é.abcdef.0123456789abcdef", "0".repeat(62));
        assert!(strange.parse::<Token>().is_err());
    }

    #[test]
    fn sealed_data_decrypts_only_with_the_same_token() {
        let sealed = token().seal(b"keys").expect("sealed");
        assert!(!sealed.windows(4).any(|part| part == b"keys"));
        assert_eq!(token().open(&sealed).expect("opened"), b"keys");
        let other = Token { secret: "0123456789abcdeg".into(), ..token() };
        assert!(other.open(&sealed).is_err());
        let mut damaged = sealed.clone();
        damaged[ring::aead::NONCE_LEN] ^= 1;
        assert!(token().open(&damaged).is_err());
        assert!(token().open(b"short").is_err());
        assert_ne!(token().seal(b"keys").expect("sealed"), sealed, "a nonce is used once");
    }
}
