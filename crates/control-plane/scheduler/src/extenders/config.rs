//! Extender configuration and the HTTP connection to an extender.

use super::error::{CallError, ClientError, ValidationError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use http::header::CONTENT_TYPE;
use isopod_api::{Value, json};
use isopod_http_connection::client::{Client, Proxies, Request, Settings};
use isopod_pki::CaBundle;
use isopod_pki::reload::{Files, Reloading};
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `httpTimeout`.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on a response, which may have the objects of all nodes.
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// An entry of `extenders`. A step whose verb is empty is skipped.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ExtenderConfig {
    pub(super) url_prefix: String,
    pub(super) filter_verb: String,
    pub(super) preempt_verb: String,
    pub(super) prioritize_verb: String,
    pub(super) bind_verb: String,
    /// The multiplier of its scores.
    pub(super) weight: i64,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: Option<TlsConfig>,
    #[serde(rename = "httpTimeout")]
    http_timeout: Option<String>,
    /// Whether it caches nodes, so that only their names are sent.
    pub(super) node_cache_capable: bool,
    /// If not empty, it is called only for pods that request one of these.
    pub(super) managed_resources: Vec<ManagedResource>,
    /// Whether scheduling continues when it fails.
    pub(super) ignorable: bool,
}

/// A resource that an extender manages.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ManagedResource {
    pub(super) name: String,
    /// Whether the built-in plugins ignore the resource.
    ignored_by_scheduler: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct TlsConfig {
    insecure: bool,
    server_name: String,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    cert_data: String,
    key_data: String,
    ca_data: String,
}

impl ExtenderConfig {
    /// Resources that the built-in plugins ignore.
    pub(crate) fn ignored_resources(&self) -> impl Iterator<Item = &str> {
        self.managed_resources.iter().filter(|r| r.ignored_by_scheduler).map(|r| r.name.as_str())
    }

    /// Checks all extenders of a configuration.
    ///
    /// # Errors
    /// Names the field.
    pub(crate) fn validate(all: &[ExtenderConfig]) -> Result<(), ValidationError> {
        for (n, extender) in all.iter().enumerate() {
            if !extender.prioritize_verb.is_empty() && extender.weight <= 0 {
                return Err(ValidationError::Weight(n));
            }
            if extender.url_prefix.parse::<http::Uri>().map_or(true, |url| url.host().is_none()) {
                return Err(ValidationError::Url(n, extender.url_prefix.clone()));
            }
            extender.timeout().map_err(|error| ValidationError::Timeout(n, error))?;
            for resource in &extender.managed_resources {
                let extended = resource.name.contains('/') && !resource.name.contains("kubernetes.io/");
                if !extended {
                    return Err(ValidationError::ResourceName(n, resource.name.clone()));
                }
                let managers =
                    all.iter().flat_map(|e| &e.managed_resources).filter(|r| r.name == resource.name);
                if managers.count() > 1 {
                    return Err(ValidationError::DuplicateResource(n, resource.name.clone()));
                }
            }
        }
        match all.iter().filter(|extender| !extender.bind_verb.is_empty()).count() {
            0 | 1 => Ok(()),
            count => Err(ValidationError::MultipleBinders { count }),
        }
    }

    fn timeout(&self) -> Result<Duration, isopod_api::duration::ParseError> {
        let stated = self.http_timeout.as_deref().map(isopod_api::duration::parse).transpose()?;
        Ok(stated.filter(|timeout| !timeout.is_zero()).unwrap_or(TIMEOUT))
    }
}

/// Reads PEM from a base64 `…Data` field, or else from a file.
fn pem(data: &str, file: Option<&PathBuf>, files: &mut Files) -> Result<Option<Vec<u8>>, ClientError> {
    if !data.is_empty() {
        return Ok(Some(STANDARD.decode(data)?));
    }
    let Some(path) = file else { return Ok(None) };
    isopod_files::trusted::read(files.add(path))
        .map(Some)
        .map_err(|source| ClientError::Read { path: path.clone(), source })
}

/// Requests to one extender.
pub(super) struct Connection {
    client: Reloading<Client>,
    url: String,
    timeout: Duration,
}

impl Connection {
    pub(super) fn new(config: &ExtenderConfig) -> Result<Self, ClientError> {
        let url = config.url_prefix.trim_end_matches('/').to_owned();
        let (settings, to) = (config.clone(), url.clone());
        let client = Reloading::new(move |files| Self::client(&settings, &to, files))?;
        Ok(Connection { client, url, timeout: config.timeout()? })
    }

    fn client(config: &ExtenderConfig, url: &str, files: &mut Files) -> Result<Client, ClientError> {
        let mut to = kube::Config::new(url.parse()?);
        let tls = config.tls_config.clone().unwrap_or_default();
        let ca = pem(&tls.ca_data, tls.ca_file.as_ref(), files)?;
        // As upstream: with `enableHTTPS` and no CA, the server certificate is not verified.
        to.accept_invalid_certs = tls.insecure || config.enable_https && ca.is_none();
        if let Some(ca) = ca {
            if !to.accept_invalid_certs && url.starts_with("https") {
                CaBundle::check(&String::from_utf8_lossy(&ca))?;
            }
            let blocks = isopod_pki::pem::blocks(&ca).into_iter();
            let certificates = blocks.filter(|block| block.label == isopod_pki::pem::CERTIFICATE);
            to.root_cert = Some(certificates.map(|block| block.der).collect());
        }
        let certificate = pem(&tls.cert_data, tls.cert_file.as_ref(), files)?;
        let key = pem(&tls.key_data, tls.key_file.as_ref(), files)?;
        if let Some((certificate, key)) = certificate.zip(key) {
            let auth = json!({"client-certificate-data": STANDARD.encode(certificate), "client-key-data": STANDARD.encode(key)});
            to.auth_info = isopod_api::object::typed(&auth)?;
        }
        Ok(Client::new(Settings {
            tls: Some(isopod_client::tls_config(&to).map_err(ClientError::Tls)?.into()),
            server_name: Some(tls.server_name).filter(|name| !name.is_empty()),
            proxies: Proxies::of_process().clone(),
            user_agent: "kube-scheduler",
            ..Settings::default()
        }))
    }

