//! WireGuard keys.

use crate::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::path::Path;

/// A public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(pub(crate) [u8; 32]);

/// This node's private key.
#[derive(Clone)]
pub(crate) struct Secret(pub(super) [u8; 32]);

impl Secret {
    /// Loads the key from a file, or generates one if the file is missing or invalid. Other nodes then learn the new
    /// one.
    pub(super) fn kept(file: &Path) -> Result<Self, Error> {
        match std::fs::read_to_string(file) {
            Ok(text) => match parse(text.trim()) {
                Some(key) => return Ok(Self(key)),
                None => {
                    tracing::warn!(file = %file.display(), "invalid WireGuard key file, generating a new key")
                }
            },
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io("read", file)(error)),
        }
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| {
            Error::io("read", "random numbers")(std::io::Error::other(
                "the system's random number generator failed",
            ))
        })?;
        let text = format!("{}\n", STANDARD.encode(bytes));
        isopod_pki::write_private(file, text.as_bytes()).map_err(Error::Key)?;
        Ok(Self(bytes))
    }
}

fn parse(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        parse(&text).map(Self).ok_or_else(|| de::Error::custom("invalid WireGuard key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn wireguard_key_is_persisted_privately_and_replaced_if_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let first = Secret::kept(&file).unwrap().0;
        assert_eq!(Secret::kept(&file).unwrap().0, first);
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(&file, "torn").unwrap();
        let second = Secret::kept(&file).unwrap().0;
        assert_ne!(second, first);
        assert_eq!(Secret::kept(&file).unwrap().0, second);
    }
}
