//! The flags of a server that orders certificates by ACME.

use anyhow::{Context, Result, ensure};
use clap::Args;
use isopod_cli::flag_file;
use isopod_http_connection::client::Url;
use isopod_ingress::Acme;
use std::path::PathBuf;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The CA, and the account there.
#[derive(Args, Debug, Clone)]
pub(crate) struct AcmeFlags {
    /// Contact address for ACME; enables certificates for Ingresses and Gateways annotated kubernetes.io/tls-acme, and
    /// accepts the CA's terms of service
    #[arg(long, value_name = "EMAIL", help_heading = "Networking")]
    acme_email: Option<String>,
    /// Directory URL of the ACME CA [default: Let's Encrypt's]
    #[arg(long, value_name = "URL", help_heading = "Networking")]
    acme_directory: Option<Url>,
    /// CA bundle that verifies --acme-directory, in addition to the system's
    #[arg(long, value_name = "FILE", help_heading = "Networking")]
    acme_ca_file: Option<PathBuf>,
}

impl AcmeFlags {
    /// Fails for flags that would have no effect, or that no CA accepts.
    pub(crate) fn check(&self, has_ingress: bool) -> Result<()> {
        let Some(email) = &self.acme_email else {
            ensure!(self.acme_directory.is_none(), "--acme-directory requires --acme-email");
            ensure!(self.acme_ca_file.is_none(), "--acme-ca-file requires --acme-email");
            return Ok(());
        };
        let is_address =
            email.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && domain.contains('.'));
        ensure!(
            is_address && !email.contains([' ', ',', ':']),
            "--acme-email {email:?} is not one email address"
        );
        ensure!(
            has_ingress,
            "--acme-email requires the ingress controller, which answers the CA's challenges"
        );
        ensure!(
            self.acme_directory.as_ref().is_none_or(|url| url.scheme() == "https"),
            "--acme-directory must be an https URL"
        );
        Ok(())
    }

    /// The content of `--acme-ca-file`, or nothing.
    pub(crate) fn ca_pem(&self) -> Result<String> {
        let Some(path) = &self.acme_ca_file else { return Ok(String::new()) };
        let pem = flag_file::text("acme-ca-file", path)?;
        isopod_pki::CaBundle::check(&pem).context("--acme-ca-file")?;
        Ok(pem)
    }

    /// `None` without `--acme-email`.
    pub(crate) fn load(
        &self,
        client: impl FnOnce() -> isopod_client::Client,
        is_elected: bool,
    ) -> Result<Option<Acme>> {
        let Some(email) = self.acme_email.clone() else { return Ok(None) };
        let directory = self.acme_directory.as_ref().map_or(LETS_ENCRYPT, Url::as_str).to_owned();
        Ok(Some(Acme { email, directory, ca_pem: self.ca_pem()?, is_elected, client: client() }))
    }
}
