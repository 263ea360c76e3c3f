//! Encryption at rest, in upstream's formats.
//!
//! A stored value is `k8s:enc:PROVIDER:v1:KEYNAME:` (`k8s:enc:kms:v2:NAME:` for KMS) followed by the ciphertext, so a
//! store can be migrated from and to upstream. The first provider of a resource encrypts and all decrypt; plaintext is
//! readable only if `identity` is listed. A value written with any key but the first is stale, and the next update
//! rewrites it even if nothing changed.

mod ciphers;
mod config;
mod envelope;
mod followed;
mod kms;
mod sealing;

use std::borrow::Cow;
use std::sync::Arc;

use isopod_component_server::traces::{Kind, Span};

pub use config::{ConfigError, parse};
pub use followed::Encryption;
pub(crate) use followed::PluginErrors;
pub use sealing::Sealing;

use ciphers::Cipher;
use kms::Plugin;

/// The prefix of every encrypted value.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// Why a value cannot be stored or read. Nothing secret is in the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// The value was encrypted with a key that is not configured, or is in the clear where that is not allowed.
    #[error("the stored value was not written by any of the configured encryption providers")]
    UnknownKey,
    /// The value is damaged, or belongs to another object.
    #[error("the stored value cannot be decrypted")]
    Damaged,
    /// The system's source of randomness failed.
    #[error("failed to generate random bytes for encryption")]
    Randomness,
    /// The value is encrypted, and its resource has no provider.
    #[error("the stored value is encrypted and no key is configured")]
    NoKey,
    /// A KMS plugin failed.
    #[error("KMS plugin {0}: {1}")]
    Plugin(String, String),
}

/// One key of one provider, or the identity provider.
enum Step {
    Identity,
    Key { prefix: Vec<u8>, cipher: Cipher },
    Plugin { prefix: Vec<u8>, plugin: Arc<Plugin> },
}

impl Step {
    fn wrote(&self, value: &[u8]) -> bool {
        match self {
            Step::Identity => !value.starts_with(ENCRYPTED),
            Step::Key { prefix, .. } | Step::Plugin { prefix, .. } => value.starts_with(prefix),
        }
    }

    /// The KMS plugin that encrypted a value, with the bytes after its prefix.
    fn plugin<'v>(&self, value: &'v [u8]) -> Option<(&Arc<Plugin>, &'v [u8])> {
        match self {
            Step::Plugin { prefix, plugin } => Some((plugin, value.strip_prefix(&prefix[..])?)),
            _ => None,
        }
    }
}

/// The providers for a set of resources.
pub struct Transformer {
    /// Resources as the configuration writes them: `secrets`, `deployments.apps`, `*.apps`, `*.`, `*.*`.
    resources: Vec<String>,
    /// In the order of the configuration; never empty.
    steps: Vec<Arc<Step>>,
}

impl std::fmt::Debug for Transformer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transformer({} providers for {:?})", self.steps.len(), self.resources)
    }
}

impl Transformer {
    fn covers(&self, group: &str, plural: &str) -> bool {
        self.resources.iter().any(|pattern| match pattern.split_once('.') {
            Some(("*", "*")) => true,
            Some(("*", of)) => of == group,
            Some((resource, of)) => resource == plural && of == group,
            None => pattern == plural && group.is_empty(),
        })
    }

    /// Encrypts a value for storage under a store key.
    pub fn seal(&self, store_key: &str, value: Vec<u8>) -> Result<Vec<u8>, EncryptionError> {
        match &*self.steps[0] {
            Step::Identity => Ok(value),
            Step::Key { prefix, cipher } => cipher.seal(prefix, store_key, &value),
            Step::Plugin { prefix, plugin } => {
                let span = Span::nested(Kind::Internal, "TransformToStorage with envelopeTransformer");
                span.end(plugin.seal(prefix, store_key, &value))
            }
        }
    }

