//! What a snapshot contains besides the store: metadata and the cluster's keys. Without the keys, Secrets cannot be
//! decrypted, and existing service account tokens and certificates are invalid.
//!
//! The keys are stored in plain text, or encrypted with a passphrase (AES-256-GCM, key derived by PBKDF2). k3s instead
//! keeps them in the datastore, encrypted with the server token; with that design a restore would need a token that was
//! generated at first start and is otherwise never used.

use crate::error::{self, Error, refused};
use crate::secret::Secret;
use isopod_api::yaml;
use isopod_etcd::snapshot::Note;
use isopod_pki::shared::{Bundle, Settings};
use isopod_pki::tls::certificates;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

/// Keys of the notes, the metadata entries that isopod adds to a snapshot.
pub(crate) const ABOUT: &[u8] = b"about";
pub(crate) const PLAIN: &[u8] = b"keys";
const SEALED: &[u8] = b"keys.sealed";

/// The format version of the notes; a newer one is rejected.
const FORM: u32 = 1;
/// PBKDF2-HMAC-SHA256 iterations, as OWASP recommends; about a third of a second.
const ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("not zero");
const SALT_BYTES: usize = 16;
/// Minimum passphrase length, since the file allows offline guessing.
const PASSPHRASE_MIN: usize = 12;
/// Associated data for the AEAD, so that no other ciphertext passes for the keys.
const PURPOSE: &[u8] = b"isopod snapshot keys 1";

/// How the cluster's keys are stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protection {
    /// Unencrypted: the file grants full access to the cluster.
    Plain,
    /// Encrypted with a passphrase.
    Passphrase(Secret),
    /// Omitted: a restore needs the keys from elsewhere.
    None,
}

impl Protection {
    /// Encryption with the passphrase in a file.
    ///
    /// # Errors
    /// See [`read_passphrase`].
    pub fn by_passphrase(path: &Path) -> Result<Self, Error> {
        Ok(Protection::Passphrase(read_passphrase(path)?))
    }
}

/// Reads a passphrase from a file, without the trailing newline.
///
/// # Errors
/// The file cannot be read, or the passphrase is too short.
pub fn read_passphrase(path: &Path) -> Result<Secret, Error> {
    let text = isopod_files::trusted::open(path)
        .and_then(std::io::read_to_string)
        .map_err(error::file("read --passphrase-file", path))?;
    let text = text.trim_end_matches(['\n', '\r']);
    if text.len() < PASSPHRASE_MIN {
        return refused(format!(
            "--passphrase-file: the passphrase must have at least {PASSPHRASE_MIN} characters"
        ));
    }
    Ok(text.to_owned().into())
}

/// The unencrypted metadata of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotMetadata {
    form: u32,
    /// Version of isopod.
    version: String,
    /// The server that took it.
    pub(crate) node: String,
    /// SHA-256 of the serving CA certificate, which identifies the cluster.
    pub(crate) authority: String,
    /// Whether the server was in HA mode.
    pub(crate) clustered: bool,
    /// Settings that must be the same after a restore.
    pub(crate) settings: Settings,
    /// The server's other flags.
    #[serde(default)]
    pub(crate) flags: Vec<String>,
}

/// The keys.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Keys {
    pub(crate) bundle: Bundle,
    /// The content of `--encryption-provider-config`, if the server did not use its generated file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption_provider_config: Option<String>,
}

/// The parsed notes of a snapshot.
pub(crate) struct SnapshotNotes {
    pub(crate) about: SnapshotMetadata,
    keys: Vec<Note>,
}

/// SHA-256 of the serving CA in a PKI directory; `None` if there is none.
pub fn authority(pki: &Path) -> Result<Option<String>, Error> {
    let path = pki.join("serving-ca.crt");
    let pem = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        pem => pem.map_err(error::file("read", &path))?,
    };
    let damaged = |reason: String| isopod_pki::Error::Corrupt { path: path.clone(), reason };
    let ca_certs = certificates(&pem).map_err(|error| damaged(error.to_string()))?;
    let first = ca_certs.first().ok_or_else(|| damaged("it is empty".to_owned()))?;
    let hash = ring::digest::digest(&ring::digest::SHA256, first);
    Ok(Some(hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()))
}

