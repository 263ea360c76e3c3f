//! Repository names, tags and digests. Each is validated when it is made, since it becomes a path.

use std::fmt;
use std::io::{self, BufRead};

use ring::digest::{Context, SHA256, SHA512};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Clients allow 255 with the host, and a file's name must hold it.
const REPOSITORY_BYTES_MAX: usize = 240;
const TAG_BYTES_MAX: usize = 128;

/// A name such as `team/app`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Repository(String);

impl Repository {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let is_word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_separator =
            |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
        let is_component = |text: &str| {
            text.starts_with(is_word) && text.ends_with(is_word) && text.split(is_word).all(is_separator)
        };
        let is_valid = text.len() <= REPOSITORY_BYTES_MAX && text.split('/').all(is_component);
        is_valid.then(|| Self(text.to_owned())).ok_or(Error::NameInvalid)
    }

    pub(crate) fn file_name(&self) -> String {
        format!("{}.json", self.0.replace('/', "+"))
    }

    pub(crate) fn of_file(name: &str) -> Option<Self> {
        Self::parse(&name.strip_suffix(".json")?.replace('+', "/")).ok()
    }

    /// The namespace whose RoleBindings apply to it: the first of several components.
    pub(crate) fn namespace(&self) -> &str {
        self.0.split_once('/').map_or("", |(first, _)| first)
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `sha256:` or `sha512:`, and the hash in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Digest(String);

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        let is_valid = text.split_once(':').is_some_and(|(algorithm, hex)| {
            matches!((algorithm, hex.len()), ("sha256", 64) | ("sha512", 128))
                && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        });
        is_valid.then_some(Self(text)).ok_or(Error::DigestInvalid("a digest must be SHA-256 or SHA-512"))
    }
}

impl Digest {
    /// The digest of some content: with the algorithm of `like`, or else SHA-256.
    pub(crate) fn of(mut content: impl BufRead, like: Option<&Self>) -> io::Result<Self> {
        let is_long = like.is_some_and(|like| like.0.starts_with("sha512:"));
        let (prefix, algorithm) = if is_long { ("sha512:", &SHA512) } else { ("sha256:", &SHA256) };
        let mut hash = Context::new(algorithm);
        while let piece @ [_, ..] = content.fill_buf()? {
            hash.update(piece);
            let length = piece.len();
            content.consume(length);
        }
        Ok(Self(
            hash.finish().as_ref().iter().fold(prefix.to_owned(), |text, byte| text + &format!("{byte:02x}")),
        ))
    }

    pub(crate) fn file_name(&self) -> String {
        self.0.replacen(':', "-", 1)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What names a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reference {
    Tag(String),
    Digest(Digest),
}

impl Reference {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        if text.contains(':') {
            return text.to_owned().try_into().map(Self::Digest);
        }
        let is_valid = (1..=TAG_BYTES_MAX).contains(&text.len())
            && !text.starts_with(['.', '-'])
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        is_valid
            .then(|| Self::Tag(text.to_owned()))
            .ok_or_else(|| Error::ManifestInvalid("invalid tag".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_leave_the_directory_are_refused() {
        for name in ["a", "team/app.v2", "a__b/c--d"] {
            assert_eq!(Repository::of_file(&Repository::parse(name).unwrap().file_name()).unwrap().0, name);
        }
        for name in
            ["", "..", "a/../b", "/a", "a/", "a..b", "a+b", "A", "a%2fb", "a:5000/b", &"a".repeat(241)]
        {
            assert!(Repository::parse(name).is_err(), "{name}");
        }
        for reference in ["", "..", "a/b", "sha256:../a", &format!("md5:{}", "0".repeat(32))] {
            assert!(Reference::parse(reference).is_err(), "{reference}");
        }
    }

    #[test]
    fn digests_are_those_of_the_standard() {
        let of = |like| Digest::of(io::BufReader::with_capacity(2, &b"abc"[..]), like).unwrap().0;
        assert_eq!(of(None), "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        let long = Digest(format!("sha512:{}", "0".repeat(128)));
        assert!(of(Some(&long)).starts_with("sha512:ddaf35a193617aba"));
    }
}
