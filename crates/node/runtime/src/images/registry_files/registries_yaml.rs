//! k3s-style `registries.yaml`: one file that configures all registries.

use std::collections::BTreeMap;
use std::path::PathBuf;

use isopod_cri::Reference;
use isopod_cri::v1::AuthConfig;
use regex::Regex;
use serde::Deserialize;

use super::{read_identity, read_pem, within};
use crate::error::Error;
use crate::images::{Credentials, Endpoint};

/// The entry for registries that have none of their own.
const ANY: &str = "*";

#[derive(Deserialize, Default)]
#[serde(default)]
struct File {
    mirrors: BTreeMap<String, Mirror>,
    configs: BTreeMap<String, Config>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Mirror {
    endpoint: Vec<String>,
    /// Regular expressions and their replacements, applied to repository names.
    rewrite: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Config {
    auth: Option<Auth>,
    tls: Tls,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Auth {
    username: String,
    password: String,
    auth: String,
    identity_token: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Tls {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure_skip_verify: bool,
}

/// The mirrors of an image's registry, then the registry itself.
pub(super) fn endpoints(text: &str, image: &Reference) -> Result<Vec<Endpoint>, Error> {
    // A file with only comments parses as null.
    let file: Option<File> = isopod_api::yaml::from_slice(text.as_bytes()).map_err(Error::invalid)?;
    let file = file.unwrap_or_default();
    let mut endpoints = Vec::new();
    let own = file.own(&image.registry)?;
    if let Some(mirror) = file.mirrors.get(&image.registry).or_else(|| file.mirrors.get(ANY)) {
        let repository = mirror.rewritten(&image.repository)?;
        for address in &mirror.endpoint {
            let (host, url) = url(address);
            let mut endpoint = Endpoint::new(url);
            endpoint.repository = Some(repository.clone());
            file.configure(host, &mut endpoint)?;
            endpoints.push(endpoint);
        }
    }
    if !endpoints.iter().any(|endpoint| endpoint.url == own.url) {
        endpoints.push(own);
    }
    Ok(endpoints)
}

impl File {
    fn own(&self, registry: &str) -> Result<Endpoint, Error> {
        let mut endpoint = Endpoint::of_registry(registry);
        self.configure(registry, &mut endpoint)?;
        Ok(endpoint)
    }

    /// Applies the host's configuration to an endpoint.
    fn configure(&self, host: &str, endpoint: &mut Endpoint) -> Result<(), Error> {
        let Some(config) = self.configs.get(host).or_else(|| self.configs.get(ANY)) else { return Ok(()) };
        if let Some(auth) = &config.auth {
            let auth = AuthConfig {
                username: auth.username.clone(),
                password: auth.password.clone(),
                auth: auth.auth.clone(),
                identity_token: auth.identity_token.clone(),
                ..AuthConfig::default()
            };
            endpoint.credentials = Some(Credentials::from_cri(Some(&auth)).map_err(|e| within(host, e))?);
        }
        let tls = &config.tls;
        if let Some(path) = &tls.ca_file {
            endpoint.ca_certs.push(read_pem(path)?);
        }
        if let Some(path) = &tls.cert_file {
            endpoint.identity = Some(read_identity(path, tls.key_file.as_deref())?);
        }
        endpoint.skip_verify = tls.insecure_skip_verify;
        Ok(())
    }
}

impl Mirror {
    /// The repository name on the mirrors, according to the first rewrite rule that changes it.
    fn rewritten(&self, repository: &str) -> Result<String, Error> {
        for (pattern, text) in &self.rewrite {
            let pattern = Regex::new(pattern).map_err(|e| within("rewrite", e))?;
            let rewritten = pattern.replace_all(repository, text);
            if rewritten != repository {
                return Ok(rewritten.into_owned());
            }
        }
        Ok(repository.to_owned())
    }
}

/// The host of an endpoint, and its URL prefix before the repository. An explicit path is kept.
fn url(address: &str) -> (&str, String) {
    let (scheme, rest) = match address.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, address),
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let own = Endpoint::of_registry(host).url;
    let (own_scheme, own_rest) = own.split_once("://").unwrap_or(("https", &own));
    let path = match path.trim_end_matches('/') {
        "" | "v2" => "v2",
        path => path,
    };
    let server = own_rest.trim_end_matches("/v2");
    let registry = if server == "registry-1.docker.io" { "docker.io" } else { host };
    (registry, format!("{}://{server}/{path}", scheme.unwrap_or(own_scheme)))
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
}
