//! What the servers of a cluster share: CAs, keys, and the settings that must match.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files::{make_directory, read, read_text, write_private};

/// The files below `pki/` that all servers share. Each server issues its own certificates from them.
const SHARED: [&str; 11] = [
    "client-ca.crt",
    "client-ca.key",
    "serving-ca.crt",
    "serving-ca.key",
    "etcd/ca.crt",
    "etcd/ca.key",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "sa.key",
    "sa.pub",
    "encryption-config.yaml",
];

/// Settings that must be the same on all servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// The pod CIDR.
    pub cluster_cidr: String,
    /// The Service CIDR.
    pub service_cidr: String,
    /// Usually `cluster.local`.
    pub cluster_domain: String,
}

impl Settings {
    /// Writes them to a file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        let text =
            isopod_files::checksummed::json::to_vec_pretty(self).map_err(|error| corrupt(path, &error))?;
        write_private(path, &text)
    }

    /// Reads a file of them; `None` if there is none.
    ///
    /// # Errors
    /// The file cannot be read, or holds something else.
    pub fn read(path: &Path) -> Result<Option<Self>, Error> {
        let text = read(path)?;
        text.map(|text| isopod_files::checksummed::json::from_slice(&text))
            .transpose()
            .map_err(|error| corrupt(path, &error))
    }
}

fn corrupt(path: &Path, reason: &dyn std::fmt::Display) -> Error {
    Error::Corrupt { path: path.to_owned(), reason: reason.to_string() }
}

/// The join bundle: everything that a joining server receives.
#[derive(Serialize, Deserialize)]
pub struct Bundle {
    /// The cluster's settings.
    pub settings: Settings,
    /// Content by name below `pki/`.
    files: BTreeMap<String, String>,
}

impl Bundle {
    /// Reads it from a server's directory of keys.
    ///
    /// # Errors
    /// One of the files is missing or cannot be read.
    pub fn read(pki: &Path, settings: Settings) -> Result<Self, Error> {
        let mut files = BTreeMap::new();
        for name in SHARED {
            let path = pki.join(name);
            let text = read_text(&path)?.ok_or_else(|| corrupt(&path, &"it is missing"))?;
            files.insert(name.to_owned(), text);
        }
        Ok(Bundle { settings, files })
    }

    /// Whether a directory already contains exactly these files.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn is_in(&self, pki: &Path) -> Result<bool, Error> {
        for name in SHARED {
            let text = self.files.get(name).map(String::as_bytes);
            if text.is_none() || read(&pki.join(name))?.as_deref() != text {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes the files. The serving CA is written last, so its presence implies that the rest is complete.
    ///
    /// # Errors
    /// A file cannot be written or is missing from the bundle.
    pub fn install(&self, pki: &Path) -> Result<(), Error> {
        make_directory(&pki.join("etcd"))?;
        let last = ["serving-ca.key", "serving-ca.crt"];
        let first = SHARED.iter().filter(|name| !last.contains(name));
        for name in first.chain(&last) {
            let path = pki.join(name);
            let text = self.files.get(*name).ok_or_else(|| corrupt(&path, &"missing from the bundle"))?;
            write_private(&path, text.as_bytes())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_bundle_gives_another_server_the_same_cas_and_keys() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let config = |name: &str| crate::Config {
            directory: directory.path().join(name),
            node_name: name.into(),
            server_names: Vec::new(),
            node_addresses: vec![[192, 0, 2, 7].into()],
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
        };
        let now = "2026-01-02T03:04:05Z".parse().expect("a time");
        let first = crate::ensure(&config("a"), now).expect("first");
        let settings = Settings {
            cluster_cidr: "10.42.0.0/16".into(),
            service_cidr: "10.43.0.0/16".into(),
            cluster_domain: "cluster.local".into(),
        };
        let bundle = Bundle::read(&directory.path().join("a"), settings).expect("read");
        bundle.install(&directory.path().join("b")).expect("install");
        let second = crate::ensure(&config("b"), now).expect("second");
        assert_eq!(first.etcd_ca.certificate_pem(), second.etcd_ca.certificate_pem());
        assert_eq!(first.service_account_key_pem, second.service_account_key_pem);
        assert_eq!(first.encryption_config, second.encryption_config);
        assert_ne!(first.etcd_peer.certificate_pem, second.etcd_peer.certificate_pem);
        assert!(
            !second.changed.iter().any(|stem| stem.ends_with("ca") || stem == "sa"),
            "{:?}",
            second.changed
        );
    }
}
