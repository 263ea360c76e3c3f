//! Reads `<directory>/<registry>/hosts.toml` as containerd does from its `config_path`, and Docker-style certificate
//! files in the same directory.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use toml::{Table, Value};

use super::{clean, read, read_identity, read_pem, within};
use crate::images::Endpoint;
use isopod_shim::error::{Context, Error};

/// The configuration of one host.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Host {
    capabilities: Vec<String>,
    ca: Option<Value>,
    client: Option<Value>,
    skip_verify: bool,
    header: BTreeMap<String, Value>,
    override_path: bool,
    dial_timeout: Option<String>,
}

/// The endpoints of a registry; `None` if the directory does not configure it.
pub(super) fn endpoints(directory: &Path, registry: &str) -> Result<Option<Vec<Endpoint>>, Error> {
    // Not every filesystem allows colons in names.
    let other = registry.rsplit_once(':').map(|(host, port)| format!("{host}_{port}_"));
    let names = other.iter().map(String::as_str).chain([registry, "_default"]);
    let Some(dir) = names.map(|name| directory.join(name)).find(|dir| dir.is_dir()) else { return Ok(None) };
    let file = dir.join("hosts.toml");
    match read(&file)?.filter(|text| !text.trim().is_empty()) {
        Some(text) => parse(&text, &dir, registry).map(Some).map_err(|e| within(file.display(), e)),
        None => certificates(&dir, registry).map(|endpoint| Some(vec![endpoint])),
    }
}

/// The hosts in the order of the file, then the registry itself.
fn parse(text: &str, dir: &Path, registry: &str) -> Result<Vec<Endpoint>, Error> {
    let mut file: Table = toml::from_str(text).map_err(Error::invalid)?;
    let mut hosts: Vec<(String, Value)> = match file.remove("host") {
        Some(Value::Table(hosts)) => hosts.into_iter().collect(),
        Some(_) => return Err(Error::invalid("host is not a table")),
        None => Vec::new(),
    };
    let server = match file.remove("server") {
        Some(Value::String(server)) => server,
        Some(_) => return Err(Error::invalid("server is not a string")),
        None => String::new(),
    };
    hosts.push((server, Value::Table(file)));
    let mut endpoints = Vec::new();
    for (name, value) in hosts {
        let host: Host = value.try_into().map_err(|e| within(&name, e))?;
        let can = |what: &str| host.capabilities.iter().any(|known| known.eq_ignore_ascii_case(what));
        // A push-only host is of no use to a node.
        if host.capabilities.is_empty() || can("pull") {
            endpoints.push(host.endpoint(&name, dir, registry).map_err(|e| within(&name, e))?);
        }
    }
    Ok(endpoints)
}

impl Host {
    fn endpoint(&self, server: &str, dir: &Path, registry: &str) -> Result<Endpoint, Error> {
        let mut endpoint = match server {
            "" => Endpoint::of_registry(registry),
            server => Endpoint::new(url(server, self.override_path)),
        };
        endpoint.resolves = self.capabilities.is_empty()
            || self.capabilities.iter().any(|known| known.eq_ignore_ascii_case("resolve"));
        for path in self.ca.iter().flat_map(list) {
            endpoint.ca_certs.push(read_pem(&dir.join(text(path)?))?);
        }
        // Only one client certificate is presented; further ones would be for other CAs.
        if let Some(pair) = self.client.iter().flat_map(list).next() {
            let (certificate, key) = match list(pair) {
                [certificate] => (text(certificate)?, None),
                [certificate, key] => (text(certificate)?, Some(dir.join(text(key)?))),
                _ => return Err(Error::invalid("client is neither a file nor a pair of files")),
            };
            endpoint.identity = Some(read_identity(&dir.join(certificate), key.as_deref())?);
        }
        for (name, values) in &self.header {
            for value in list(values) {
                endpoint.headers.push((name.clone(), text(value)?.to_owned()));
            }
        }
        endpoint.skip_verify = self.skip_verify;
        let timeout = self.dial_timeout.as_deref().filter(|timeout| !timeout.is_empty());
        let timeout = timeout.map(isopod_api::duration::parse).transpose();
        endpoint.connect_timeout =
            timeout.map_err(|e| within("dial_timeout", e))?.filter(|limit| !limit.is_zero());
        Ok(endpoint)
    }
}

/// A server's URL prefix before the repository.
fn url(server: &str, is_path_whole: bool) -> String {
    let (scheme, rest) = server.split_once("://").unwrap_or(("https", server));
    let url = match clean(rest).as_str() {
        // This is Docker Hub's website, but many files use it for the registry.
        "docker.io" => return Endpoint::of_registry("docker.io").url,
        rest => format!("{scheme}://{rest}"),
    };
    if is_path_whole || url.ends_with("/v2") { url } else { format!("{url}/v2") }
}

