//! Reloads the kubelet's client CA bundle and serving certificate when their files change.
//!
//! A file that cannot be read or is invalid, as it may be while it is replaced, leaves the previous content in use.

use super::certificate_reload::{CertificateFiles, INTERVAL};
use anyhow::Result;
use isopod_kubelet::Tls;
use std::path::PathBuf;

/// The files, and their content that is in use.
pub(super) struct TlsFiles {
    client_ca: PathBuf,
    /// The certificate and the key; `None` if they do not come from files.
    serving: Option<CertificateFiles>,
    loaded_ca: String,
}

impl TlsFiles {
    pub(super) fn new(client_ca: PathBuf, serving: Option<(PathBuf, PathBuf)>) -> Self {
        Self { client_ca, serving: serving.map(CertificateFiles::new), loaded_ca: String::new() }
    }

    /// Applies changes until it is dropped.
    pub(super) async fn follow(mut self, tls: Tls) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            for error in [self.reload_ca(&tls), self.reload_serving(&tls)].into_iter().filter_map(Result::err)
            {
                tracing::warn!(error = format!("{error:#}"), "failed to reload a TLS file");
            }
        }
    }

    /// Returns whether the bundle was replaced.
    fn reload_ca(&mut self, tls: &Tls) -> Result<bool> {
        let pem = super::read("client-ca-file", &self.client_ca)?;
        if pem == self.loaded_ca {
            return Ok(false);
        }
        tls.clients.replace(&pem)?;
        self.loaded_ca = pem;
        Ok(true)
    }

    /// Returns whether the certificate was replaced.
    fn reload_serving(&mut self, tls: &Tls) -> Result<bool> {
        self.serving.as_mut().map_or(Ok(false), |files| files.reload(&tls.serving))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_client::{Clock, SystemClock};
    use isopod_pki::tls::{ClientTrust, ServingCertificate};
    use isopod_pki::{Identity, Leaf};
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn changed_files_are_applied_once_and_only_when_they_fit_together() -> Result<()> {
        let identity = Identity::server("n", ["n".to_owned()], [std::net::IpAddr::from([127, 0, 0, 1])]);
        let issue = || Leaf::self_signed(&identity, Duration::from_secs(3600), SystemClock.now());
        let (old, new) = (issue()?, issue()?);
        let clients = Arc::new(ClientTrust::new(&old.certificate_pem)?);
        let tls = Tls { serving: ServingCertificate::new(&old)?, clients };
        let directory = tempfile::tempdir()?;
        let (certificate, key) = (directory.path().join("crt"), directory.path().join("key"));
        let mut files = TlsFiles::new(certificate.clone(), Some((certificate.clone(), key.clone())));
        std::fs::write(&certificate, &new.certificate_pem)?;
        std::fs::write(&key, &old.key_pem)?;
        assert!(files.reload_serving(&tls).is_err());
        std::fs::write(&key, &new.key_pem)?;
        assert!(files.reload_serving(&tls)? && !files.reload_serving(&tls)?);
        assert!(files.reload_ca(&tls)? && !files.reload_ca(&tls)?);
        Ok(())
    }
}