/// Fails if a CA, `sa.key` or the encryption configuration of a PKI directory is damaged. Missing files are skipped.
///
/// # Errors
/// The error names the file.
pub fn check_keys(pki: &Path) -> Result<(), isopod_pki::Error> {
    for stem in ["client-ca", "serving-ca", "etcd/ca", "front-proxy-ca"] {
        let [certificate, key] = ["crt", "key"].map(|extension| pki.join(format!("{stem}.{extension}")));
        if certificate.exists() && key.exists() {
            isopod_pki::Authority::from_files(&certificate, &key)?;
        }
    }
    let check = |name: &str, is_valid: fn(&[u8]) -> bool| match std::fs::read(pki.join(name)) {
        Ok(bytes) if !is_valid(&bytes) => {
            Err(isopod_pki::Error::Corrupt { path: pki.join(name), reason: "it has no valid key".to_owned() })
        }
        _ => Ok(()),
    };
    check("sa.key", |bytes| isopod_pki::key::PrivateKey::from_pem(bytes).is_ok())?;
    check("encryption-config.yaml", |bytes| {
        yaml::from_slice::<serde_json::Value>(bytes).is_ok_and(|file| file["resources"].is_array())
    })
}

/// The server that a snapshot is taken from.
#[derive(Debug, Clone)]
pub struct Owner {
    /// The node name.
    pub node: String,
    /// The PKI directory.
    pub pki: PathBuf,
    /// Whether the server is a member of a multi-server cluster, or is set up to become one.
    pub clustered: bool,
    /// Settings that must be the same after a restore.
    pub settings: Settings,
    /// The server's other flags as `--name=value`, without secrets.
    pub flags: Vec<String>,
    /// The `--encryption-provider-config` file, if the server does not use its built-in configuration.
    pub encryption_provider_config: Option<PathBuf>,
}

impl Owner {
    /// The metadata and keys to store in a snapshot.
    pub(crate) fn notes(&self, protection: &Protection) -> Result<Vec<Note>, Error> {
        let Some(authority) = authority(&self.pki)? else {
            return refused("this server has no CA");
        };
        let about = SnapshotMetadata {
            form: FORM,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.clone(),
            authority,
            clustered: self.clustered,
            settings: self.settings.clone(),
            flags: self.flags.clone(),
        };
        let mut notes = vec![(
            ABOUT.to_vec(),
            serde_json::to_vec(&about).map_err(error::text("the snapshot's metadata"))?,
        )];
        match protection {
            Protection::None => {}
            Protection::Plain => notes.push((PLAIN.to_vec(), self.keys()?)),
            Protection::Passphrase(passphrase) => {
                notes.push((SEALED.to_vec(), seal(passphrase, self.keys()?)?));
            }
        }
        Ok(notes)
    }

    fn keys(&self) -> Result<Vec<u8>, Error> {
        let read = |path: &PathBuf| -> Result<String, Error> {
            let bytes =
                std::fs::read(path).map_err(error::file("read --encryption-provider-config", path))?;
            let text = yaml::text(&bytes).map_err(|error| {
                Error::Refused(format!("--encryption-provider-config: {}: {error}", path.display()))
            })?;
            Ok(text.into_owned())
        };
        // Retention would otherwise replace the last snapshots that have the keys.
        check_keys(&self.pki)?;
        let keys = Keys {
            bundle: Bundle::read(&self.pki, self.settings.clone())?,
            encryption_provider_config: self.encryption_provider_config.as_ref().map(read).transpose()?,
        };
        serde_json::to_vec(&keys).map_err(error::text("the snapshot's keys"))
    }
}

impl SnapshotNotes {
    /// Parses a snapshot's notes; `None` if it has none, as in a snapshot from upstream etcd.
    pub(crate) fn read(notes: Vec<Note>) -> Result<Option<Self>, Error> {
        let Some((_, about)) = notes.iter().find(|(key, _)| key == ABOUT) else { return Ok(None) };
        let form: serde_json::Value =
            serde_json::from_slice(about).map_err(error::text("the snapshot's metadata"))?;
        if form["form"] != FORM {
            return refused(format!(
                "the snapshot was taken by a newer isopod ({}): restore it with that version",
                form["version"]
            ));
        }
        let about = serde_json::from_slice(about).map_err(error::text("the snapshot's metadata"))?;
        Ok(Some(SnapshotNotes { about, keys: notes.into_iter().filter(|(key, _)| key != ABOUT).collect() }))
    }

    fn find(&self, key: &[u8]) -> Option<&[u8]> {
        self.keys.iter().find(|(found, _)| found == key).map(|(_, value)| value.as_slice())
    }

