//! Builds network clients from a kubeconfig file, or from a URL and certificates.

use futures::future::BoxFuture;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kube::config::{AuthInfo, KubeConfigOptions};

use crate::kubeconfig::read_kubeconfig;
use crate::kubeconfig_tls::KubeconfigTls;
use crate::request_metrics::{Measured, host};
use crate::servers::Servers;
use crate::transport;
use crate::user_agent::{self, Component};

/// An error creating a client.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The kubeconfig cannot be read.
    #[error("failed to read kubeconfig {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is not a valid kubeconfig.
    #[error("kubeconfig {path} is not valid")]
    Parse {
        /// The file.
        path: PathBuf,
        /// The parse error and its location.
        #[source]
        source: isopod_api::yaml::Error,
    },
    /// The kubeconfig refers to something that does not exist.
    #[error("failed to load kubeconfig {path}")]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: kube::config::KubeconfigError,
    },
    /// The address is not a URL.
    #[error("API server address {url:?} is not a URL")]
    Url {
        /// The invalid address.
        url: String,
    },
    /// The CA bundle holds no readable certificate.
    #[error("CA bundle contains no valid certificate")]
    CaBundle,
    /// The client could not be built, for instance because the key and certificate do not match.
    #[error("failed to create a client for {url}")]
    Client {
        /// The API server.
        url: String,
        /// What failed.
        #[source]
        source: Box<kube::Error>,
    },
}

/// A client for the current context of the kubeconfig at `path`.
///
/// # Errors
/// When the file is unreadable, incomplete or its credentials are unusable.
pub fn from_kubeconfig(path: &Path) -> BoxFuture<'_, Result<crate::Client, ConnectError>> {
    from_kubeconfig_as(path, Component::Command)
}

/// As [`from_kubeconfig`], for a component. Unless that is a command, its CA and client certificate are reloaded when
/// they change.
///
/// # Errors
/// When the file is unreadable, incomplete or its credentials are unusable.
pub fn from_kubeconfig_as(
    path: &Path,
    component: Component,
) -> BoxFuture<'_, Result<crate::Client, ConnectError>> {
    from_kubeconfig_at(path, None, component)
}

/// The settings of a kubeconfig's current context. `server`, a URL or `HOST:PORT`, replaces its address unless empty.
///
/// # Errors
/// When the file is unreadable or incomplete, or `server` is invalid.
pub fn load_kubeconfig<'a>(
    path: &'a Path,
    server: Option<&'a str>,
) -> BoxFuture<'a, Result<kube::Config, ConnectError>> {
    Box::pin(async move {
        let fail = |source| ConnectError::Kubeconfig { path: path.to_owned(), source };
        let options = KubeConfigOptions::default();
        let mut config =
            kube::Config::from_custom_kubeconfig(read_kubeconfig(path)?, &options).await.map_err(fail)?;
        if let Some(server) = server.filter(|server| !server.is_empty()) {
            let url = if server.contains("://") { server.to_owned() } else { format!("https://{server}") };
            config.cluster_url = url.parse().map_err(|_| ConnectError::Url { url: server.to_owned() })?;
        }
        Ok(config)
    })
}

/// As [`from_kubeconfig_as`], with the address of [`load_kubeconfig`].
///
/// # Errors
/// As both.
pub fn from_kubeconfig_at<'a>(
    path: &'a Path,
    server: Option<&'a str>,
    component: Component,
) -> BoxFuture<'a, Result<crate::Client, ConnectError>> {
    Box::pin(async move {
        let tls = if component == Component::Command { None } else { KubeconfigTls::of(path) };
        let mut config = load_kubeconfig(path, server).await?;
        // Connect to the API server directly, ignoring proxy environment variables.
        config.proxy_url = None;
        component.identify(&mut config);
        match tls {
            Some(tls) => Ok(Servers::new(config)?.following(Some(tls)).client()),
            None => from_config(config),
        }
    })
}

/// A client whose requests count in the metrics of the component that `config` [identifies](Component::identify).
///
/// # Errors
/// When the credentials or CA certificates are invalid.
pub fn from_config(config: kube::Config) -> Result<crate::Client, ConnectError> {
    let (url, target) = (config.cluster_url.clone(), user_agent::target(&config));
    let builder = transport::builder(&config)
        .map_err(|source| ConnectError::Client { url: url.to_string(), source: Box::new(source) })?;
    let Some(target) = target else { return Ok(builder.build().into()) };
    let measure = tower::layer::layer_fn(|service| Measured { service, target, host: host(&url).into() });
    Ok(builder.with_layer(&measure).build().into())
}

/// A client that trusts `ca_pem` and presents the given certificate. Must be called within a tokio runtime.
///
/// # Errors
/// When the URL or a PEM block is invalid.
pub fn from_tls(
    url: &str,
    ca_pem: &str,
    cert_pem: &str,
    key_pem: &str,
) -> Result<crate::Client, ConnectError> {
    let bad_url = || ConnectError::Url { url: url.to_owned() };
    let mut config = kube::Config::new(url.parse().map_err(|_| bad_url())?);
    config.root_cert = Some(ca_certificates(ca_pem)?);
    Component::Command.identify(&mut config);
    config.auth_info = certificate_auth(cert_pem, key_pem);
    unmeasured(&config).map_err(|source| ConnectError::Client { url: url.to_owned(), source })
}

/// A client whose requests count in no metrics. Unlike `kube::Client::try_from`, it detects a silent server.
///
/// # Errors
/// When the credentials or CA certificates are invalid.
pub fn unmeasured(config: &kube::Config) -> Result<crate::Client, Box<kube::Error>> {
    Ok(transport::builder(config)?.build().into())
}

/// The certificates of a bundle, in DER.
pub(crate) fn ca_certificates(pem: &str) -> Result<Vec<Vec<u8>>, ConnectError> {
    let certificates = isopod_pki::tls::certificates(pem).map_err(|_| ConnectError::CaBundle)?;
    Ok(certificates.iter().map(|der| der.to_vec()).collect())
}

fn certificate_auth(cert_pem: &str, key_pem: &str) -> AuthInfo {
    let value = isopod_api::json!({
        "client-certificate-data": STANDARD.encode(cert_pem),
        "client-key-data": STANDARD.encode(key_pem),
    });
    isopod_api::object::typed(&value).expect("the two fields are of the type's own names")
}
