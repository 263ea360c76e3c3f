//! Parses image references as Docker, containerd and the kubelet do: `busybox` is `docker.io/library/busybox:latest`.
//!
//! Rules and messages match `ParseNormalizedNamed` of distribution/reference.

use std::fmt;

/// The registry of references that name none.
const DEFAULT_REGISTRY: &str = "docker.io";
/// An older name of that registry, which is still in use.
const LEGACY_REGISTRY: &str = "index.docker.io";
/// The namespace of single-component names in that registry.
const OFFICIAL: &str = "library";
/// Longest repository, without its registry.
const REPOSITORY_BYTES_MAX: usize = 255;
/// The minimum length of a digest, for any algorithm.
const DIGEST_DIGITS_MIN: usize = 32;

/// Why a string is not a valid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// The syntax is invalid.
    #[error("invalid reference format")]
    Format,
    /// The repository has upper-case letters.
    #[error("invalid reference format: repository name ({0}) must be lowercase")]
    Uppercase(String),
    /// The name is indistinguishable from an image ID.
    #[error("invalid repository name ({0}), cannot specify 64-byte hexadecimal strings")]
    Identifier(String),
    /// The repository is too long.
    #[error("repository name must not be more than {REPOSITORY_BYTES_MAX} characters")]
    TooLong,
    /// The digest is of an unknown algorithm.
    #[error("unsupported digest algorithm")]
    DigestAlgorithm,
    /// The digest has the wrong length for its algorithm.
    #[error("invalid checksum digest length")]
    DigestLength,
    /// The digest has other characters than lower-case hexadecimal digits.
    #[error("invalid checksum digest format")]
    DigestFormat,
}

/// A normalized image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// Host of the registry, with the port if one was given.
    pub registry: String,
    /// Path in the registry.
    pub repository: String,
    /// The tag; `latest` if neither a tag nor a digest was given.
    pub tag: Option<String>,
    /// The digest, `<algorithm>:<hex>`.
    pub digest: Option<String>,
}

impl Reference {
    /// Parses and normalizes a reference.
    pub fn parse(name: &str) -> Result<Self, ReferenceError> {
        if name.len() == 64 && name.bytes().all(is_hex) {
            return Err(ReferenceError::Identifier(name.to_owned()));
        }
        let (registry, rest) = split_registry(name);
        let repository = rest.split(':').next().unwrap_or_default();
        if repository.to_lowercase() != repository {
            return Err(ReferenceError::Uppercase(repository.to_owned()));
        }
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (rest.as_str(), None),
        };
        let (repository, tag) = match rest.split_once(':') {
            Some((repository, tag)) => (repository, Some(tag)),
            None => (rest, None),
        };
        if !is_registry(registry)
            || !repository.split('/').all(is_path_component)
            || !tag.is_none_or(is_tag)
            || !digest.is_none_or(looks_like_digest)
        {
            return Err(ReferenceError::Format);
        }
        if repository.len() > REPOSITORY_BYTES_MAX {
            return Err(ReferenceError::TooLong);
        }
        digest.map_or(Ok(()), check_digest)?;
        let latest = (digest.is_none()).then_some("latest");
        Ok(Self {
            registry: registry.to_owned(),
            repository: repository.to_owned(),
            tag: tag.or(latest).map(str::to_owned),
            digest: digest.map(str::to_owned),
        })
    }

    /// Registry and repository.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// The canonical name of the image. With a digest the tag is omitted, because it may have moved to another image.
    pub fn canonical(&self) -> String {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => format!("{}@{digest}", self.name()),
            (None, tag) => format!("{}:{}", self.name(), tag.as_deref().unwrap_or("latest")),
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

/// Splits a name into its registry and the rest, with the repository normalized.
fn split_registry(name: &str) -> (&str, String) {
    let (registry, rest) = match name.split_once('/') {
        Some((LEGACY_REGISTRY, rest)) => (DEFAULT_REGISTRY, rest),
        // Namespaces in the default registry are lower-case, so a component with upper-case letters is a host.
        Some((first, rest))
            if first == "localhost" || first.contains(['.', ':']) || first.to_lowercase() != first =>
        {
            (first, rest)
        }
        _ => (DEFAULT_REGISTRY, name),
    };
    if registry == DEFAULT_REGISTRY && !rest.contains('/') {
        return (registry, format!("{OFFICIAL}/{rest}"));
    }
    (registry, rest.to_owned())
}

fn is_hex(byte: u8) -> bool {
    byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte)
}

/// A host name or an address, perhaps with a port.
fn is_registry(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => !address.is_empty() && address.bytes().all(|b| b.is_ascii_hexdigit() || b == b':'),
        None => host.split('.').all(is_label),
    };
    is_host && port.is_none_or(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()))
}