    pub(super) async fn post(&self, verb: &str, arguments: &Value) -> Result<Value, CallError> {
        let late =
            || CallError::Timeout { url: self.url.clone(), verb: verb.to_owned(), timeout: self.timeout };
        tokio::time::timeout(self.timeout, self.exchange(verb, arguments)).await.map_err(|_| late())?
    }

    async fn exchange(&self, verb: &str, arguments: &Value) -> Result<Value, CallError> {
        let url = format!("{}/{}", self.url, verb.trim_start_matches('/')).parse()?;
        let request = Request { body: arguments.to_string().into(), ..Request::new(Method::POST, url) };
        let client = self.client.current();
        let mut response = client.follow(request.header(CONTENT_TYPE, "application/json")?).await?;
        if !response.status.is_success() {
            let code = response.status.as_u16();
            return Err(CallError::Status { url: self.url.clone(), verb: verb.to_owned(), code });
        }
        let body = response.bytes(RESPONSE_BYTES_MAX).await?;
        // As Go's decoder, this ignores what follows the first value.
        Ok(Value::deserialize(&mut serde_json::Deserializer::from_slice(&body))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_client::{Clock, SystemClock};
    use isopod_pki::tls::{Clients, ServingCertificate, server_config};
    use isopod_pki::{Identity, Leaf};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn extender_client_reloads_its_ca_and_certificate_files() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let identity = Identity { client: true, ..Identity::server("e", [], [[127, 0, 0, 1].into()]) };
        let issue = || Leaf::self_signed(&identity, Duration::from_secs(3600), SystemClock.now()).unwrap();
        let (old, new, directory) = (issue(), issue(), tempfile::tempdir().unwrap());
        let clients = Clients::Required { ca_pem: new.certificate_pem.clone() };
        let tls = server_config(ServingCertificate::new(&new).unwrap(), &clients, &[]).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url_prefix = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = tokio_rustls::TlsAcceptor::from(tls.clone()).accept(stream).await else {
                    continue;
                };
                while stream.read_u8().await.is_ok_and(|byte| byte != b'}') {}
                let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
                let _ = stream.write_all(response).await;
                let _ = stream.shutdown().await;
            }
        });
        let [certificate, key] = ["crt", "key"].map(|name| directory.path().join(name));
        let write = |leaf: &Leaf| {
            std::fs::write(&certificate, &leaf.certificate_pem).unwrap();
            std::fs::write(&key, &leaf.key_pem).unwrap();
        };
        write(&old);
        let (ca_file, cert_file) = (Some(certificate.clone()), Some(certificate.clone()));
        let tls_config =
            Some(TlsConfig { ca_file, cert_file, key_file: Some(key.clone()), ..TlsConfig::default() });
        let config = ExtenderConfig { url_prefix, tls_config, ..ExtenderConfig::default() };
        let (connection, arguments) = (Connection::new(&config).unwrap(), json!({}));
        assert!(connection.post("filter", &arguments).await.is_err());
        write(&new);
        isopod_testkit::until_reloaded(async || connection.post("filter", &arguments).await.is_ok()).await;
    }

    #[tokio::test]
    async fn an_extender_may_redirect_within_its_server_and_answer_sloppily() {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url_prefix = format!("http://{}/api", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"{}") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let response = match String::from_utf8(request).unwrap().split(' ').nth(1).unwrap() {
                    "/api/filter" => "308 Moved\nConnection: close\nLocation: /filter/\n\n",
                    "/filter/" => "  200\nContent-Type : text/plain\nX: a\n b\n\n7\nmore",
                    _ => "307 Moved\nConnection: close\nLocation: http://127.0.0.1:1/other\n\n",
                };
                stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
            }
        });
        let connection =
            Connection::new(&ExtenderConfig { url_prefix, ..ExtenderConfig::default() }).unwrap();
        assert_eq!(connection.post("filter", &json!({})).await.unwrap(), json!(7));
        let refused = connection.post("bind", &json!({})).await.unwrap_err().to_string();
        assert!(refused.ends_with("code 307"), "{refused}");
    }

    #[test]
    fn an_extender_is_called_through_the_proxy_of_the_process() {
        isopod_testkit::own_process!();
        let _ = rustls::crypto::ring::default_provider().install_default();
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = proxy.local_addr().unwrap();
            Proxies::read(|name| (name == "HTTP_PROXY").then(|| format!("http://{address}"))).install();
            tokio::spawn(async move {
                let (mut stream, mut request) = (proxy.accept().await.unwrap().0, Vec::new());
                while !request.ends_with(b"{}") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let is_proxied = request.starts_with(b"POST http://extender.invalid/filter ");
                stream.write_all(format!("HTTP/1.1 200 OK\r\n\r\n{is_proxied}").as_bytes()).await.unwrap();
            });
            let config =
                ExtenderConfig { url_prefix: "http://extender.invalid".into(), ..ExtenderConfig::default() };
            assert_eq!(
                Connection::new(&config).unwrap().post("filter", &json!({})).await.unwrap(),
                json!(true)
            );
        });
    }
}
