//! Join secrets that an administrator chooses, as with k3s's `--token`.
//!
//! Such a secret exists before the cluster's CA, so it cannot contain the CA's hash. k3s then trusts whichever server
//! answers. Here the secret is stretched into ordinary bootstrap tokens, one for nodes and one for servers, and the
//! server must prove that it has the token before the token is sent (see [`crate::ca_proof`]).
//!
//! Whoever records a join can test guesses offline, at the cost of the stretching for each. Short secrets are therefore
//! refused.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use ring::{hmac, pbkdf2};

use crate::error::{Error, refused};
use crate::token::{ID_BYTES, LETTERS, SECRET_BYTES, Token};

const CHARS_MIN: usize = 16;
/// OWASP's recommendation for PBKDF2 with HMAC-SHA256.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("not zero");
/// Fixed, since both sides know nothing but the secret.
const SALT: &[u8] = b"isopod join secret";
/// Hexadecimal digits before the first dot that mark a mistyped [`Token`].
const HASH_DIGITS_MIN: usize = 32;

/// The value of `--token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinToken {
    /// From `isopod token create`.
    Issued(Token),
    /// The one that the servers were started with.
    Shared(SharedSecret),
}

/// A secret that an administrator chose.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedSecret(String);

/// What may join with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Joiner {
    Node,
    Server,
}

/// A stretched secret.
pub(crate) struct Seed(hmac::Key);

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecret")
    }
}

impl SharedSecret {
    /// Slow by design.
    pub(crate) fn stretch(&self) -> Seed {
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, SALT, self.0.as_bytes(), &mut key);
        Seed(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }
}

impl Seed {
    /// The ID and secret of a bootstrap token. A node's token reveals nothing about a server's.
    pub(crate) fn credentials(&self, joiner: Joiner) -> (String, String) {
        let purpose = match joiner {
            Joiner::Node => "node",
            Joiner::Server => "server",
        };
        (self.text(&format!("{purpose} id"), ID_BYTES), self.text(&format!("{purpose} secret"), SECRET_BYTES))
    }

    /// The lowest digits in base 36 of 128 pseudorandom bits.
    fn text(&self, label: &str, length: usize) -> String {
        let tag = hmac::sign(&self.0, label.as_bytes());
        let bits = tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        let base = LETTERS.len() as u128;
        let numbers = std::iter::successors(Some(u128::from_be_bytes(*bits)), |rest| Some(rest / base));
        numbers.take(length).map(|number| char::from(LETTERS[(number % base) as usize])).collect()
    }
}

/// The password in a token of k3s's long form, `K10HASH::USER:PASSWORD`.
fn k3s_password(text: &str) -> Option<&str> {
    let (_, credentials) = text.strip_prefix("K10")?.split_once("::")?;
    Some(credentials.split_once(':')?.1)
}

impl FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let is_hash =
            |part: &str| part.len() >= HASH_DIGITS_MIN && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        if text.split_once('.').is_some_and(|(first, _)| is_hash(first)) {
            return text.parse().map(Self::Issued);
        }
        let secret = k3s_password(text).unwrap_or(text);
        if secret.chars().count() < CHARS_MIN {
            return Err(refused(format!(
                "not a join token as printed by `isopod token create`, nor a secret of at least {CHARS_MIN} \
                 characters, such as one from `openssl rand -hex 16`"
            )));
        }
        Ok(Self::Shared(SharedSecret(secret.to_owned())))
    }
}

impl JoinToken {
    /// The text that [`FromStr`] reads. It is confidential.
    pub fn expose(&self) -> String {
        match self {
            Self::Issued(token) => token.to_string(),
            Self::Shared(secret) => secret.0.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "correct.horse.battery.staple";

    #[test]
    fn malformed_token_is_not_parsed_as_a_shared_secret() {
        let issued = format!("{}.abcdef.0123456789abcdef", "7".repeat(64));
        assert!(matches!(issued.parse(), Ok(JoinToken::Issued(_))));
        for bad in ["12345", "K10ab::server:short", &issued[2..], &issued[..80]] {
            assert!(bad.parse::<JoinToken>().is_err(), "{bad}");
        }
        for text in [format!("{SECRET}\r\n"), format!("K10{}::server:{SECRET}", "7".repeat(64))] {
            let token: JoinToken = text.parse().unwrap();
            assert_eq!(
                (token.expose().as_str(), format!("{token:?}").as_str()),
                (SECRET, "Shared(SharedSecret)")
            );
        }
    }

    /// Computed with Python's hashlib. Other values would keep nodes from joining servers of another release.
    #[test]
    fn the_derivation_is_stable() {
        let seed = SharedSecret(SECRET.to_owned()).stretch();
        let tokens = [Joiner::Node, Joiner::Server].map(|joiner| seed.credentials(joiner));
        assert_eq!(
            tokens.map(|(id, secret)| format!("{id}.{secret}")),
            ["vxfvv6.sp94pqx8npysnp9u", "yktppn.jyo3e5rzdbb3g1x1"]
        );
    }
}
