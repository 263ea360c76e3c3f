//! The kubelet's client certificate for the API server.

use super::error::unusable;
use super::{CLIENT_FILE, Certificate, CertificateRotator, Error, Purpose, Signers, newer};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_client::{Clock, Component, KubeconfigTls, Servers, SystemClock, read_kubeconfig};
use isopod_pki::{Identity, Leaf};
use kube::config::{AuthInfo, KubeConfigOptions};
use std::path::Path;
use tokio_util::sync::CancellationToken;

/// Builds an API client whose certificate is renewed until `shutdown`.
pub(super) async fn rotating(
    kubeconfig: &Path,
    directory: &Path,
    shutdown: CancellationToken,
) -> Result<isopod_client::Client, Error> {
    let tls = KubeconfigTls::of(kubeconfig);
    let config = load(kubeconfig).await?;
    let Some(configured) = kubeconfig_certificate(&config)? else {
        // Without a certificate there is none to renew.
        return Ok(isopod_client::from_kubeconfig_as(kubeconfig, Component::Kubelet).await?);
    };
    Ok(connect(config, Some(configured), directory, None, shutdown)?.following(tls).client())
}

/// Connects to the API servers with the given certificate, or a newer one in the directory. The certificate is
/// renewed until `shutdown`.
///
/// # Errors
/// There is no usable certificate.
pub fn connect(
    mut config: kube::Config,
    configured: Option<Certificate>,
    directory: &Path,
    signers: Signers,
    shutdown: CancellationToken,
) -> Result<Servers, Error> {
    let path = directory.join(CLIENT_FILE);
    let is_from_file = configured.is_none();
    let current = current(configured, &path).ok_or_else(|| Error::Missing { path: path.clone() })?;
    Component::Kubelet.identify(&mut config);
    let servers = Servers::new(config)?;
    let use_it = |servers: &Servers, leaf: &Leaf| -> Result<(), Error> {
        Ok(servers.set_certificate(&leaf.certificate_pem, &leaf.key_pem)?)
    };
    match use_it(&servers, &current.leaf) {
        Err(error) if is_from_file => {
            tracing::warn!(error = error.report(), "the client certificate is damaged");
            return Err(Error::Missing { path });
        }
        used => used?,
    }
    let Identity { common_name, organization, .. } = &current.identity;
    let identity = Identity::client(common_name, organization.as_deref());
    let keeper =
        CertificateRotator { purpose: Purpose::Client, identity, path, client: servers.client(), signers };
    let renewed = servers.clone();
    isopod_files::blocking::spawn(async move {
        keeper.run(Some(current), |leaf| use_it(&renewed, leaf), shutdown).await;
    });
    Ok(servers)
}

/// Whether a kubeconfig can be loaded, and its certificate or the renewal of that has not expired.
pub(super) async fn is_valid(kubeconfig: &Path, directory: &Path) -> bool {
    match load(kubeconfig).await.and_then(|config| kubeconfig_certificate(&config)) {
        Ok(None) => true,
        Ok(configured) => current(configured, &directory.join(CLIENT_FILE))
            .is_some_and(|it| it.not_after > SystemClock.now()),
        Err(_) => false,
    }
}

async fn load(kubeconfig: &Path) -> Result<kube::Config, Error> {
    let (file, options) = (read_kubeconfig(kubeconfig)?, KubeConfigOptions::default());
    let config = kube::Config::from_custom_kubeconfig(file, &options).await;
    config.map_err(|error| unusable("the kubeconfig")(&error))
}

/// The given certificate, or a newer one that is stored at `path`.
fn current(configured: Option<Certificate>, path: &Path) -> Option<Certificate> {
    // Ignore a certificate that was issued to another node.
    let own = |kept: &Certificate| {
        configured
            .as_ref()
            .is_none_or(|configured| configured.identity.common_name == kept.identity.common_name)
    };
    let kept = Certificate::kept(path, Purpose::Client).filter(own);
    newer(configured, kept)
}

/// The certificate that a kubeconfig names.
fn kubeconfig_certificate(config: &kube::Config) -> Result<Option<Certificate>, Error> {
    let AuthInfo { client_certificate, client_certificate_data, client_key, .. } = &config.auth_info;
    let bad = unusable("the kubeconfig's certificate and key");
    let decode = |text: &str| -> Result<String, Error> {
        let bytes = STANDARD.decode(text.trim()).map_err(|error| bad(&error))?;
        String::from_utf8(bytes).map_err(|error| bad(&error))
    };
    let read = |path: &String| {
        std::fs::read_to_string(path).map_err(|source| Error::Read { path: path.into(), source })
    };
    let certificate_pem = match (client_certificate_data, client_certificate) {
        (Some(data), _) => decode(data)?,
        (None, Some(path)) => read(path)?,
        (None, None) => return Ok(None),
    };
    let key_data = serde_json::to_value(&config.auth_info).map_err(|error| bad(&error))?;
    let key_pem = match (key_data["client-key-data"].as_str(), client_key) {
        (Some(data), _) => decode(data)?,
        (None, Some(path)) => read(path)?,
        (None, None) => return Err(bad(&"a certificate without its key")),
    };
    Certificate::of(Leaf { certificate_pem, key_pem }, Purpose::Client).map(Some)
}
