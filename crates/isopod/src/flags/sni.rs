//! Serving certificates for certain names, as upstream's `--tls-sni-cert-key` takes them.

use anyhow::{Context, Result};
use clap::Args;
use isopod_cli::tls_files::TlsFile;
use isopod_pki::tls::NamedCertificate;
use std::net::IpAddr;
use std::path::Path;

const FLAG: &str = "tls-sni-cert-key";

/// Additional serving certificates of a component's HTTPS port.
#[derive(Args, Debug, Clone)]
pub(crate) struct SniFlags {
    /// Certificate and key to serve for the given DNS names, wildcards and IP addresses, or else for the certificate's
    /// own names, e.g. api.crt,api.key:*.example.org; can be repeated
    #[arg(long, value_name = "CERT,KEY[:NAMES]", help_heading = "TLS")]
    tls_sni_cert_key: Vec<String>,
}

impl SniFlags {
    /// Loads the certificates, which are reloaded when their files change.
    pub(crate) fn certificates(&self) -> Result<Vec<NamedCertificate>> {
        let load = |value: &String| -> Result<NamedCertificate> {
            let (files, names) = parse(value)
                .with_context(|| format!("--{FLAG}: {value:?} is not CERT,KEY or CERT,KEY:NAMES"))?;
            let [certificate, key] = files.map(|path| TlsFile::new(FLAG, Path::new(path)));
            Ok(NamedCertificate { certificate: certificate.certificate(key)?, names })
        };
        self.tls_sni_cert_key.iter().map(load).collect()
    }
}

/// The two files, and the names with IP addresses in their usual form.
fn parse(value: &str) -> Option<([&str; 2], Vec<String>)> {
    let usual = |name: &str| name.parse::<IpAddr>().map_or_else(|_| name.to_owned(), |ip| ip.to_string());
    let (files, names): (&str, Vec<String>) = match value.split_once(':') {
        Some((files, names)) => (files, names.split(',').map(str::trim).map(usual).collect()),
        None => (value, Vec::new()),
    };
    let (certificate, key) = files.split_once(',').filter(|(_, key)| !key.contains(','))?;
    (!names.iter().any(String::is_empty)).then_some(([certificate.trim(), key.trim()], names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_sni_flag_has_two_files_and_optional_names() {
        assert_eq!(parse("a, b"), Some((["a", "b"], Vec::new())));
        assert_eq!(parse("a,b:*.c, fd00:0::1"), Some((["a", "b"], vec!["*.c".into(), "fd00::1".into()])));
        assert_eq!(["a", "a,b,c", "a,b:", "a:b,c"].map(parse), [None, None, None, None]);
    }
}
