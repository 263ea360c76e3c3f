//! k3s-style `registries.yaml`: one file that configures all registries.
//!
//! Templates render unset values as `""` or as nothing, which k3s takes for absent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use isopod_cri::Reference;
use isopod_cri::v1::AuthConfig;
use regex::Regex;
use serde::Deserialize;

use super::{clean, read_identity, read_pem, within};
use crate::images::{Credentials, Endpoint};
use isopod_shim::error::Error;

/// The entry for registries that have none of their own.
const ANY: &str = "*";
/// The names of Docker Hub in `configs`, by precedence.
const HUB_NAMES: [&str; 3] = ["registry-1.docker.io", "docker.io", "index.docker.io"];

#[derive(Deserialize, Default)]
#[serde(default)]
struct File {
    mirrors: BTreeMap<String, Mirror>,
    configs: BTreeMap<String, Config>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Mirror {
    endpoint: Vec<Option<String>>,
    /// Regular expressions and their replacements, applied to repository names.
    rewrite: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Config {
    auth: Option<Auth>,
    tls: Option<Tls>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Auth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Tls {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<bool>,
}

/// The mirrors of an image's registry, then the registry itself.
pub(super) fn endpoints(text: &str, image: &Reference) -> Result<Vec<Endpoint>, Error> {
    // A file with only comments parses as null.
    let file: Option<File> = isopod_api::yaml::from_slice(text.as_bytes()).map_err(Error::invalid)?;
    let file = file.unwrap_or_default();
    let mut endpoints: Vec<Endpoint> = Vec::new();
    let own = file.endpoint(&image.registry, Endpoint::of_registry(&image.registry).url)?;
    let mirror = [image.registry.as_str(), ANY, "_default"].into_iter().find_map(|key| file.mirrors.get(key));
    if let Some(mirror) = mirror {
        let repository = mirror.rewritten(&image.repository)?;
        for address in mirror.endpoint.iter().flatten() {
            let (host, url) = url(address.trim());
            if host.is_empty() || isopod_http_connection::client::Url::parse(&url).is_err() {
                tracing::warn!(registry = image.registry, "ignoring a mirror endpoint that is not a URL");
            } else if !endpoints.iter().any(|known| known.url == url) {
                endpoints
                    .push(Endpoint { repository: Some(repository.clone()), ..file.endpoint(host, url)? });
            }
        }
    }
    // As the last endpoint, the registry is asked only for the rewritten name.
    let is_asked = endpoints.iter().enumerate().any(|(i, endpoint)| {
        let is_enough = i + 1 == endpoints.len() || endpoint.repository.as_ref() == Some(&image.repository);
        endpoint.url == own.url && is_enough
    });
    if !is_asked {
        endpoints.push(own);
    }
    Ok(endpoints)
}

/// The certificate and key files in `configs`, each once. An invalid file has none.
pub(super) fn certificate_files(text: &str) -> Vec<PathBuf> {
    let file: Option<File> = isopod_api::yaml::from_slice(text.as_bytes()).unwrap_or_default();
    let settings = file.unwrap_or_default().configs.into_values().filter_map(|config| config.tls);
    let paths = settings.flat_map(|tls| [tls.ca_file, tls.cert_file, tls.key_file]).flatten();
    let paths: BTreeSet<PathBuf> = paths.filter(|path| !path.is_empty()).map(PathBuf::from).collect();
    paths.into_iter().collect()
}

impl File {
    /// The entries for a host, by precedence. A key may also be a URL, or have the port 443.
    fn configs(&self, host: &str) -> Vec<&Config> {
        let names: &[&str] = if HUB_NAMES.contains(&host) { &HUB_NAMES } else { &[host] };
        let exact = names.iter().filter_map(|name| self.configs.get(*name));
        let similar =
            self.configs.iter().filter(|(key, _)| names.iter().any(|name| host_name(name) == host_name(key)));
        let found: Vec<&Config> = exact.chain(similar.map(|(_, config)| config)).collect();
        if found.is_empty() { self.configs.get(ANY).into_iter().collect() } else { found }
    }

    /// The credentials for a host. Those of Docker Hub may be under another of its names than the TLS settings.
    fn credentials(&self, host: &str) -> Result<Option<Credentials>, Error> {
        for auth in self.configs(host).into_iter().filter_map(|config| config.auth.as_ref()) {
            let text = |field: &Option<String>| field.clone().unwrap_or_default();
            let auth = AuthConfig {
                username: text(&auth.username),
                password: text(&auth.password),
                auth: text(&auth.auth),
                identity_token: text(&auth.identity_token),
                ..AuthConfig::default()
            };
            let credentials = Credentials::from_cri(Some(&auth)).map_err(|e| within(host, e))?;
            if credentials != Credentials::anonymous() {
                return Ok(Some(credentials));
            }
        }
        Ok(None)
    }

    /// An endpoint with the host's configuration.
    fn endpoint(&self, host: &str, url: String) -> Result<Endpoint, Error> {
        let mut endpoint = Endpoint::new(url);
        endpoint.credentials = self.credentials(host)?;
        let named = self.configs.keys().filter(|key| *key != ANY).map(|key| host_name(key));
        for name in
            named.map(|name| if HUB_NAMES.contains(&name.as_str()) { HUB_NAMES[0].to_owned() } else { name })
        {
            // A mistake in another host's entry does not fail this pull.
            if let Ok(Some(credentials)) = self.credentials(&name) {
                endpoint.other_credentials.insert(name, credentials);
            }
        }
        let Some(tls) = self.configs(host).into_iter().find_map(|config| config.tls.as_ref()) else {
            return Ok(endpoint);
        };
        if let Some(path) = non_empty_path(tls.ca_file.as_deref()) {
            endpoint.ca_certs.push(read_pem(path)?);
        }
        if let Some(path) = non_empty_path(tls.cert_file.as_deref()) {
            endpoint.identity = Some(read_identity(path, non_empty_path(tls.key_file.as_deref()))?);
        }
        endpoint.skip_verify = tls.insecure_skip_verify.unwrap_or_default();
        Ok(endpoint)
    }
}

fn non_empty_path(path: Option<&str>) -> Option<&Path> {
    path.filter(|path| !path.is_empty()).map(Path::new)
}

/// The host of a key in `configs`, in lower case and without the port 443. A key with a repository names none.
fn host_name(key: &str) -> String {
    let host = match key.split_once("://") {
        Some((_, rest)) => ["/", "/v1", "/v2"].into_iter().fold(rest, |rest, end| rest.trim_end_matches(end)),
        None => key,
    };
    host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase()
}

impl Mirror {
    /// The repository name on the mirrors, according to the first rewrite rule that changes it.
    fn rewritten(&self, repository: &str) -> Result<String, Error> {
        for (pattern, text) in &self.rewrite {
            let pattern = Regex::new(pattern).map_err(|e| within("rewrite", e))?;
            let rewritten = pattern.replace_all(repository, text.as_deref().unwrap_or_default());
            if rewritten != repository {
                return Ok(clean(&rewritten));
            }
        }
        Ok(repository.to_owned())
    }
}

/// The host of an endpoint, and its URL prefix before the repository. An explicit path is kept.
fn url(address: &str) -> (&str, String) {
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, address.trim_start_matches("//")),
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let own = Endpoint::of_registry(host).url;
    let (own_scheme, own_rest) = own.split_once("://").unwrap_or(("https", &own));
    let path = clean(path);
    let path = if path.is_empty() { "v2" } else { &path };
    (host, format!("{}://{}/{path}", scheme.unwrap_or(own_scheme), own_rest.trim_end_matches("/v2")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
mirrors:
  docker.io:
    endpoint: ["https://m.example:5000", "m2.example/v2/proxy/", "http://127.0.0.1:5000"]
    rewrite: {"^library/(.*)": "mirrored/$1"}
  "*":
    endpoint: ["https://all.example"]
  r.example:
    endpoint: ["https://r.example"]
configs:
  "m.example:5000":
    auth: {username: u, password: p}
    tls: {insecure_skip_verify: true}
  docker.io:
    auth: {auth: dTpw}
"#;

    #[test]
    fn mirrors_rewrites_and_credentials_apply_to_endpoints() {
        let of = |name: &str| endpoints(FILE, &Reference::parse(name).expect("a name")).expect("endpoints");
        let seen = |name: &str| {
            let seen = of(name).into_iter().map(|e| (e.url, e.repository, e.credentials.is_some()));
            seen.collect::<Vec<_>>()
        };
        let rewritten = Some("mirrored/busybox".to_owned());
        assert_eq!(
            seen("busybox"),
            [
                ("https://m.example:5000/v2".to_owned(), rewritten.clone(), true),
                ("https://m2.example/v2/proxy".to_owned(), rewritten.clone(), false),
                ("http://127.0.0.1:5000/v2".to_owned(), rewritten, false),
                ("https://registry-1.docker.io/v2".to_owned(), None, true),
            ]
        );
        assert!(of("busybox")[0].skip_verify);
        assert_eq!(of("a/b")[0].repository.as_deref(), Some("a/b"));
        assert_eq!(of("quay.io/x")[0].url, "https://all.example/v2");
        // A registry that is its own mirror is asked once.
        assert_eq!(seen("r.example/x"), [("https://r.example/v2".to_owned(), Some("x".to_owned()), false)]);
    }

    #[test]
    fn empty_file_is_accepted_and_invalid_settings_are_refused() {
        let image = Reference::parse("busybox").expect("a name");
        assert_eq!(endpoints("# nothing\n", &image).expect("none").len(), 1);
        for (text, want) in [
            ("mirrors: {docker.io: {rewrite: {\"(\": x}}}", "rewrite"),
            ("configs: {docker.io: {auth: {auth: \"?\"}}}", "docker.io: registry credentials"),
            ("configs: {docker.io: {tls: {ca_file: /nonexistent}}}", "/nonexistent"),
        ] {
            let error = endpoints(text, &image).expect_err(want).to_string();
            assert!(error.contains(want), "{error}");
        }
    }

    #[test]
    fn docker_hub_is_configured_under_any_of_its_names() {
        for key in ["docker.io", "registry-1.docker.io", "https://index.docker.io/v1/", "Docker.io:443"] {
            let text = format!(
                "configs: {{'{key}': {{auth: {{username: u, password: 0123}}}}, \
                 index.docker.io: {{tls: {{insecure_skip_verify: true}}}}}}"
            );
            let of =
                |name: &str| endpoints(&text, &Reference::parse(name).expect("a name")).expect(key).remove(0);
            let auth = AuthConfig { username: "u".into(), password: "0123".into(), ..AuthConfig::default() };
            assert_eq!(of("busybox").credentials, Credentials::from_cri(Some(&auth)).ok(), "{key}");
            assert!(of("busybox").skip_verify, "{key}");
            let other = of("r.example/a");
            assert!(
                other.credentials.is_none() && other.other_credentials.keys().eq([HUB_NAMES[0]]),
                "{key}"
            );
        }
    }

    #[test]
    fn values_that_a_template_left_empty_are_absent() {
        let text = r#"
mirrors:
  docker.io:
    endpoint: ["", null, "https://", "m.example", "https://m.example/", "https://docker.io", "n.example//v2//p"]
    rewrite: {"^library": }
  quay.io:
configs:
  m.example:
    auth: {username: "", password: , auth: }
    tls: {ca_file: "", cert_file: "", key_file: , insecure_skip_verify: }
  docker.io:
    auth:
    tls:
"#;
        let found = endpoints(text, &Reference::parse("busybox").expect("a name")).expect("endpoints");
        let seen: Vec<_> = found.iter().map(|e| (e.url.as_str(), e.repository.as_deref())).collect();
        let hub = "https://registry-1.docker.io/v2";
        let name = Some("busybox");
        assert_eq!(
            seen,
            [("https://m.example/v2", name), (hub, name), ("https://n.example/v2/p", name), (hub, None)]
        );
        assert!(
            found.iter().all(|e| e.credentials.is_none() && e.ca_certs.is_empty() && e.identity.is_none())
        );
    }
}
