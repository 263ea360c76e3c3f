//! Extender configuration and the HTTP connection to an extender.

use super::error::{CallError, ClientError, ValidationError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::CONTENT_TYPE;
use isopod_api::{Value, json};
use isopod_pki::CaBundle;
use isopod_pki::reload::{Files, Reloading};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `httpTimeout`.
const TIMEOUT: Duration = Duration::from_secs(5);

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
    std::fs::read(files.add(path))
        .map(Some)
        .map_err(|source| ClientError::Read { path: path.clone(), source })
}

/// Requests to one extender.
pub(super) struct Connection {
    client: Reloading<kube::Client>,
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

    fn client(config: &ExtenderConfig, url: &str, files: &mut Files) -> Result<kube::Client, ClientError> {
        let mut to = kube::Config::new(url.parse()?);
        let tls = config.tls_config.clone().unwrap_or_default();
        let ca = pem(&tls.ca_data, tls.ca_file.as_ref(), files)?;
        // The pod is retried after its backoff. Retrying here would block all other pods.
        to.default_retry = false;
        // As upstream: with `enableHTTPS` and no CA, the server certificate is not verified.
        to.accept_invalid_certs = tls.insecure || config.enable_https && ca.is_none();
        to.tls_server_name = Some(tls.server_name).filter(|name| !name.is_empty());
        if let Some(ca) = ca {
            if !to.accept_invalid_certs && url.starts_with("https") {
                CaBundle::check(&String::from_utf8_lossy(&ca))?;
            }
            let roots = CertificateDer::pem_slice_iter(&ca).map(|der| der.map(|der| der.as_ref().to_vec()));
            to.root_cert = Some(roots.collect::<Result<_, _>>()?);
        }
        let certificate = pem(&tls.cert_data, tls.cert_file.as_ref(), files)?;
        let key = pem(&tls.key_data, tls.key_file.as_ref(), files)?;
        if let Some((certificate, key)) = certificate.zip(key) {
            let auth = json!({"client-certificate-data": STANDARD.encode(certificate), "client-key-data": STANDARD.encode(key)});
            to.auth_info = isopod_api::object::typed(&auth)?;
        }
        isopod_client::connect::unmeasured(&to).map_err(ClientError::Build)
    }

    pub(super) async fn post(&self, verb: &str, arguments: &Value) -> Result<Value, CallError> {
        let request = http::Request::post(format!("/{verb}"))
            .header(CONTENT_TYPE, "application/json")
            .body(arguments.to_string().into_bytes())?;
        let (url, client) = (&self.url, self.client.current());
        match tokio::time::timeout(self.timeout, client.request_text(request)).await {
            Err(_) => {
                Err(CallError::Timeout { url: url.clone(), verb: verb.to_owned(), timeout: self.timeout })
            }
            Ok(Err(kube::Error::Api(status))) => {
                Err(CallError::Status { url: url.clone(), verb: verb.to_owned(), code: status.code })
            }
            Ok(Err(error)) => Err(CallError::Transport(Box::new(error))),
            Ok(Ok(text)) => serde_json::from_str(&text).map_err(CallError::Decode),
        }
    }
}
