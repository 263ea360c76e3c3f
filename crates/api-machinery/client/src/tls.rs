//! The TLS settings of a kubeconfig, applied with `isopod-pki`. kube-rs's own refuse keys and certificates that kubectl
//! accepts.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_pki::tls::{ServerTrust, install_provider, key_pair};
use isopod_pki::x509::Roots;
use kube::client::ConfigExt;
use rustls::ClientConfig;
use rustls::client::ResolvesClientCert;
use rustls::sign::SingleCertAndKey;
use tower::BoxError;

/// The TLS configuration of a client. Without a CA, it trusts the machine's.
///
/// # Errors
/// The CA, the client certificate or its key cannot be used.
pub fn tls_config(config: &kube::Config) -> Result<ClientConfig, BoxError> {
    let trust = match &config.root_cert {
        _ if config.accept_invalid_certs => ServerTrust::unverified(),
        Some(certificates) => {
            let roots = Roots::from_der(certificates.iter().map(Vec::as_slice));
            if roots.is_empty() && !certificates.is_empty() {
                return Err("the CA bundle contains no valid certificate".into());
            }
            ServerTrust::new(roots)
        }
        None => ServerTrust::new(Roots::system()),
    };
    Ok(trust.client_config(certificate(config)?, &[]))
}

fn certificate(config: &kube::Config) -> Result<Option<Arc<dyn ResolvesClientCert>>, BoxError> {
    if config.auth_info.exec.is_some() {
        // Only kube-rs can run the credential plugin, which may return a certificate.
        install_provider();
        let mut without_ca = config.clone();
        without_ca.root_cert = Some(Vec::new());
        return Ok(Some(without_ca.rustls_client_config()?.client_auth_cert_resolver));
    }
    let user = isopod_api::object::value_of(&config.auth_info);
    let read = |field: &str| -> Result<Option<Vec<u8>>, BoxError> {
        if let Some(data) = user[format!("{field}-data").as_str()].as_str() {
            // Go ignores line breaks.
            let decoded = STANDARD.decode(data.split_whitespace().collect::<String>());
            return Ok(Some(decoded.map_err(|_| format!("{field}-data is not base64"))?));
        }
        let Some(path) = user[field].as_str() else { return Ok(None) };
        Ok(Some(std::fs::read(path).map_err(|error| format!("failed to read {path}: {error}"))?))
    };
    match (read("client-certificate")?, read("client-key")?) {
        (Some(chain), Some(key)) => {
            let pair: Arc<dyn ResolvesClientCert> = Arc::new(SingleCertAndKey::from(key_pair(&chain, &key)?));
            Ok(Some(pair))
        }
        (None, None) => Ok(None),
        _ => Err("client-certificate and client-key must be given together".into()),
    }
}