/// Lower-case letters and digits, separated by one dot, one or two underscores, or any number of dashes.
fn is_path_component(text: &str) -> bool {
    let is_word = |b: char| b.is_ascii_lowercase() || b.is_ascii_digit();
    let separators = text.split(is_word).filter(|separator| !separator.is_empty());
    text.starts_with(is_word)
        && text.ends_with(is_word)
        && separators.into_iter().all(|s| matches!(s, "." | "_" | "__") || s.bytes().all(|b| b == b'-'))
}

fn is_tag(text: &str) -> bool {
    (1..=128).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
        && !text.starts_with(['.', '-'])
}

/// Whether something has the form of a digest of any algorithm.
fn looks_like_digest(text: &str) -> bool {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic()) && word.bytes().all(|b| b.is_ascii_alphanumeric())
    };
    text.split_once(':').is_some_and(|(algorithm, digits)| {
        algorithm.split(['-', '_', '+', '.']).all(is_word)
            && digits.len() >= DIGEST_DIGITS_MIN
            && digits.bytes().all(|b| b.is_ascii_hexdigit())
    })
}

fn check_digest(text: &str) -> Result<(), ReferenceError> {
    let (algorithm, digits) = text.split_once(':').ok_or(ReferenceError::DigestFormat)?;
    let length = match algorithm {
        "sha256" => 64,
        "sha384" => 96,
        "sha512" => 128,
        _ => return Err(ReferenceError::DigestAlgorithm),
    };
    if digits.len() != length {
        return Err(ReferenceError::DigestLength);
    }
    if digits.bytes().all(is_hex) { Ok(()) } else { Err(ReferenceError::DigestFormat) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str) -> String {
        Reference::parse(name).map_or_else(|e| e.to_string(), |reference| reference.to_string())
    }

    #[test]
    fn short_references_are_normalized() {
        for (name, complete) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("docker.io/nginx", "docker.io/library/nginx:latest"),
            ("index.docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("index.docker.io/a/b", "docker.io/a/b:latest"),
            ("docker.io/library/nginx:1", "docker.io/library/nginx:1"),
            ("a/b:1.0", "docker.io/a/b:1.0"),
            ("a/b/c", "docker.io/a/b/c:latest"),
            ("localhost/x", "localhost/x:latest"),
            ("localhost:5000/x", "localhost:5000/x:latest"),
            ("[::1]:5000/x", "[::1]:5000/x:latest"),
            ("[::1]/x", "[::1]/x:latest"),
            ("Registry/x", "Registry/x:latest"),
            ("registry.k8s.io/pause:3.10", "registry.k8s.io/pause:3.10"),
            ("a--b__c.d_e:V1", "docker.io/library/a--b__c.d_e:V1"),
            ("x:5000", "docker.io/library/x:5000"),
        ] {
            assert_eq!(read(name), complete, "{name}");
        }
    }

    #[test]
    fn invalid_references_are_refused_with_the_reason() {
        let format = "invalid reference format";
        let zeros = "0".repeat(64);
        let long = format!("a/{}", "b".repeat(254));
        for (name, why) in [
            ("", format),
            ("a b", format),
            ("a:", format),
            ("x:-a", format),
            ("a//b", format),
            ("../x", format),
            ("-a", format),
            ("a..b", format),
            ("a___b", format),
            ("localhost:port/x", format),
            ("x@sha256:12", format),
            ("x@", format),
            ("Upper", "invalid reference format: repository name (library/Upper) must be lowercase"),
            ("a.b/Upper:1", "invalid reference format: repository name (Upper) must be lowercase"),
            (&long, "repository name must not be more than 255 characters"),
            (
                &zeros,
                &format!("invalid repository name ({zeros}), cannot specify 64-byte hexadecimal strings"),
            ),
            (&format!("x@md5:{}", "0".repeat(32)), "unsupported digest algorithm"),
            (&format!("x@sha256:{}", "0".repeat(63)), "invalid checksum digest length"),
            (&format!("x@sha256:{}", "A".repeat(64)), "invalid checksum digest format"),
        ] {
            assert_eq!(read(name), why, "{name}");
        }
    }

    #[test]
    fn canonical_reference_drops_the_tag_when_it_has_a_digest() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let canonical = |name: &str| Reference::parse(name).map(|reference| reference.canonical());
        let known = Ok(format!("docker.io/library/app@{digest}"));
        assert_eq!(canonical(&format!("app:1.0@{digest}")), known);
        assert_eq!(canonical(&format!("app@{digest}")), known);
        assert_eq!(canonical("app:1.0"), Ok("docker.io/library/app:1.0".to_owned()));
        assert_eq!(Reference::parse(&format!("app@{digest}")).map(|reference| reference.tag), Ok(None));
    }
}
