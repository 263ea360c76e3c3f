//! `isopod version`: the release, the commit that it was built from, and the Kubernetes version.
//!
//! The first line is the whole output of `--version`, which upgrades and scripts parse.

// The build script includes this file; it is declared here for its tests.
#[cfg(test)]
mod commit;

/// The three lines that `isopod version` prints.
pub(crate) fn text() -> String {
    let (release, commit) = (env!("CARGO_PKG_VERSION"), env!("ISOPOD_COMMIT"));
    format!("isopod {release}\ncommit {commit}\nKubernetes {}\n", isopod_apiserver::GIT_VERSION)
}
