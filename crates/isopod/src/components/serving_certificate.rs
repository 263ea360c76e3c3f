//! The serving certificate of a standalone component, chosen as upstream does.
//!
//! `--tls-cert-file` comes first, then the pair in `--cert-dir`. A missing pair is generated and self-signed. Unlike
//! upstream, the API server has no default directory, since isopod writes only to paths that a flag names.

use anyhow::{Context, Result, bail};
use isopod_cli::tls_files::TlsFile;
use isopod_client::{Clock, SystemClock};
use isopod_pki::tls::ServingCertificate;
use isopod_pki::{Identity, Leaf};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Lifetime of a self-signed serving certificate.
const SELF_SIGNED_LIFE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Where the flags say that the certificate is.
pub(super) struct CertificateSource<'a> {
    /// `--tls-cert-file` and `--tls-private-key-file`.
    pub(super) files: Option<(PathBuf, PathBuf)>,
    /// `--cert-dir`.
    pub(super) directory: Option<&'a Path>,
    /// The name of the pair in the directory, without `.crt` and `.key`.
    pub(super) stem: &'a str,
}

impl CertificateSource<'_> {
    /// Loads the certificate and follows changes to its files. A generated one is made out to `identity`.
    pub(super) fn load(self, identity: &Identity) -> Result<Arc<ServingCertificate>> {
        let (certificate, key) = match (self.files, self.directory) {
            (Some(files), _) => files,
            (None, Some(directory)) => pair_in(directory, self.stem, identity).context("--cert-dir")?,
            (None, None) => return Ok(ServingCertificate::new(&self_signed(identity)?)?),
        };
        TlsFile::new("tls-cert-file", &certificate).certificate(TlsFile::new("tls-private-key-file", &key))
    }
}

fn self_signed(identity: &Identity) -> Result<Leaf> {
    Ok(Leaf::self_signed(identity, SELF_SIGNED_LIFE, SystemClock.now())?)
}

/// The paths of a certificate and its key in `directory`, which are created if neither exists.
fn pair_in(directory: &Path, stem: &str, identity: &Identity) -> Result<(PathBuf, PathBuf)> {
    let [certificate, key] = ["crt", "key"].map(|extension| directory.join(format!("{stem}.{extension}")));
    match (certificate.exists(), key.exists()) {
        (true, true) => {}
        (true, false) => bail!("{} has no key {}", certificate.display(), key.display()),
        (false, true) => bail!("{} has no certificate {}", key.display(), certificate.display()),
        (false, false) => {
            let leaf = self_signed(identity)?;
            isopod_pki::make_directory(directory)?;
            isopod_pki::write_private(&key, leaf.key_pem.as_bytes())?;
            isopod_pki::write_private(&certificate, leaf.certificate_pem.as_bytes())?;
            tracing::info!(file = %certificate.display(), "generated a self-signed serving certificate");
        }
    }
    Ok((certificate, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_pair_is_generated_once_and_a_lone_key_is_an_error() -> Result<()> {
        let parent = tempfile::tempdir()?;
        let identity = Identity::server("a", ["localhost".to_owned()], []);
        let pair = || pair_in(&parent.path().join("new"), "apiserver", &identity);
        let (certificate, key) = pair()?;
        assert!(certificate.ends_with("new/apiserver.crt") && key.ends_with("new/apiserver.key"));
        let first = std::fs::read(&key)?;
        pair()?;
        assert_eq!(std::fs::read(&key)?, first);
        std::fs::remove_file(&certificate)?;
        let error = pair().expect_err("only a key").to_string();
        assert!(error.contains("apiserver.key has no certificate"), "{error}");
        assert_eq!(std::fs::read(&key)?, first);
        Ok(())
    }
}
