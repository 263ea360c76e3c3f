//! Reloads a serving certificate when its files change, as after a renewal by kubeadm or cert-manager.
//!
//! A file that cannot be read or is invalid, as it may be while it is replaced, leaves the previous content in use.

use anyhow::Result;
use isopod_pki::tls::ServingCertificate;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are read.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);

/// The files of `--tls-cert-file` and `--tls-private-key-file`, and the certificate that is in use.
pub(super) struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    loaded: String,
}

impl CertificateFiles {
    pub(super) fn new((certificate, key): (PathBuf, PathBuf)) -> Self {
        Self { certificate, key, loaded: String::new() }
    }

    /// Applies changes until the process ends.
    pub(super) fn follow(mut self, serving: Arc<ServingCertificate>) {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                if let Err(error) = self.reload(&serving) {
                    tracing::warn!(error = format!("{error:#}"), "failed to reload a TLS file");
                }
            }
        });
    }

    /// Returns whether the certificate was replaced.
    pub(super) fn reload(&mut self, serving: &ServingCertificate) -> Result<bool> {
        let leaf = super::leaf("tls-cert-file", &self.certificate, "tls-private-key-file", &self.key)?;
        if leaf.certificate_pem == self.loaded {
            return Ok(false);
        }
        serving.replace(&leaf)?;
        self.loaded.clone_from(&leaf.certificate_pem);
        Ok(true)
    }
}
