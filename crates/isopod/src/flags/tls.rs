//! The TLS versions and cipher suites that a component serves, under upstream's names.

use anyhow::{Result, anyhow};
use clap::Args;
use isopod_pki::TlsOptions;

/// TLS settings of a component's HTTPS port.
#[derive(Args, Debug, Clone)]
pub(crate) struct TlsFlags {
    /// Minimum TLS version: VersionTLS12 or VersionTLS13; older versions are never served
    #[arg(long, default_value = "VersionTLS12", value_name = "VERSION", help_heading = "TLS")]
    tls_min_version: String,
    /// TLS 1.2 cipher suites to offer, by their IANA names [default: all with ECDHE and AES-GCM or ChaCha20-Poly1305]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "TLS")]
    tls_cipher_suites: Vec<String>,
}

impl TlsFlags {
    /// Checks the flags.
    pub(crate) fn parse(&self) -> Result<TlsOptions> {
        TlsOptions::parse(&self.tls_min_version, &self.tls_cipher_suites)
            .map_err(|error| anyhow!("--{error}"))
    }

    /// Like [`TlsFlags::parse`], and logs the suites that are not offered.
    pub(crate) fn options(&self) -> Result<TlsOptions> {
        let options = self.parse()?;
        if !options.skipped().is_empty() {
            let suites = options.skipped().join(",");
            tracing::warn!(suites, "--tls-cipher-suites: weak cipher suites are not offered");
        }
        Ok(options)
    }
}