    /// Whether the snapshot has encrypted keys.
    pub(crate) fn are_sealed(&self) -> bool {
        self.find(SEALED).is_some()
    }

    /// The keys; `None` if the snapshot has none, or they are encrypted and there is no passphrase.
    pub(crate) fn keys(&self, passphrase: Option<&Secret>) -> Result<Option<Keys>, Error> {
        let plain = match (self.find(PLAIN), self.find(SEALED), passphrase) {
            (Some(plain), _, _) => plain.to_vec(),
            (None, Some(sealed), Some(passphrase)) => open(passphrase, sealed)?,
            _ => return Ok(None),
        };
        serde_json::from_slice(&plain).map_err(error::text("the snapshot's keys")).map(Some)
    }
}

fn derive(passphrase: &Secret, salt: &[u8]) -> Result<LessSafeKey, Error> {
    let mut key = [0; 32];
    let secret = passphrase.reveal().as_bytes();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, salt, secret, &mut key);
    Ok(LessSafeKey::new(
        UnboundKey::new(&AES_256_GCM, &key)
            .map_err(|_| Error::Sealed("failed to derive a key from the passphrase"))?,
    ))
}

/// Encrypts `plain`, and returns salt, nonce and ciphertext.
fn seal(passphrase: &Secret, mut plain: Vec<u8>) -> Result<Vec<u8>, Error> {
    let mut random = [0; SALT_BYTES + NONCE_LEN];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| Error::Sealed("failed to get random bytes from the system"))?;
    let (salt, nonce) = random.split_at(SALT_BYTES);
    let nonce =
        Nonce::try_assume_unique_for_key(nonce).map_err(|_| Error::Sealed("failed to create a nonce"))?;
    let key = derive(passphrase, salt)?;
    let sealed = key.seal_in_place_append_tag(nonce, Aad::from(PURPOSE), &mut plain);
    sealed.map_err(|_| Error::Sealed("failed to encrypt the snapshot's keys"))?;
    Ok([&random[..], &plain].concat())
}

fn open(passphrase: &Secret, sealed: &[u8]) -> Result<Vec<u8>, Error> {
    let damaged = || Error::Sealed("the snapshot's encrypted keys are truncated");
    let (salt, rest) = sealed.split_first_chunk::<SALT_BYTES>().ok_or_else(damaged)?;
    let (nonce, rest) = rest.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
    let mut plain = rest.to_vec();
    let key = derive(passphrase, salt)?;
    let opened = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(PURPOSE), &mut plain);
    let wrong = |_| Error::Sealed("the passphrase is not the one that encrypted the snapshot's keys");
    let length = opened.map_err(wrong)?.len();
    plain.truncate(length);
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_keys_open_only_with_the_right_passphrase() {
        let passphrase = Secret::from("correct horse battery".to_owned());
        let sealed = seal(&passphrase, b"keys of the cluster".to_vec()).expect("sealed");
        assert!(!sealed.windows(4).any(|part| part == b"keys"));
        assert_eq!(open(&passphrase, &sealed).expect("opened"), b"keys of the cluster");
        let other = Secret::from("correct horse batterz".to_owned());
        let error = open(&other, &sealed).expect_err("another one").to_string();
        assert!(error.contains("passphrase"), "{error}");
        let mut damaged = sealed;
        *damaged.last_mut().expect("bytes") ^= 1;
        open(&passphrase, &damaged).expect_err("damaged");
        open(&passphrase, b"short").expect_err("short");
    }

    #[test]
    fn short_passphrases_are_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("p");
        std::fs::write(&path, "twelve chars\n").expect("written");
        assert_eq!(read_passphrase(&path).expect("fine").reveal(), "twelve chars");
        std::fs::write(&path, "eleven char\n").expect("written");
        read_passphrase(&path).expect_err("too short");
    }

    #[test]
    fn snapshot_notes_may_be_absent_but_not_newer_or_malformed() {
        assert!(SnapshotNotes::read(Vec::new()).expect("none").is_none());
        let later = vec![(ABOUT.to_vec(), br#"{"form": 2, "version": "9.0"}"#.to_vec())];
        let error = SnapshotNotes::read(later).err().expect("newer").to_string();
        assert!(error.contains("9.0"), "{error}");
        assert!(SnapshotNotes::read(vec![(ABOUT.to_vec(), b"nonsense".to_vec())]).is_err());
    }
}
