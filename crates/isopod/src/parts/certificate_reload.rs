//! Reloads a certificate when its files change, as after a renewal by kubeadm or cert-manager.
//!
//! A file that cannot be read or is invalid, as it may be while it is replaced, leaves the previous content in use.

use anyhow::Result;
use isopod_pki::Leaf;
use isopod_pki::tls::ServingCertificate;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are read.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);

/// The files of a certificate and its key, and the certificate that is in use.
pub(super) struct CertificateFiles {
    /// The flags that name the two files.
    flags: [&'static str; 2],
    certificate: PathBuf,
    key: PathBuf,
    loaded: String,
}

impl CertificateFiles {
    /// The files of `--tls-cert-file` and `--tls-private-key-file`.
    pub(super) fn new(files: (PathBuf, PathBuf)) -> Self {
        Self::of_flags(["tls-cert-file", "tls-private-key-file"], files)
    }

    pub(super) fn of_flags(flags: [&'static str; 2], (certificate, key): (PathBuf, PathBuf)) -> Self {
        Self { flags, certificate, key, loaded: String::new() }
    }

    /// Applies changes until the process ends.
    pub(super) fn follow(self, serving: Arc<ServingCertificate>) {
        self.follow_with(move |leaf| Ok(serving.replace(leaf)?));
    }

    /// Passes each new certificate to `replace`, until the process ends.
    pub(super) fn follow_with(mut self, replace: impl Fn(&Leaf) -> Result<()> + Send + 'static) {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                if let Err(error) = self.reload_with(&replace) {
                    tracing::warn!(error = format!("{error:#}"), "failed to reload a TLS file");
                }
            }
        });
    }

    /// Returns whether the certificate was replaced.
    pub(super) fn reload(&mut self, serving: &ServingCertificate) -> Result<bool> {
        self.reload_with(|leaf| Ok(serving.replace(leaf)?))
    }

    fn reload_with(&mut self, replace: impl FnOnce(&Leaf) -> Result<()>) -> Result<bool> {
        let leaf = super::leaf(self.flags[0], &self.certificate, self.flags[1], &self.key)?;
        if leaf.certificate_pem == self.loaded {
            return Ok(false);
        }
        replace(&leaf)?;
        self.loaded.clone_from(&leaf.certificate_pem);
        Ok(true)
    }
}