    /// Decrypts the bytes stored under a store key; `None` if they are not encrypted.
    pub fn open(&self, store_key: &str, stored: &[u8]) -> Result<Option<Vec<u8>>, EncryptionError> {
        let mut result = Err(EncryptionError::UnknownKey);
        for step in self.steps.iter().filter(|step| step.wrote(stored)) {
            let opened = match &**step {
                Step::Identity => return Ok(None),
                Step::Key { prefix, cipher } => cipher.open(store_key, &stored[prefix.len()..]),
                Step::Plugin { prefix, plugin } => {
                    let span = Span::nested(Kind::Internal, "TransformFromStorage with envelopeTransformer");
                    span.end(plugin.open(store_key, &stored[prefix.len()..]))
                }
            };
            match opened {
                Ok(value) => return Ok(Some(value)),
                // Another key may have the same name.
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// The plaintext of the bytes; `None` if they are stale. The prefix does not tell, since keys may share a name.
    pub fn open_current<'v>(&self, store_key: &str, stored: &'v [u8]) -> Option<Cow<'v, [u8]>> {
        let opened = match &*self.steps[0] {
            Step::Identity => return (!is_encrypted(stored)).then_some(Cow::Borrowed(stored)),
            Step::Key { prefix, cipher } => cipher.open(store_key, stored.strip_prefix(&prefix[..])?),
            Step::Plugin { prefix, plugin } => {
                let sealed = stored.strip_prefix(&prefix[..]).filter(|sealed| !plugin.is_stale(sealed))?;
                plugin.open(store_key, sealed)
            }
        };
        opened.ok().map(Cow::Owned)
    }

    fn asks_plugin(&self) -> bool {
        self.steps.iter().any(|step| matches!(**step, Step::Plugin { .. }))
    }

    /// The KMS plugin that encrypted the bytes, if any, with the bytes after its prefix.
    fn plugin<'v>(&self, stored: &'v [u8]) -> Option<(&Arc<Plugin>, &'v [u8])> {
        self.steps.iter().find_map(|step| step.plugin(stored))
    }
}

