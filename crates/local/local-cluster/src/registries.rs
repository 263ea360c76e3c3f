//! The host's `registries.yaml` and the certificate files that it names, which nodes get at the same paths.
//!
//! They are mounted, not copied, so no credential of the host enters a node's directory or a snapshot. A node trusts
//! whatever is on a read-only mount, so the files are checked here.

use crate::HostMount;
use crate::layout::NODE_LOG;
use crate::spec::is_below_root;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The default of `--private-registry`, on the host and in a node.
pub const REGISTRIES_FILE: &str = "/etc/isopod/registries.yaml";

/// Returns the certificate and key files that a `registries.yaml` names.
pub type CertificateFiles = fn(&Path) -> Vec<PathBuf>;

/// The host's registry configuration, as far as nodes can use it.
#[derive(Default)]
pub(crate) struct HostRegistries {
    files: Vec<PathBuf>,
    /// Why files were left out.
    pub(crate) warnings: Vec<String>,
}

impl HostRegistries {
    /// Finds `file` and the files that it names, except where one of the user's `mounts` takes their place.
    pub(crate) fn find(file: &Path, certificates: CertificateFiles, mounts: &[HostMount]) -> Self {
        let mut found = Self::default();
        let is_absent = file.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        if !is_absent && found.add(file, mounts) {
            for path in certificates(file) {
                found.add(&path, mounts);
            }
        }
        found
    }

    /// The mounts of a node with these arguments.
    pub(crate) fn mounts(&self, arguments: &[String]) -> Vec<HostMount> {
        if arguments.iter().any(|argument| argument.split('=').next() == Some("--private-registry")) {
            return Vec::new();
        }
        let mount =
            |path: &PathBuf| HostMount { source: path.clone(), target: path.clone(), is_read_only: true };
        self.files.iter().map(mount).collect()
    }

    /// Returns whether the file was added.
    fn add(&mut self, path: &Path, mounts: &[HostMount]) -> bool {
        if mounts.iter().any(|mount| path.starts_with(&mount.target)) {
            return false;
        }
        let checked = check(path);
        match &checked {
            Ok(()) => self.files.push(path.to_owned()),
            Err(error) => {
                self.warnings.push(format!("nodes do not get the host's {}: {error}", path.display()))
            }
        }
        checked.is_ok()
    }
}

fn check(path: &Path) -> io::Result<()> {
    let problem = if !is_below_root(path) {
        "the path is not absolute, or has '..'"
    } else if Path::new(NODE_LOG).parent().is_some_and(|data| path.starts_with(data)) {
        "a node has its own data directory there"
    } else if !path.metadata()?.is_file() {
        "it is not a regular file"
    } else {
        return isopod_files::trusted::open(path).map(drop);
    };
    Err(io::Error::other(problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    fn certificates(file: &Path) -> Vec<PathBuf> {
        vec![file.with_file_name("ca.crt"), file.with_file_name("missing.crt")]
    }

    #[test]
    fn nodes_get_trusted_registry_files_unless_the_user_gives_others() {
        let directory = tempfile::tempdir().unwrap();
        let [file, ca] = ["registries.yaml", "ca.crt"].map(|name| directory.path().join(name));
        // The numbers of mounts and of warnings.
        let count = |mounted: &Path, argument: &str| {
            let mount = HostMount { source: "/own".into(), target: mounted.into(), is_read_only: false };
            let found = HostRegistries::find(&file, certificates, &[mount]);
            (found.mounts(&[argument.to_owned()]).len(), found.warnings.len())
        };
        let other = Path::new("/other");
        assert_eq!(count(other, "agent"), (0, 0));
        for path in [&file, &ca] {
            fs::write(path, "").unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
        }
        assert_eq!(count(other, "agent"), (2, 1));
        assert_eq!(count(&ca, "agent"), (1, 1));
        assert_eq!(count(&file, "agent"), (0, 0));
        assert_eq!(count(directory.path(), "agent"), (0, 0));
        assert_eq!(count(other, "--private-registry=/own").0, 0);
        fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
        assert_eq!(count(other, "agent"), (0, 1));
    }
}
