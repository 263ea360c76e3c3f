//! Selects a server's certificate by the name that a client asks for, as upstream's `--tls-sni-cert-key` does.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::tls::ServingCertificate;
use crate::x509::Certificate;

/// A certificate that is served for certain names.
#[derive(Debug, Clone)]
pub struct NamedCertificate {
    /// The certificate.
    pub certificate: Arc<ServingCertificate>,
    /// DNS names, wildcards and IP addresses. If there are none, the certificate's common name and DNS names are used.
    pub names: Vec<String>,
}

impl NamedCertificate {
    fn lists(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.certificate
            .current()
            .filter(|_| self.names.iter().any(|listed| listed.eq_ignore_ascii_case(name)))
    }

    fn serves(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        if !self.names.is_empty() {
            return self.lists(name);
        }
        let current = self.certificate.current()?;
        let leaf = Certificate::parse(current.cert.first()?).ok()?;
        let is_named = leaf.names().dns_names.iter().any(|own| own.eq_ignore_ascii_case(name))
            || (!name.starts_with('*') && leaf.subject.common_name() == name);
        is_named.then(|| current.clone())
    }
}

/// The configuration for a connection to the address `local`, which stands for the name if the client sends none.
///
/// An exact name wins over a wildcard, and an earlier certificate over a later one. Other names get that of `config`.
pub fn with_sni(config: &Arc<ServerConfig>, named: &[NamedCertificate], local: IpAddr) -> Arc<ServerConfig> {
    if named.is_empty() {
        return config.clone();
    }
    let mut config = ServerConfig::clone(config);
    config.cert_resolver =
        Arc::new(ByName { named: named.to_vec(), local, default: config.cert_resolver.clone() });
    Arc::new(config)
}

#[derive(Debug)]
struct ByName {
    named: Vec<NamedCertificate>,
    local: IpAddr,
    default: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let find = |name: &str| self.named.iter().find_map(|named| named.serves(name));
        let found = match hello.server_name() {
            Some(name) => find(name).or_else(|| find(&format!("*.{}", name.split_once('.')?.1))),
            None => self.named.iter().find_map(|named| named.lists(&self.local.to_canonical().to_string())),
        };
        found.or_else(|| self.default.resolve(hello))
    }
}
