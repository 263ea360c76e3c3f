//! The Kubernetes releases that isopod serves, and the one that this process has [selected](Selection).
//!
//! What differs between releases is data, in three forms:
//!
//! - lines of tables, such as those of types, resources and roles, which end in `r=RELEASES` ([`lines`]);
//! - [feature gates](Gate), with their stage and default in each release;
//! - named [`changes`] of behaviour, for what upstream changed without a gate.
//!
//! Code asks whether a gate or a change is on, and never compares releases.
//!
//! Metrics, flags and OpenAPI descriptions are those of v1.36 in every release. A feature has one implementation, so
//! one that is enabled by its gate in an earlier release behaves as in v1.36. Bugs that a later release has fixed are
//! not copied, since no client depends on them. In v1.34 and v1.35 the same requests are refused as upstream, but some
//! errors have the message or the field path of v1.36, such as those for a StorageClass's immutable fields.
//!
//! Three later behaviours also apply in v1.34. Exec, attach and port-forward over WebSocket need `create`, so that a
//! read-only role cannot run commands. Pull credentials are verified for an image that is on the node, so that another
//! tenant's image stays private. A restart of the kubelet keeps containers Ready, since a reset only causes outages.
//!
//! Two outputs of v1.37 are not matched: a table shows every StorageClass that is marked as default as the default, and
//! `PodSandboxNotReady` has only three of upstream's five messages.
//!
//! v1.37's types, protobuf numbers, resources and gates are those of v1.37.3's source, except that
//! `DRAFractionalCapacityRange` is off. Its behaviour has not been compared with upstream's binaries: the changes in
//! controllers, scheduler, kubelet and validation come from the changelog and single source files. Pod certificates,
//! trust bundles, DeviceTaintRules and the Pods API follow the source of v1.36, which has them behind gates.
//!
//! Only the changelog describes these parts of v1.37, so the texts of their errors may differ: the validation of
//! Bindings and of image volumes in templates, the selector `spec.pool.name`, `memory.low` of QoS classes, the methods
//! of the kubelet's log endpoints, and the balancing of webhook calls. kube-proxy, and anything without a release note,
//! is not checked.

pub mod changes;
pub mod cluster;
mod gates;
mod selection;

use std::fmt;
use std::str::FromStr;

pub use gates::{Gate, GateSpec, Gates, Stage};
pub use selection::{Selection, SelectionError};

/// A minor release of Kubernetes 1, which isopod may or may not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Release(u8);

/// The releases that are served, oldest first, each with the version that components report.
const SERVED: [(Release, &str); 4] = [
    (Release::V1_34, "v1.34.3+isopod"),
    (Release::V1_35, "v1.35.5+isopod"),
    (Release::V1_36, "v1.36.3+isopod"),
    (Release::V1_37, "v1.37.0+isopod"),
];

#[allow(missing_docs, reason = "the names are the releases")]
impl Release {
    pub const V1_34: Release = Release(34);
    pub const V1_35: Release = Release(35);
    pub const V1_36: Release = Release(36);
    pub const V1_37: Release = Release(37);
}

impl Release {
    /// The oldest that is served.
    pub const OLDEST: Release = SERVED[0].0;
    /// The newest that is served.
    pub const NEWEST: Release = SERVED[SERVED.len() - 1].0;
    /// That of new clusters and standalone components: the newest whose conformance tests have passed.
    pub const DEFAULT: Release = Release::V1_36;

    /// All that are served, oldest first.
    pub fn served() -> impl DoubleEndedIterator<Item = Release> {
        SERVED.iter().map(|(release, _)| *release)
    }

    /// The release whose types and behaviour this process has.
    pub fn current() -> Release {
        Selection::current().binary
    }

    /// The release with this minor version.
    pub const fn from_minor(minor: u8) -> Release {
        Release(minor)
    }

    /// The minor version, such as 36.
    pub const fn minor(self) -> u8 {
        self.0
    }

    /// The release after it.
    #[must_use]
    pub const fn next(self) -> Release {
        Release(self.0.saturating_add(1))
    }

    /// The release before it.
    #[must_use]
    pub const fn previous(self) -> Release {
        Release(self.0.saturating_sub(1))
    }

    /// Fails for a release that is not served.
    pub fn check_served(self) -> Result<Release, ReleaseError> {
        let is_served = (Release::OLDEST..=Release::NEWEST).contains(&self);
        if is_served { Ok(self) } else { Err(ReleaseError::NotServed(self)) }
    }

