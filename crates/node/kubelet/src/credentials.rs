//! Registry credentials from `imagePullSecrets`, the node's Docker configuration file and credential provider plugins,
//! matched to images like upstream's keyring.
//!
//! Credentials never appear in logs or errors: [`Keyring`] has no `Debug` that shows them.

mod error;
mod node;
mod plugin;
mod providers;
mod settings;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Secret;
use isopod_cri::Reference;
use isopod_cri::v1::AuthConfig;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::images::{ImagePullSecret, Source};
use crate::tokens::Tokens;
pub use error::{ProviderConfigError, ProviderFieldError};
pub(crate) use node::node_keyring;
pub(crate) use providers::Providers;
pub use settings::CredentialProviders;

/// What credential providers need to obtain service account tokens and to expire cached responses.
pub(crate) struct Context<'a> {
    pub(crate) client: &'a isopod_client::Client,
    pub(crate) tokens: &'a Tokens,
    pub(crate) clock: &'a dyn isopod_client::Clock,
}

/// An image name that is not a valid reference.
#[derive(Debug, thiserror::Error)]
#[error("Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: {source}")]
pub(crate) struct InvalidImageName {
    image: String,
    source: isopod_cri::ReferenceError,
}

/// Registry that image names without one belong to.
const DEFAULT_REGISTRY: &str = "docker.io";

#[derive(Deserialize)]
struct DockerConfigJson {
    #[serde(default, alias = "Auths")]
    auths: BTreeMap<String, Entry>,
}

#[derive(Deserialize, Clone, Default)]
#[serde(default)]
struct Entry {
    // Go matches field names in any case, and its programs write these by default.
    #[serde(alias = "Username")]
    username: Option<String>,
    #[serde(alias = "Password")]
    password: Option<String>,
    #[serde(alias = "Auth")]
    auth: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

/// Registry credentials and their source.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(crate) auth: AuthConfig,
    /// `None` for credentials that every pod on the node may use.
    pub(crate) source: Option<Source>,
}

/// Credentials by host and path, in the order to try them.
#[derive(Default)]
pub(crate) struct Keyring(Vec<(String, Credential)>);

impl Keyring {
    /// Adds the credentials of an image pull Secret. Unreadable content is ignored.
    pub(crate) fn add(&mut self, secret: &Secret) {
        let data = |key: &str| secret.data().entry(key).decode();
        let entries = match secret.type_() {
            "kubernetes.io/dockerconfigjson" => {
                serde_json::from_slice::<DockerConfigJson>(&data(".dockerconfigjson")).ok().map(|c| c.auths)
            }
            "kubernetes.io/dockercfg" => {
                serde_json::from_slice::<BTreeMap<String, Entry>>(&data(".dockercfg")).ok()
            }
            _ => None,
        };
        let credential = |(key, entry): (String, Entry)| {
            let auth = auth(&entry);
            let source = ImagePullSecret {
                uid: secret.uid().to_owned(),
                namespace: secret.namespace().to_owned(),
                name: secret.name().to_owned(),
                credential_hash: hash(&auth),
            };
            (place(&key), Credential { auth, source: Some(Source::Secret(source)) })
        };
        self.extend(entries.into_iter().flatten().map(credential));
    }

    fn extend(&mut self, credentials: impl Iterator<Item = (String, Credential)>) {
        self.0.extend(credentials);
        // Most specific first: a prefix sorts after the keys that extend it.
        self.0.sort_by(|(a, _), (b, _)| b.cmp(a));
    }

    /// The credentials that match an image.
    pub(crate) fn find(&self, image: &Reference) -> Vec<Credential> {
        self.0.iter().filter(|(place, _)| fits(place, image)).map(|(_, c)| c.clone()).collect()
    }
}

fn auth(e: &Entry) -> AuthConfig {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let mut out = AuthConfig {
        username: text(&e.username),
        password: text(&e.password),
        identity_token: text(&e.identitytoken),
        registry_token: text(&e.registrytoken),
        ..AuthConfig::default()
    };
    // As upstream, `auth` overrides the two, and may be wrapped or lack its padding.
    let encoded: String = text(&e.auth).split_whitespace().collect();
    if let Ok(bytes) = STANDARD_NO_PAD.decode(encoded.trim_end_matches('='))
        && let Some((user, password)) = String::from_utf8_lossy(&bytes).split_once(':')
    {
        out.username = user.to_owned();
        out.password = password.trim_end_matches('\0').to_owned();
    }
    out
}

/// A hash that identifies credentials without revealing them.
fn hash(auth: &AuthConfig) -> String {
    let parts = [&auth.username, &auth.password, &auth.identity_token, &auth.registry_token];
    let text = serde_json::to_string(&parts).expect("text becomes JSON");
    format!("{:x}", Sha256::digest(text))
}

/// Normalizes a key to host and path, without the scheme and the registry API version.
fn place(key: &str) -> String {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let host = match host {
        "index.docker.io" | "registry-1.docker.io" => DEFAULT_REGISTRY,
        host => host,
    };
    let path = ["v1", "v2"]
        .iter()
        .find_map(|version| match path.strip_prefix(version) {
            Some("") => Some(""),
            Some(rest) => rest.strip_prefix('/'),
            None => None,
        })
        .unwrap_or(path);
    if path.is_empty() { host.to_owned() } else { format!("{host}/{path}") }
}