/// Whether a stored value is encrypted.
pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTED)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use expect_test::expect;

    use super::*;

    const KEY: &str = "/registry/secrets/default/s";

    fn key(byte: u8) -> String {
        base64::engine::general_purpose::STANDARD.encode([byte; 32])
    }

    fn is_stale(transformer: &Transformer, stored: &[u8]) -> bool {
        transformer.open_current(KEY, stored).is_none()
    }

    /// A configuration for Secrets with these providers: `aesgcm:a:1` is a key `a` of bytes 1.
    fn secrets(providers: &[&str]) -> Arc<Transformer> {
        let providers: String = providers
            .iter()
            .map(|text| match text.split(':').collect::<Vec<_>>()[..] {
                [provider, name, byte] => {
                    let secret = key(byte.parse().unwrap());
                    format!("  - {provider}: {{keys: [{{name: {name}, secret: {secret}}}]}}\n")
                }
                _ => "  - identity: {}\n".to_owned(),
            })
            .collect();
        let text = format!(
            "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: [secrets]\n  providers:\n{providers}"
        );
        parse(&text).unwrap().of("", "secrets").unwrap()
    }

    #[test]
    fn all_encryption_providers_round_trip() {
        for provider in ["aesgcm", "aescbc", "secretbox"] {
            let text = format!("{provider}:a:1");
            let transformer = secrets(&[&text, "identity"]);
            for value in [&b""[..], b"value", &[7; 4096]] {
                let sealed = transformer.seal(KEY, value.to_vec()).unwrap();
                assert!(sealed.starts_with(format!("k8s:enc:{provider}:v1:a:").as_bytes()));
                assert!(value.is_empty() || !sealed.windows(value.len()).any(|w| w == value));
                assert_eq!(transformer.open(KEY, &sealed), Ok(Some(value.to_vec())));
                assert_ne!(transformer.seal(KEY, value.to_vec()).unwrap(), sealed, "a nonce is used once");
                for cut in [sealed.len() - 1, sealed.len() - 20, 20, 8] {
                    assert!(transformer.open(KEY, &sealed[..cut]).is_err(), "{provider} cut at {cut}");
                }
            }
            assert_eq!(transformer.open(KEY, b"k8s\0plain"), Ok(None));
        }
    }

    #[test]
    fn first_key_encrypts_and_other_keys_decrypt_as_stale() {
        let old = secrets(&["aesgcm:a:1"]);
        let new = secrets(&["aescbc:b:2", "aesgcm:a:1"]);
        let sealed = old.seal(KEY, b"value".to_vec()).unwrap();
        assert_eq!(new.open(KEY, &sealed), Ok(Some(b"value".to_vec())));
        assert!(is_stale(&new, &sealed) && !is_stale(&old, &sealed));
        assert!(!is_stale(&new, &new.seal(KEY, b"value".to_vec()).unwrap()));
        // A key of the same name is tried as well.
        let rolled = secrets(&["aesgcm:a:9", "aesgcm:a:1"]);
        assert_eq!(rolled.open(KEY, &sealed), Ok(Some(b"value".to_vec())));
        assert!(is_stale(&rolled, &sealed));
        assert_eq!(secrets(&["aesgcm:c:3"]).open(KEY, &sealed), Err(EncryptionError::UnknownKey));
        assert_eq!(secrets(&["aesgcm:a:3"]).open(KEY, &sealed), Err(EncryptionError::Damaged));
        // A value cannot be moved to another key, or replaced by plaintext.
        assert_eq!(old.open("/registry/secrets/default/t", &sealed), Err(EncryptionError::Damaged));
        assert_eq!(old.open(KEY, b"k8s\0plain"), Err(EncryptionError::UnknownKey));
        let off = secrets(&["identity", "aesgcm:a:1"]);
        assert_eq!(off.seal(KEY, b"value".to_vec()), Ok(b"value".to_vec()));
        assert!(is_stale(&off, &sealed));
    }

    #[test]
    fn a_resource_in_several_entries_has_all_their_providers() {
        let entry = |resources: &str, name: &str, byte: u8| {
            format!(
                "- resources: {resources}\n  providers: [aesgcm: {{keys: [{{name: {name}, secret: {}}}]}}]\n",
                key(byte)
            )
        };
        let head = "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n";
        let text =
            [head.to_owned(), entry("[secrets, configmaps]", "a", 1), entry("[secrets]", "b", 2)].concat();
        let encryption = parse(&text).unwrap();
        let sealed = secrets(&["aesgcm:b:2"]).seal(KEY, b"value".to_vec()).unwrap();
        let merged = encryption.of("", "secrets").unwrap();
        assert_eq!(merged.open(KEY, &sealed), Ok(Some(b"value".to_vec())));
        assert!(is_stale(&merged, &sealed));
        assert_eq!(
            encryption.of("", "configmaps").unwrap().open(KEY, &sealed),
            Err(EncryptionError::UnknownKey)
        );
    }

    #[test]
    fn encrypted_resources_match_by_name_or_wildcard() {
        let of = |resources: &str| {
            let text = format!(
                "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: {resources}\n  providers: [identity: {{}}]\n"
            );
            let encryption = parse(&text).unwrap();
            let all = [("", "secrets"), ("", "configmaps"), ("apps", "deployments"), ("batch", "jobs")];
            let covered = all.iter().filter(|(group, plural)| encryption.of(group, plural).is_some());
            covered.map(|(_, plural)| *plural).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(of("[secrets]"), "secrets");
        assert_eq!(of("['*.']"), "secrets configmaps");
        assert_eq!(of("['*.apps', jobs.batch]"), "deployments jobs");
        assert_eq!(of("['*.*']"), "secrets configmaps deployments jobs");
        assert_eq!(of("[deployments]"), "");
    }

    #[test]
    fn debug_output_contains_no_key() {
        expect![[r#"Transformer(2 providers for ["secrets"])"#]]
            .assert_eq(&format!("{:?}", secrets(&["aesgcm:a:1", "identity"])));
    }
}
