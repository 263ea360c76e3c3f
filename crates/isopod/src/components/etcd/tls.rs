//! The TLS versions and cipher suites of `isopod etcd`, under etcd's flag names. They apply to client and peer ports.

use anyhow::{Result, anyhow};
use clap::Args;
use isopod_pki::{TlsOptions, TlsOptionsError};

/// The flags.
#[derive(Args, Debug, Clone)]
pub(crate) struct EtcdTlsFlags {
    /// Minimum TLS version of the client and peer ports: TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2", value_name = "VERSION", help_heading = "TLS")]
    tls_min_version: String,
    /// TLS 1.2 cipher suites to offer on the client and peer ports, by their IANA names [default: all with ECDHE and
    /// AES-GCM or ChaCha20-Poly1305]
    #[arg(long, value_delimiter = ',', value_name = "LIST", help_heading = "TLS")]
    cipher_suites: Vec<String>,
}

impl EtcdTlsFlags {
    /// Checks the flags, and logs the suites that are not offered.
    pub(crate) fn options(&self) -> Result<TlsOptions> {
        let invalid = || anyhow!("--tls-min-version: {:?} must be TLS1.2 or TLS1.3", self.tls_min_version);
        let version = match self.tls_min_version.as_str() {
            "" | "TLS1.2" => "VersionTLS12",
            "TLS1.3" => "VersionTLS13",
            _ => return Err(invalid()),
        };
        let options = TlsOptions::parse(version, &self.cipher_suites).map_err(|error| match error {
            TlsOptionsError::CipherSuite(name) => anyhow!("--cipher-suites: unknown cipher suite {name:?}"),
            TlsOptionsError::Version(_) => invalid(),
        })?;
        if !options.skipped().is_empty() {
            let suites = options.skipped().join(",");
            tracing::warn!(suites, "--cipher-suites: weak cipher suites are not offered");
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_name_etcds_flags() {
        let error = |version: &str, suite: &str| {
            let flags = EtcdTlsFlags { tls_min_version: version.into(), cipher_suites: vec![suite.into()] };
            flags.options().expect_err("invalid").to_string()
        };
        assert_eq!(error("VersionTLS13", ""), "--tls-min-version: \"VersionTLS13\" must be TLS1.2 or TLS1.3");
        assert_eq!(error("TLS1.2", "AES"), "--cipher-suites: unknown cipher suite \"AES\"");
    }
}