/// Whether a key matches an image: the host label by label, and the path by prefix.
fn fits(place: &str, image: &Reference) -> bool {
    let (host, path) = place.split_once('/').unwrap_or((place, ""));
    let split = |host: &str| match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name.to_owned(), port.to_owned()),
        _ => (host.to_owned(), String::new()),
    };
    let ((pattern, port), (name, image_port)) = (split(host), split(&image.registry));
    port == image_port
        && pattern.split('.').count() == name.split('.').count()
        && pattern.split('.').zip(name.split('.')).all(|(pattern, label)| matches(pattern, label))
        && image.repository.starts_with(path)
}

/// Whether a DNS label matches a pattern in which `*` matches any characters.
fn matches(pattern: &str, label: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(mut rest) = label.strip_prefix(pieces.next().unwrap_or_default()) else { return false };
    let Some(last) = pieces.next_back() else { return rest.is_empty() };
    for piece in pieces {
        let Some(at) = rest.find(piece) else { return false };
        rest = &rest[at + piece.len()..];
    }
    rest.ends_with(last)
}

/// Parses an image name and adds the default tag if it has neither tag nor digest. The rest is unchanged, so that the
/// runtime can apply its own defaults.
///
/// # Errors
/// The error is reported as `InvalidImageName`.
pub(crate) fn reference(image: &str) -> Result<(Reference, String), InvalidImageName> {
    let read =
        Reference::parse(image).map_err(|source| InvalidImageName { image: image.to_owned(), source })?;
    let tag = read.tag.as_deref().filter(|tag| !image.ends_with(&format!(":{tag}")) && read.digest.is_none());
    let complete = tag.map_or_else(|| image.to_owned(), |tag| format!("{image}:{tag}"));
    Ok((read, complete))
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn keyring_matches_credentials_by_registry_and_path() {
        let mut ring = Keyring::default();
        let json = r#"{"auths": {
            "https://index.docker.io/v1/": {"auth": "dTpw"},
            "*.example.com/team/": {"username": "a", "password": "b"},
            "reg*.example.com/v2/team/x": {"username": "x", "password": "b"},
            "127.0.0.1:5000": {"username": "c", "password": "d"}}}"#;
        let mut secret = Secret::default().with(Secret::TYPE, "kubernetes.io/dockerconfigjson");
        secret.data_mut().insert(".dockerconfigjson", json.as_bytes());
        ring.add(&secret);
        let user = |image: &str| {
            let found = ring.find(&Reference::parse(image).unwrap()).into_iter();
            found.map(|credential| credential.auth.username).collect::<Vec<_>>().join(",")
        };
        for (image, users) in [
            ("busybox", "u"),
            ("docker.io/busybox", "u"),
            ("index.docker.io/a/b", "u"),
            ("reg.example.com/team/x", "x,a"),
            ("other.example.com/team/x", "a"),
            ("reg.example.com/teams/x", ""),
            ("reg.example.com:5000/team/x", ""),
            ("127.0.0.1:5000/x:1", "c"),
        ] {
            assert_eq!(user(image), users, "{image}");
        }
    }

    #[test]
    fn entries_are_read_as_go_reads_them() {
        for entry in [
            r#"{"auth": "dXM6cHc="}"#,
            r#"{"auth": "dXM6cHc"}"#,
            r#"{"auth": "dXM6\ncHc=\n"}"#,
            r#"{"username": "old", "password": "old", "auth": "dXM6cHc="}"#,
            r#"{"username": "us", "password": "pw", "auth": null}"#,
            r#"{"Username": "us", "Password": "pw", "Auth": ""}"#,
        ] {
            let read = auth(&serde_json::from_str(entry).unwrap());
            assert_eq!((read.username.as_str(), read.password.as_str()), ("us", "pw"), "{entry}");
        }
    }

    #[test]
    fn wildcard_patterns_match_host_labels() {
        for (pattern, label, fit) in [
            ("*", "", true),
            ("a*", "ab", true),
            ("a*c*e", "abcde", true),
            ("a*c", "ab", false),
            ("*a*a", "a", false),
            ("a", "ab", false),
        ] {
            assert_eq!(matches(pattern, label), fit, "{pattern} {label}");
        }
    }

    #[test]
    fn image_references_default_to_latest_and_invalid_ones_are_refused() {
        let digest = format!("a:1@sha256:{}", "0".repeat(64));
        for (image, complete) in [
            ("busybox", "busybox:latest"),
            ("127.0.0.1:5000/a/b", "127.0.0.1:5000/a/b:latest"),
            ("a/b:1.2_x", "a/b:1.2_x"),
            (&digest, &digest),
        ] {
            assert_eq!(reference(image).unwrap().1, complete);
        }
        assert_eq!(
            reference("Upper").unwrap_err().to_string(),
            "Failed to apply default image tag \"Upper\": couldn't parse image name \"Upper\": invalid reference \
             format: repository name (library/Upper) must be lowercase"
        );
    }
}
