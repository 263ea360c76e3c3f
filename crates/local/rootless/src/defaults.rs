//! The default directories and files of a rootless cluster, from the XDG Base Directory Specification.

use crate::cgroup::runtime_dir;
use crate::state::StateDir;
use isopod_installation::directories::Directories;
use isopod_installation::run_dir;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// isopod's directory in a base directory. The specification ignores a relative value.
fn below(value: Option<OsString>, home: Option<PathBuf>, default: &str) -> Option<PathBuf> {
    let from_variable = value.map(PathBuf::from).filter(|path| path.is_absolute());
    let in_home = home.filter(|home| home.is_absolute()).map(|home| home.join(default));
    Some(from_variable.or(in_home)?.join("isopod"))
}

#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
fn base(variable: &str, default: &str) -> Option<PathBuf> {
    // Without the variable, `home_dir` would ask for the home of UID 0 in the namespace.
    below(std::env::var_os(variable), std::env::var_os("HOME").map(PathBuf::from), default)
}

/// The default data directory; `None` for a user without a home.
pub fn data_dir() -> Option<PathBuf> {
    base("XDG_DATA_HOME", ".local/share")
}

/// A file in the configuration directory, if it exists.
pub fn config(name: &str) -> Option<PathBuf> {
    Some(base("XDG_CONFIG_HOME", ".config")?.join(name)).filter(|file| file.exists())
}

/// Whether this is the data directory of a rootless cluster.
pub fn has_cluster(data_dir: &Path) -> bool {
    StateDir::open(data_dir).is_some()
}

/// The run directory of the cluster in `directories`; `None` if it is the same as root's.
pub fn run_dir(directories: &Directories) -> Option<PathBuf> {
    if StateDir::open(&directories.data_dir).is_some_and(|state| state.member().is_some()) {
        // Running pods keep theirs, whatever the environment of this start.
        return Some(run_dir::of(directories));
    }
    // Any other cluster keeps the default, in the private /run of its namespaces.
    let is_default = data_dir().as_ref() == Some(&directories.data_dir);
    runtime_dir().filter(|_| is_default).map(|base| base.join("isopod"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_directories_are_absolute() {
        for (value, home, want) in [
            (Some("/data"), Some("/home/ann"), Some("/data/isopod")),
            (None, Some("/home/ann"), Some("/home/ann/.local/share/isopod")),
            (Some("data"), Some("/home/ann"), Some("/home/ann/.local/share/isopod")),
            (Some(""), Some(""), None),
        ] {
            let found = below(value.map(OsString::from), home.map(PathBuf::from), ".local/share");
            assert_eq!(found, want.map(PathBuf::from));
        }
    }
}
