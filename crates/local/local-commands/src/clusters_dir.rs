//! `--clusters-dir`: where a user's local clusters, snapshots and shared images are.

use anyhow::{Context, Result};
use clap::Args;
use isopod_local_cluster::{ClusterDir, StateDir};
use std::path::PathBuf;

/// The environment variable that stands in for the flag.
pub(super) const VARIABLE: &str = "ISOPOD_CLUSTERS_DIR";
const ROOT_DEFAULT: &str = "/var/lib/isopod-clusters";

/// The flag that selects the directory.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct ClustersDirArgs {
    /// Directory of the local clusters, their snapshots and their images [default: $ISOPOD_CLUSTERS_DIR, else
    /// /var/lib/isopod-clusters for root and ~/.local/share/isopod-clusters for other users]
    #[arg(long, global = true, value_name = "DIR")]
    clusters_dir: Option<PathBuf>,
}

/// A variable of the user, unless it is empty.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(crate) fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

impl ClustersDirArgs {
    /// Whether the flag or its environment variable is set.
    pub(crate) fn is_explicit(&self) -> bool {
        self.explicit_path().is_some()
    }

    /// The directory, which may not exist.
    pub(crate) fn state(&self) -> Result<StateDir> {
        let path = match self.explicit_path() {
            Some(path) => std::path::absolute(path).context("--clusters-dir")?,
            None if isopod_rootless::is_ordinary_user() => {
                let absolute = |name| variable(name).filter(|path| path.is_absolute());
                let data = absolute("XDG_DATA_HOME").or_else(|| Some(absolute("HOME")?.join(".local/share")));
                data.context("HOME is not set: pass --clusters-dir")?.join("isopod-clusters")
            }
            None => ROOT_DEFAULT.into(),
        };
        let state = StateDir::new(path);
        state.check()?;
        Ok(state)
    }

    /// The clusters that run; none if the directory cannot be read.
    pub(crate) fn running(&self) -> Vec<ClusterDir> {
        let mut clusters = self.state().and_then(|state| Ok(state.clusters()?)).unwrap_or_default();
        clusters.retain(ClusterDir::is_running);
        clusters
    }

    fn explicit_path(&self) -> Option<PathBuf> {
        self.clusters_dir.clone().or_else(|| variable(VARIABLE))
    }
}
