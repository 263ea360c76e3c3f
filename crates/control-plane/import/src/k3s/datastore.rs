//! Finds k3s' datastore: SQLite, or the embedded etcd once k3s has initialized that.

use std::io::Read;
use std::path::{Path, PathBuf};

use isopod_etcd::snapshot::{Contents, SnapshotError};

use super::kine;
use crate::error::Error;
use crate::root::Root;

/// How a file begins that `--etcd-snapshot-compress` wrote.
const ZIP_MAGIC: [u8; 4] = *b"PK\x03\x04";

/// Where the objects are.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Datastore {
    Sqlite(PathBuf),
    Etcd(PathBuf),
    Snapshot(PathBuf),
}

impl Datastore {
    /// The datastore that k3s uses with this `server` directory and `--datastore-endpoint`.
    pub(super) fn find(root: &Root, server: &Path, endpoint: Option<&str>) -> Result<Self, Error> {
        let etcd = server.join("db/etcd");
        if etcd.join("member/wal").is_dir() {
            return Ok(Self::Etcd(etcd));
        }
        // The endpoint may contain a password, so only its scheme is shown.
        let advice = match endpoint.map(|endpoint| endpoint.split_once("://").unwrap_or(("http", ""))) {
            None => return Ok(Self::Sqlite(server.join("db/state.db"))),
            Some(("sqlite", name)) => {
                let file = name.split('?').next().filter(|file| !file.is_empty()).unwrap_or("db/state.db");
                return Ok(Self::Sqlite(if file.starts_with('/') {
                    root.join(file)
                } else {
                    server.join(file)
                }));
            }
            Some(("http" | "https", _)) => {
                "pass a file from `etcdctl snapshot save` with --etcd-snapshot".to_owned()
            }
            Some((scheme, _)) => format!("{scheme} is not supported, only SQLite and etcd"),
        };
        Err(Error::Refused(format!("k3s has an external datastore: {advice}")))
    }

    pub(super) fn path(&self) -> &Path {
        let (Self::Sqlite(path) | Self::Etcd(path) | Self::Snapshot(path)) = self;
        path
    }

    pub(super) fn read(&self) -> Result<Contents, Error> {
        let (operation, contents) = match self {
            Self::Sqlite(path) => return kine::read(path),
            Self::Etcd(path) => ("read the etcd data directory", Contents::from_data_dir(path)),
            Self::Snapshot(path) if is_zip(path) => {
                return Err(Error::Refused(format!("{} is compressed: unzip it first", path.display())));
            }
            Self::Snapshot(path) => ("read the etcd snapshot", Contents::from_snapshot(path)),
        };
        contents.map_err(|source| match source {
            SnapshotError::NoHash => Error::damaged(self.path(), "it does not end in a snapshot's checksum"),
            source => Error::Store { operation, path: self.path().to_owned(), source },
        })
    }
}

fn is_zip(path: &Path) -> bool {
    let mut start = [0; ZIP_MAGIC.len()];
    std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == ZIP_MAGIC
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sqlite_endpoints_resolve_and_others_are_refused_without_the_password() {
        let find = |endpoint| Datastore::find(&Root::new("/mnt"), Path::new("/mnt/server"), endpoint);
        for (endpoint, file) in [
            (None, "/mnt/server/db/state.db"),
            (Some("sqlite://"), "/mnt/server/db/state.db"),
            (Some("sqlite:///data/k3s.db?_journal=WAL"), "/mnt/data/k3s.db"),
        ] {
            assert_eq!(find(endpoint).unwrap(), Datastore::Sqlite(file.into()));
        }
        let error = find(Some("postgres://k3s:sesame@db/k3s")).unwrap_err().to_string();
        assert!(error.contains("postgres is not supported") && !error.contains("sesame"), "{error}");
        assert!(find(Some("https://etcd:2379")).unwrap_err().to_string().contains("--etcd-snapshot"));
    }
}
