//! Parsing and ordering of semantic versions.
//!
//! Matches `blang/semver`, and upstream's normalization of incomplete versions.

use std::cmp::Ordering;
use std::fmt;

/// A semantic version.
#[derive(Debug, PartialEq)]
pub(crate) struct Semver {
    pub(super) numbers: [u64; 3],
    pre: Vec<Box<str>>,
    build: Box<str>,
}

/// Why a string is not a semantic version, with the messages of `blang/semver`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SemverError {
    #[error("Version string empty")]
    Empty,
    #[error("No Major.Minor.Patch elements found")]
    MissingNumbers,
    #[error("short version cannot contain PreRelease/Build meta data")]
    ShortWithMetadata,
    #[error("Invalid character(s) found in {name} number {part:?}")]
    InvalidNumber { name: &'static str, part: String },
    #[error("{} number must not contain leading zeroes {part:?}", titled(.name))]
    LeadingZeroes { name: &'static str, part: String },
    #[error("strconv.ParseUint: parsing {0:?}: value out of range")]
    OutOfRange(String),
    #[error("Prerelease is empty")]
    EmptyPrerelease,
    #[error("Numeric PreRelease version must not contain leading zeroes {0:?}")]
    PrereleaseLeadingZeroes(String),
    #[error("Invalid character(s) found in prerelease {0:?}")]
    InvalidPrerelease(String),
    #[error("Build meta data is empty")]
    EmptyBuild,
    #[error("Invalid character(s) found in build meta data {0:?}")]
    InvalidBuild(String),
}

/// Removes a leading `v` and leading zeros, and pads the version to three numbers.
pub(super) fn normalized(text: &str) -> Result<String, SemverError> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut parts: Vec<String> = text.splitn(3, '.').map(str::to_owned).collect();
    for part in parts.iter_mut().filter(|part| part.len() > 1) {
        let plain = part.trim_start_matches('0');
        let zero = if plain.starts_with(|c: char| c.is_ascii_digit()) { "" } else { "0" };
        *part = format!("{zero}{plain}");
    }
    if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
        return Err(SemverError::ShortWithMetadata);
    }
    parts.resize(3, "0".to_owned());
    Ok(parts.join("."))
}

pub(crate) fn parse(text: &str) -> Result<Semver, SemverError> {
    if text.is_empty() {
        return Err(SemverError::Empty);
    }
    let parts: Vec<&str> = text.splitn(3, '.').collect();
    let [major, minor, rest] = parts[..] else {
        return Err(SemverError::MissingNumbers);
    };
    let (rest, build) = match rest.split_once('+') {
        Some((rest, build)) => (rest, Some(build)),
        None => (rest, None),
    };
    let (patch, pre) = match rest.split_once('-') {
        Some((patch, pre)) => (patch, Some(pre)),
        None => (rest, None),
    };
    let mut numbers = [0; 3];
    for ((number, part), name) in
        numbers.iter_mut().zip([major, minor, patch]).zip(["major", "minor", "patch"])
    {
        if part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(SemverError::InvalidNumber { name, part: part.to_owned() });
        }
        if part.len() > 1 && part.starts_with('0') {
            return Err(SemverError::LeadingZeroes { name, part: part.to_owned() });
        }
        *number = part.parse().map_err(|_| SemverError::OutOfRange(part.to_owned()))?;
    }
    let is_word = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let pre: Vec<&str> = pre.map(|pre| pre.split('.').collect()).unwrap_or_default();
    for &part in &pre {
        if part.is_empty() {
            return Err(SemverError::EmptyPrerelease);
        }
        let is_number = part.bytes().all(|byte| byte.is_ascii_digit());
        if is_number && part.len() > 1 && part.starts_with('0') {
            return Err(SemverError::PrereleaseLeadingZeroes(part.to_owned()));
        }
        if !is_word(part) {
            return Err(SemverError::InvalidPrerelease(part.to_owned()));
        }
    }
    for part in build.iter().flat_map(|build| build.split('.')) {
        if part.is_empty() {
            return Err(SemverError::EmptyBuild);
        }
        if !is_word(part) {
            return Err(SemverError::InvalidBuild(part.to_owned()));
        }
    }
    let pre = pre.into_iter().map(Into::into).collect();
    Ok(Semver { numbers, pre, build: build.unwrap_or_default().into() })
}

fn titled(name: &str) -> String {
    name[..1].to_uppercase() + &name[1..]
}

impl Semver {
    /// Compares by precedence, ignoring build metadata.
    pub(crate) fn compare(&self, other: &Semver) -> Ordering {
        let number =
            |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse::<u64>().ok())?;
        let parts = |one: &str, other: &str| match (number(one), number(other)) {
            (Some(one), Some(other)) => one.cmp(&other),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => one.cmp(other),
        };
        let pre = match (self.pre.is_empty(), other.pre.is_empty()) {
            (true, false) => Ordering::Greater,
            (false, true) => Ordering::Less,
            _ => {
                let pairs = self.pre.iter().zip(&other.pre).map(|(one, other)| parts(one, other));
                pairs.fold(Ordering::Equal, Ordering::then).then(self.pre.len().cmp(&other.pre.len()))
            }
        };
        self.numbers.cmp(&other.numbers).then(pre)
    }
}

impl fmt::Display for Semver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        if !self.pre.is_empty() {
            write!(f, "-{}", self.pre.join("."))?;
        }
        if self.build.is_empty() { Ok(()) } else { write!(f, "+{}", self.build) }
    }
}
