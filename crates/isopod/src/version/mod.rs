//! `isopod version`: the release, the commit that it was built from, and the Kubernetes versions.
//!
//! The first line is the whole output of `--version`, which upgrades and scripts parse.

// The build script includes this file; it is declared here for its tests.
#[cfg(test)]
mod commit;

use isopod_api::release::Release;

/// The lines that `isopod version` prints. `isopod upgrade` reads the last.
pub(crate) fn text() -> String {
    let (release, commit) = (env!("CARGO_PKG_VERSION"), env!("ISOPOD_COMMIT"));
    let (default, served) =
        (Release::DEFAULT.git_version(), Release::served().map(String::from).collect::<Vec<_>>());
    format!(
        "isopod {release}\ncommit {commit}\nKubernetes {default}\nKubernetes versions: {}\n",
        served.join(" ")
    )
}