/// A single value counts as a list of one.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(values) => values,
        value => std::slice::from_ref(value),
    }
}

fn text(value: &Value) -> Result<&str, Error> {
    let other = || Error::Invalid(format!("expected a string, found {}", value.type_str()));
    value.as_str().ok_or_else(other)
}

/// Docker's layout: `*.crt` are CA certificates, `*.cert` and `*.key` the client's certificate and key.
fn certificates(dir: &Path, registry: &str) -> Result<Endpoint, Error> {
    let mut endpoint = Endpoint::of_registry(registry);
    let entries = std::fs::read_dir(dir).what(|| format!("list {}", dir.display()))?;
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => endpoint.ca_certs.push(read_pem(&path)?),
            Some("cert") if endpoint.identity.is_none() => {
                let key = Some(path.with_extension("key")).filter(|key| key.exists());
                endpoint.identity = Some(read_identity(&path, key.as_deref())?);
            }
            _ => {}
        }
    }
    Ok(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        server = "https://registry.example"
        ca = "/nonexistent/../ca.crt"
        [host."https://z.example:5000"]
          capabilities = ["pull", "resolve"]
          ca = ["ca.crt", "more.crt"]
          client = [["client.cert", "client.key"]]
          dial_timeout = "1s"
          [host."https://z.example:5000".header]
            x-custom = ["a", "b"]
        [host."http://a.example/proxy"]
          capabilities = ["pull"]
          skip_verify = true
        [host."https://b.example/v2/proxy"]
          override_path = true
        [host."https://push.example"]
          capabilities = ["push"]
    "#;

    #[test]
    fn hosts_are_parsed_in_file_order_with_their_settings() {
        let tmp = tempfile::tempdir().expect("a directory");
        for name in ["ca.crt", "more.crt", "client.cert", "client.key"] {
            std::fs::write(tmp.path().join(name), name).expect("written");
        }
        let text = FILE.replace("/nonexistent/../", "");
        let hosts = parse(&text, tmp.path(), "registry.example").expect("hosts");
        let urls: Vec<&str> = hosts.iter().map(|host| host.url.as_str()).collect();
        let wanted = [
            "https://z.example:5000/v2",
            "http://a.example/proxy/v2",
            "https://b.example/v2/proxy",
            "https://registry.example/v2",
        ];
        assert_eq!(urls, wanted);
        assert_eq!(hosts.iter().map(|host| host.resolves).collect::<Vec<_>>(), [true, false, true, true]);
        assert_eq!(hosts[0].ca_certs, [b"ca.crt".to_vec(), b"more.crt".to_vec()]);
        assert_eq!(hosts[0].identity.as_deref(), Some(&b"client.cert\nclient.key"[..]));
        assert_eq!(hosts[0].headers, [("x-custom".into(), "a".into()), ("x-custom".into(), "b".into())]);
        assert_eq!(hosts[0].connect_timeout, Some(std::time::Duration::from_secs(1)));
        assert!(hosts[1].skip_verify && !hosts[2].skip_verify);
        assert_eq!(hosts[3].ca_certs, [b"ca.crt".to_vec()]);
        assert!(parse(FILE, tmp.path(), "r").expect_err("no such file").to_string().contains("ca.crt"));
    }

    #[test]
    fn server_values_are_normalized_to_api_urls() {
        for (server, is_path_whole, wanted) in [
            ("r.example:5000", false, "https://r.example:5000/v2"),
            ("http://r.example/v2/", false, "http://r.example/v2"),
            ("https://r.example/proxy", true, "https://r.example/proxy"),
            ("http://r.example//a//v2", false, "http://r.example/a/v2"),
            ("https://docker.io", false, "https://registry-1.docker.io/v2"),
        ] {
            assert_eq!(url(server, is_path_whole), wanted);
        }
    }

    #[test]
    fn registry_directory_is_used_with_fallback_to_default() {
        let tmp = tempfile::tempdir().expect("a directory");
        let first = |registry: &str| {
            let found = endpoints(tmp.path(), registry).expect("readable")?;
            Some((found[0].url.clone(), found[0].ca_certs.len()))
        };
        assert_eq!(first("r.example:5000"), None);
        for (dir, file, text) in [
            ("_default", "hosts.toml", "[host.\"https://all.example\"]"),
            ("r.example:5000", "ca.crt", "x"),
            ("docker.io", "hosts.toml", ""),
        ] {
            std::fs::create_dir_all(tmp.path().join(dir)).expect("a directory");
            std::fs::write(tmp.path().join(dir).join(file), text).expect("written");
        }
        assert_eq!(first("r.example:5000"), Some(("https://r.example:5000/v2".to_owned(), 1)));
        assert_eq!(first("docker.io"), Some(("https://registry-1.docker.io/v2".to_owned(), 0)));
        assert_eq!(first("other.example"), Some(("https://all.example/v2".to_owned(), 0)));
    }
}
