//! On-disk records of image pulls, so that credential verification survives a restart.
//!
//! Directories, file names and format are upstream's: an `ImagePullIntent` in `image_manager/pulling` during a pull,
//! and an `ImagePulledRecord` in `image_manager/pulled` while the image exists.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";

/// A Secret with which an image was pulled. Only a hash of the credentials is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ImagePullSecret {
    pub(crate) uid: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) credential_hash: String,
}

/// A service account whose token a credential provider has turned into credentials for an image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ImagePullServiceAccount {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// The source of the credentials of a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Secret(ImagePullSecret),
    Account(ImagePullServiceAccount),
}

/// Who may use an image under one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ImagePullCredentials {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kubernetes_secrets: Vec<ImagePullSecret>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kubernetes_service_accounts: Vec<ImagePullServiceAccount>,
    /// It was pulled without credentials, or with the node's own, so any pod may.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) node_pods_accessible: bool,
}

/// An image that was pulled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ImagePulledRecord {
    pub(super) last_updated_time: Timestamp,
    /// Id of the image.
    pub(super) image_ref: String,
    /// By name without tag and digest.
    #[serde(default)]
    pub(super) credential_mapping: BTreeMap<String, ImagePullCredentials>,
}

#[derive(Serialize, Deserialize)]
struct ImagePullIntent {
    image: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document<T> {
    kind: String,
    api_version: String,
    #[serde(flatten)]
    content: T,
}

/// The directories of pull intents and pulled records.
pub(super) struct Records {
    pulling: PathBuf,
    pulled: PathBuf,
}

impl Records {
    /// Opens the records below the kubelet's directory.
    pub(super) fn open(kubelet_dir: &Path) -> Result<Self> {
        let dir = kubelet_dir.join("image_manager");
        let records = Self { pulling: dir.join("pulling"), pulled: dir.join("pulled") };
        for dir in [&records.pulling, &records.pulled] {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        Ok(records)
    }

    pub(super) fn write_intent(&self, image: &str) -> Result<()> {
        write(&self.pulling, image, "ImagePullIntent", ImagePullIntent { image: image.to_owned() })
    }

    pub(super) fn has_intent(&self, image: &str) -> Result<bool> {
        self.pulling.join(file_name(image)).try_exists()
    }

    pub(super) fn remove_intent(&self, image: &str) -> Result<()> {
        remove(&self.pulling, image)
    }

    /// Images whose pull began but has no recorded result.
    pub(super) fn intents(&self) -> Result<Vec<String>> {
        Ok(list::<ImagePullIntent>(&self.pulling)?.into_iter().map(|intent| intent.image).collect())
    }

    pub(super) fn pulled(&self, id: &str) -> Result<Option<ImagePulledRecord>> {
        match std::fs::read(self.pulled.join(file_name(id))) {
            Ok(bytes) => parse(&bytes).map(Some),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    pub(super) fn write_pulled(&self, record: ImagePulledRecord) -> Result<()> {
        let id = record.image_ref.clone();
        write(&self.pulled, &id, "ImagePulledRecord", record)
    }

    pub(super) fn remove_pulled(&self, id: &str) -> Result<()> {
        remove(&self.pulled, id)
    }

    pub(super) fn all_pulled(&self) -> Result<Vec<ImagePulledRecord>> {
        list(&self.pulled)
    }
}

fn file_name(key: &str) -> String {
    format!("sha256-{:x}", Sha256::digest(key))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice::<Document<T>>(bytes).map(|document| document.content).map_err(Error::other)
}

fn write<T: Serialize>(dir: &Path, key: &str, kind: &str, content: T) -> Result<()> {
    let document = Document { kind: kind.to_owned(), api_version: API_VERSION.to_owned(), content };
    let bytes = serde_json::to_vec(&document).map_err(Error::other)?;
    isopod_pki::write_private(&dir.join(file_name(key)), &bytes).map_err(Error::other)
}

fn remove(dir: &Path, key: &str) -> Result<()> {
    match std::fs::remove_file(dir.join(file_name(key))) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Lists the readable records. One damaged file must not hide the others.
fn list<T: DeserializeOwned>(dir: &Path) -> Result<Vec<T>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        // Temporary files left by a crash have other names.
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !name.starts_with("sha256-") || name.contains('.') {
            continue;
        }
        match std::fs::read(&path).and_then(|bytes| parse(&bytes)) {
            Ok(record) => found.push(record),
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to load image pull record"),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record as upstream's kubelet writes it.
    const UPSTREAM: &str = r#"{"kind":"ImagePulledRecord","apiVersion":"kubelet.config.k8s.io/v1beta1",
        "lastUpdatedTime":"2026-01-02T03:04:05Z","imageRef":"sha256:1","credentialMapping":
        {"r.example/a":{"kubernetesSecrets":[{"uid":"u","namespace":"n","name":"s","credentialHash":"h"}],
        "kubernetesServiceAccounts":[{"uid":"u","namespace":"n","name":"a"}]},
        "r.example/b":{"nodePodsAccessible":true}}}"#;

    #[test]
    fn pull_records_round_trip_in_upstreams_format() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::open(dir.path()).unwrap();
        let file = dir.path().join("image_manager/pulled").join(file_name("sha256:1"));
        std::fs::write(&file, UPSTREAM).unwrap();
        let record = records.pulled("sha256:1").unwrap().unwrap();
        assert_eq!(record.credential_mapping["r.example/a"].kubernetes_secrets[0].name, "s");
        records.write_pulled(record).unwrap();
        let json = |text: &str| serde_json::from_str::<isopod_api::Value>(text).unwrap();
        assert_eq!(json(&std::fs::read_to_string(&file).unwrap()), json(UPSTREAM));
        // An unreadable record fails only lookups of its own image.
        std::fs::write(file.with_file_name(file_name("sha256:2")), "{").unwrap();
        assert!(records.pulled("sha256:2").is_err());
        assert_eq!(records.all_pulled().unwrap().len(), 1);
        records.remove_pulled("sha256:1").unwrap();
        assert_eq!(records.pulled("sha256:1").unwrap(), None);
    }
}
