//! A server's minimum TLS version and cipher suites, under the names that upstream's flags take from Go.
//!
//! As in Go, the list of suites restricts only TLS 1.2. Versions before 1.2, and suites without forward secrecy or
//! authenticated encryption, are never offered. If a list names no other suite, only TLS 1.3 is served.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

/// The TLS 1.2 suites that can be offered. Go also accepts the ChaCha20 names without `_SHA256`.
const SUPPORTED: [(&str, CipherSuite); 8] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// The TLS 1.3 suites, which are always offered.
const TLS13: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// The other names that Go knows.
const UNSUPPORTED: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

static ONLY_TLS13: [&SupportedProtocolVersion; 1] = [&rustls::version::TLS13];

/// An invalid TLS setting.
#[derive(Debug, thiserror::Error)]
pub enum TlsOptionsError {
    /// The minimum version is not one of Go's names.
    #[error("tls-min-version: {0:?} must be VersionTLS10, VersionTLS11, VersionTLS12 or VersionTLS13")]
    Version(String),
    /// A cipher suite is not one of Go's names.
    #[error("tls-cipher-suites: unknown cipher suite {0:?}")]
    CipherSuite(String),
}

/// The TLS versions and cipher suites of a server. The default is TLS 1.2 and 1.3 with all supported suites.
#[derive(Debug, Clone, Default)]
pub struct TlsOptions {
    /// The permitted TLS 1.2 suites; `None` permits all.
    tls12_suites: Option<Vec<CipherSuite>>,
    skipped: Vec<String>,
}

impl TlsOptions {
    /// Parses a version such as `VersionTLS13` and IANA names of cipher suites. Either may be empty.
    ///
    /// # Errors
    /// If Go does not know a name.
    pub fn parse(min_version: &str, cipher_suites: &[String]) -> Result<Self, TlsOptionsError> {
        let mut options = Self::default();
        for name in cipher_suites.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
            let suites = options.tls12_suites.get_or_insert_default();
            match SUPPORTED.iter().find(|(known, _)| *known == name) {
                Some((_, suite)) => suites.push(*suite),
                None if TLS13.contains(&name) => {}
                None if UNSUPPORTED.contains(&name) => options.skipped.push(name.to_owned()),
                None => return Err(TlsOptionsError::CipherSuite(name.to_owned())),
            }
        }
        match min_version {
            "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => {}
            "VersionTLS13" => options.tls12_suites = Some(Vec::new()),
            other => return Err(TlsOptionsError::Version(other.to_owned())),
        }
        Ok(options)
    }

    /// The valid suites that were listed and are never offered.
    pub fn skipped(&self) -> &[String] {
        &self.skipped
    }

    /// The versions to serve.
    pub fn versions(&self) -> &'static [&'static SupportedProtocolVersion] {
        if self.tls12_suites.as_ref().is_some_and(Vec::is_empty) {
            &ONLY_TLS13
        } else {
            rustls::DEFAULT_VERSIONS
        }
    }

    /// A provider with the permitted suites, which include some for each of the [versions](Self::versions).
    pub fn provider(&self) -> CryptoProvider {
        let mut provider = CryptoProvider::clone(&crate::provider::provider());
        if let Some(permitted) = &self.tls12_suites {
            provider.cipher_suites.retain(|suite| {
                matches!(suite, SupportedCipherSuite::Tls13(_)) || permitted.contains(&suite.suite())
            });
        }
        provider
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::tls::{Clients, ServingCertificate, server_config_with};
    use crate::{Identity, Leaf};

    /// The suite that a server selects for a client that speaks one version; `None` if it refuses the client.
    fn selected(
        min: &str,
        suites: &[&str],
        version: &'static SupportedProtocolVersion,
    ) -> Option<CipherSuite> {
        let suites: Vec<String> = suites.iter().map(|name| (*name).to_owned()).collect();
        let identity = Identity::server("web", ["web".to_owned()], []);
        let now = "2026-05-01T00:00:00Z".parse().unwrap();
        let leaf = Leaf::self_signed(&identity, Duration::from_secs(60), now).unwrap();
        let (shown, options) =
            (ServingCertificate::new(&leaf).unwrap(), TlsOptions::parse(min, &suites).unwrap());
        let server = server_config_with(shown, &Clients::Anonymous, &[], &options).unwrap();
        let client = rustls::ClientConfig::builder_with_provider(Arc::new(TlsOptions::default().provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let mut client = rustls::ClientConnection::new(Arc::new(client), "web".try_into().unwrap()).unwrap();
        let (mut server, mut hello) = (rustls::ServerConnection::new(server).unwrap(), Vec::new());
        client.write_tls(&mut hello).unwrap();
        server.read_tls(&mut hello.as_slice()).unwrap();
        server.process_new_packets().ok()?;
        server.negotiated_cipher_suite().map(|suite| suite.suite())
    }

    #[test]
    fn the_version_and_the_suites_restrict_the_handshake() {
        let (old, new) = (&rustls::version::TLS12, &rustls::version::TLS13);
        let (chacha, weak) = ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_128_CBC_SHA");
        assert!(selected("VersionTLS10", &[], old).is_some());
        assert_eq!(selected("VersionTLS13", &[chacha], old), None);
        assert!(selected("VersionTLS13", &[chacha], new).is_some());
        let only = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
        assert_eq!(selected("", &[weak, chacha], old), Some(only));
        assert_eq!(selected("", &[weak], old), None);
        assert!(selected("", &[weak], new).is_some());
    }

    #[test]
    fn unknown_names_are_errors() {
        assert!(matches!(TlsOptions::parse("1.3", &[]), Err(TlsOptionsError::Version(_))));
        assert!(matches!(TlsOptions::parse("", &["AES".to_owned()]), Err(TlsOptionsError::CipherSuite(_))));
    }
}