    /// Parses a release that is served.
    pub fn parse_served(text: &str) -> Result<Release, ReleaseError> {
        text.parse::<Release>()?.check_served()
    }

    /// The release of a full version, such as `v1.36.3+isopod`.
    pub fn of_version(version: &str) -> Option<Release> {
        version.strip_prefix("v1.")?.split('.').next()?.parse().ok().map(Release)
    }

    /// The version that components report, such as `v1.36.3+isopod`; that of the nearest release that is served.
    pub const fn git_version(self) -> &'static str {
        SERVED[self.index()].1
    }

    /// The place among the releases that are served.
    const fn index(self) -> usize {
        let index = self.0.saturating_sub(Release::OLDEST.0) as usize;
        if index < SERVED.len() { index } else { SERVED.len() - 1 }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

/// Why a text does not name a release that is served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// Not `1.MINOR`.
    #[error("{0:?} is not a minor release such as {default}", default = Release::DEFAULT)]
    Syntax(String),
    /// Too old or too new.
    #[error("this isopod serves Kubernetes {oldest} to {newest}, not {0}", oldest = Release::OLDEST, newest = Release::NEWEST)]
    NotServed(Release),
}

impl FromStr for Release {
    type Err = ReleaseError;

    /// Reads `1.36` or `v1.36`.
    fn from_str(text: &str) -> Result<Release, ReleaseError> {
        let minor = text.strip_prefix('v').unwrap_or(text).strip_prefix("1.");
        let minor = minor.filter(|minor| !minor.starts_with('+')).and_then(|minor| minor.parse().ok());
        minor.map(Release).ok_or_else(|| ReleaseError::Syntax(text.to_owned()))
    }
}

impl TryFrom<String> for Release {
    type Error = ReleaseError;

    fn try_from(text: String) -> Result<Release, ReleaseError> {
        text.parse()
    }
}

impl From<Release> for String {
    fn from(release: Release) -> String {
        release.to_string()
    }
}

/// The lines of a table that a release has. A line for only some releases ends in their minor versions, as in `r=36-`,
/// `r=-35` or `r=34,36-37`; that mark is removed.
///
/// # Panics
/// When a mark is malformed, which the tests of the tables exclude.
pub fn lines(table: &str, release: Release) -> impl Iterator<Item = &str> {
    table.lines().filter_map(move |line| {
        let marked = line.rsplit_once(' ').and_then(|(text, last)| Some((text, last.strip_prefix("r=")?)));
        let Some((text, spans)) = marked else { return Some(line) };
        let bound =
            |text: &str, open| if text.is_empty() { open } else { text.parse().expect("a minor version") };
        let mut spans = spans.split(',').map(|span| span.split_once('-').unwrap_or((span, span)));
        spans
            .any(|(first, last)| (bound(first, 0)..=bound(last, u8::MAX)).contains(&release.0))
            .then_some(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_minor_versions_that_are_served() {
        for text in ["1.35", "v1.35"] {
            assert_eq!(Release::parse_served(text), Ok(Release::V1_35));
        }
        for (text, message) in [
            ("1.35.2", "\"1.35.2\" is not a minor release such as 1.36"),
            ("35", "\"35\" is not a minor release such as 1.36"),
            ("1.33", "this isopod serves Kubernetes 1.34 to 1.37, not 1.33"),
            ("1.38", "this isopod serves Kubernetes 1.34 to 1.37, not 1.38"),
        ] {
            assert_eq!(Release::parse_served(text).unwrap_err().to_string(), message);
        }
        let versions = ["v1.9.0", "v1.37.1+k3s1", ""].map(Release::of_version);
        assert_eq!(versions, [Some(Release(9)), Some(Release::V1_37), None]);
        for release in Release::served() {
            assert_eq!(Release::of_version(release.git_version()), Some(release));
        }
    }

    #[test]
    fn a_table_gives_each_release_its_lines() {
        let table = "all\nold r=-35\nnew one r=36-\nback r=34,37-\nonce r=35\n";
        let found = Release::served().map(|release| lines(table, release).collect::<Vec<_>>().join("|"));
        assert_eq!(
            found.collect::<Vec<_>>(),
            ["all|old|back", "all|old|once", "all|new one", "all|new one|back"]
        );
    }
}
