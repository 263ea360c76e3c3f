//! `apiserver.config.k8s.io/v1` `EncryptionConfiguration`.
//!
//! Unlike upstream, a resource that a wildcard in an earlier rule masks is logged and is no error. The earlier rule
//! applies to it in any case.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use isopod_api::{Value, duration, yaml};
use serde::Deserialize;

use super::ciphers::Cipher;
use super::kms::Plugin;
use super::{Encryption, Step, Transformer};

/// The default timeout for KMS plugin calls.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a configuration cannot be used. Nothing secret is in the text.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It does not parse as an EncryptionConfiguration. The parser's message is omitted, since it may quote a key.
    #[error("not an apiserver.config.k8s.io/v1 EncryptionConfiguration{0}")]
    Form(String),
    /// Another version or kind.
    #[error(
        "apiVersion and kind are {0:?} and {1:?}, expected apiserver.config.k8s.io/v1 and EncryptionConfiguration"
    )]
    Kind(String, String),
    /// Something in it is missing or wrong.
    #[error("{place}: {why}")]
    Entry {
        /// The field, as a path.
        place: String,
        /// What is wrong.
        why: String,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: Value,
    #[serde(default)]
    resources: Vec<Resources>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resources {
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    providers: Vec<Providers>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Providers {
    identity: Option<Value>,
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
    kms: Option<Kms>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Kms {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    endpoint: String,
    timeout: Option<String>,
    /// Only for KMS v1.
    cachesize: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    keys: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    name: String,
    secret: String,
}

/// Parses a configuration from YAML or JSON.
///
/// # Errors
/// If any part of it is invalid or unsupported.
pub fn parse(text: &str) -> Result<Encryption, ConfigError> {
    transformers(text).map(Encryption::new)
}

pub(super) fn transformers(text: &str) -> Result<Vec<Arc<Transformer>>, ConfigError> {
    let place = |line: Option<usize>| line.map(|line| format!(": line {line}")).unwrap_or_default();
    let document: Document =
        yaml::from_slice(text.as_bytes()).map_err(|error| ConfigError::Form(place(error.line())))?;
    if document.api_version != "apiserver.config.k8s.io/v1" || document.kind != "EncryptionConfiguration" {
        return Err(ConfigError::Kind(document.api_version, document.kind));
    }
    if document.resources.is_empty() {
        return Err(entry("resources", "at least one is needed"));
    }
    let mut plugins = HashSet::new();
    let entries = document.resources.into_iter().enumerate();
    let transformers =
        entries.map(|(at, resources)| transformer(&format!("resources[{at}]"), resources, &mut plugins));
    let entries = transformers.map(|transformer| transformer.map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
    Ok(merged(&entries))
}

/// Precedes the first entry that names a resource with one that also has the providers of the later entries that name
/// it, so that all of them can decrypt, as in upstream.
fn merged(entries: &[Arc<Transformer>]) -> Vec<Arc<Transformer>> {
    let mut all: Vec<Arc<Transformer>> = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        for pattern in &entry.resources {
            let names = |other: &&Arc<Transformer>| other.resources.contains(pattern);
            if entries[..at].iter().any(|earlier| names(&earlier)) {
                continue;
            }
            let (plural, group) = pattern.split_once('.').unwrap_or((pattern, ""));
            if entries[..at].iter().any(|earlier| earlier.covers(group, plural)) {
                tracing::warn!(
                    resource = pattern,
                    "encryption configuration: the resource is masked by an earlier rule"
                );
            }
            if entries[at + 1..].iter().any(|later| names(&later)) {
                let steps =
                    entries[at..].iter().filter(names).flat_map(|other| other.steps.clone()).collect();
                all.push(Arc::new(Transformer { resources: vec![pattern.clone()], steps }));
            }
        }
        all.push(Arc::clone(entry));
    }
    all
}

fn entry(place: &str, why: impl Into<String>) -> ConfigError {
    ConfigError::Entry { place: place.to_owned(), why: why.into() }
}

/// `plugins` has the KMS plugin names that are already in use.
fn transformer(
    place: &str,
    resources: Resources,
    plugins: &mut HashSet<String>,
) -> Result<Transformer, ConfigError> {
    if resources.resources.is_empty() {
        return Err(entry(&format!("{place}.resources"), "at least one is needed"));
    }
    for (at, pattern) in resources.resources.iter().enumerate() {
        let (resource, group) = pattern.split_once('.').unwrap_or((pattern, ""));
        let whole = resource == "*" || !resource.contains('*');
        let whole_group = group == "*" || !group.contains('*');
        let all_groups = group == "*" && resource != "*";
        if resource.is_empty() || !whole || !whole_group || all_groups || pattern == "*" {
            let why = format!("{pattern:?} is none of resource, resource.group, *.group, *. and *.*");
            return Err(entry(&format!("{place}.resources[{at}]"), why));
        }
    }
    let mut steps = Vec::new();
    for (at, provider) in resources.providers.into_iter().enumerate() {
        steps.append(&mut provider_steps(&format!("{place}.providers[{at}]"), provider, plugins)?);
    }
    if steps.is_empty() {
        return Err(entry(&format!("{place}.providers"), "at least one is needed"));
    }
    Ok(Transformer { resources: resources.resources, steps: steps.into_iter().map(Arc::new).collect() })
}

fn provider_steps(
    place: &str,
    provider: Providers,
    plugins: &mut HashSet<String>,
) -> Result<Vec<Step>, ConfigError> {
    let Providers { identity, aesgcm, aescbc, secretbox, kms } = provider;
    let mut keyed = [("aesgcm", aesgcm), ("aescbc", aescbc), ("secretbox", secretbox)]
        .into_iter()
        .filter_map(|(name, keys)| Some((name, keys?)));
    match (identity, kms, keyed.next(), keyed.next()) {
        (Some(_), None, None, _) => Ok(vec![Step::Identity]),
        (None, Some(kms), None, _) => Ok(vec![plugin(&format!("{place}.kms"), &kms, plugins)?]),
        (None, None, Some((name, keys)), None) => key_steps(&format!("{place}.{name}"), name, keys),
        _ => Err(entry(place, "exactly one of aescbc, aesgcm, identity, kms and secretbox is needed")),
    }
}

fn plugin(place: &str, kms: &Kms, plugins: &mut HashSet<String>) -> Result<Step, ConfigError> {
    let fault = |field: &str, why: &str| Err(entry(&format!("{place}.{field}"), why));
    if kms.api_version != "v2" {
        return fault("apiVersion", "only v2 is supported");
    }
    if kms.cachesize.is_some() {
        return fault("cachesize", "cachesize is not supported in v2");
    }
    if kms.name.is_empty() || kms.name.contains(':') {
        return fault("name", "a name without colons is needed");
    }
    if !plugins.insert(kms.name.clone()) {
        return fault("name", "duplicated kms provider name, names must be unique");
    }
    let socket = match kms.endpoint.strip_prefix("unix://") {
        // An abstract socket, whose name starts with a NUL byte.
        Some(path) if path.starts_with("/@") => PathBuf::from(format!("\0{}", &path[2..])),
        Some(path) if path.starts_with('/') && path.len() > 1 => PathBuf::from(path),
        _ => return fault("endpoint", "a socket such as unix:///run/kms/plugin.sock is needed"),
    };
    let timeout = kms.timeout.as_deref().map_or(Ok(TIMEOUT), duration::parse);
    let Some(timeout) = timeout.ok().filter(|timeout| !timeout.is_zero()) else {
        return fault("timeout", "a time such as 3s is needed");
    };
    let prefix = format!("k8s:enc:kms:v2:{}:", kms.name).into_bytes();
    Ok(Step::Plugin { prefix, plugin: Plugin::new(&kms.name, socket, timeout) })
}

fn key_steps(place: &str, provider: &str, keys: Keys) -> Result<Vec<Step>, ConfigError> {
    if keys.keys.is_empty() {
        return Err(entry(&format!("{place}.keys"), "at least one is needed"));
    }
    let steps = keys.keys.into_iter().enumerate().map(|(at, key)| {
        let place = format!("{place}.keys[{at}]");
        if key.name.is_empty() || key.name.contains(':') {
            return Err(entry(&format!("{place}.name"), "a name without colons is needed"));
        }
        let bytes = base64::engine::general_purpose::STANDARD.decode(key.secret.trim());
        let bytes = bytes.map_err(|_| entry(&format!("{place}.secret"), "not base64"))?;
        let cipher = Cipher::new(provider, &bytes).ok_or_else(|| {
            let lengths = match provider {
                "aesgcm" | "aescbc" => "16, 24 or 32",
                _ => "32",
            };
            let why = format!("a key of {lengths} bytes is needed, this one has {}", bytes.len());
            entry(&format!("{place}.secret"), why)
        })?;
        Ok(Step::Key { prefix: format!("k8s:enc:{provider}:v1:{}:", key.name).into_bytes(), cipher })
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_errors_name_the_field_and_never_leak_a_key() {
        let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n";
        let secret = "c2VjcmV0LWtleS1tYXRlcmlhbA==";
        let with = |resources: &str, providers: &str| {
            format!("{head}resources:\n- resources: {resources}\n  providers: {providers}\n")
        };
        let keys = |provider: &str, name: &str| {
            format!("[{provider}: {{keys: [{{name: '{name}', secret: {secret}}}]}}]")
        };
        for (text, want) in [
            ("kind: Config".to_owned(), "not an apiserver.config.k8s.io/v1"),
            (
                "apiVersion: v1\nkind: EncryptionConfiguration".to_owned(),
                "expected apiserver.config.k8s.io/v1",
            ),
            (head.to_owned(), "resources: at least one is needed"),
            (with("[]", "[identity: {}]"), "resources[0].resources: at least one"),
            (with("[secrets]", "[]"), "resources[0].providers: at least one"),
            (with("['*']", "[identity: {}]"), "resources[0].resources[0]"),
            (with("['se*']", "[identity: {}]"), "resources[0].resources[0]"),
            (with("['secrets.*']", "[identity: {}]"), "resources[0].resources[0]"),
            (with("[secrets]", "[{}]"), "exactly one of"),
            (with("[secrets]", "[kms: {name: a}]"), "providers[0].kms.apiVersion: only v2"),
            (with("[secrets]", "[kms: {apiVersion: v2, name: 'a:b'}]"), "without colons"),
            (
                with("[secrets]", "[kms: {apiVersion: v2, name: a, endpoint: /a}]"),
                "kms.endpoint: a socket such as",
            ),
            (
                with("[secrets]", "[kms: {apiVersion: v2, name: a, endpoint: 'unix:///a', timeout: 0s}]"),
                "kms.timeout: a time such as",
            ),
            (
                with(
                    "[secrets]",
                    "[{kms: {apiVersion: v2, name: a, endpoint: 'unix:///a'}}, {kms: {apiVersion: v2, name: a, endpoint: 'unix:///b'}}]",
                ),
                "providers[1].kms.name: duplicated",
            ),
            (with("[secrets]", "[aesgcm: {keys: []}]"), "aesgcm.keys: at least one"),
            (with("[secrets]", &keys("aesgcm", "a")), "16, 24 or 32 bytes is needed, this one has 19"),
            (with("[secrets]", &keys("aescbc", "a:b")), "without colons"),
            (with("[secrets]", &keys("aesgmc", "a")), "not an apiserver"),
            (with("[secrets]", &format!("[aesgcm: {{keys: [{secret}]}}]")), "line 5"),
        ] {
            let error = parse(&text).expect_err(&text).to_string();
            assert!(error.contains(want), "{text}: {error}");
            assert!(!error.contains(&secret[..8]), "{error}");
        }
    }
}
