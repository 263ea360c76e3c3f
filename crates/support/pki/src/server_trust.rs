//! The verification of servers, for every TLS client.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::provider::{provider, schemes, verify_handshake};
use crate::x509::{Purpose, Roots};

/// What a server has presented in a handshake.
pub struct PresentedChain<'a> {
    /// Its own certificate.
    pub leaf: &'a CertificateDer<'a>,
    /// The other certificates that it sent.
    pub others: &'a [CertificateDer<'a>],
    /// The name that the client asked for.
    pub name: &'a ServerName<'a>,
    /// The stapled OCSP response, if any.
    pub stapled: &'a [u8],
    /// The time in Unix seconds.
    pub now: u64,
}

/// Decides whether a server's certificate is trusted. That the server holds its key is checked separately.
pub trait ServerCheck: Debug + Send + Sync {
    /// Accepts or refuses a server.
    ///
    /// # Errors
    /// It is not trusted.
    fn check(&self, server: &PresentedChain<'_>) -> Result<(), rustls::Error>;
}

impl ServerCheck for Roots {
    fn check(&self, server: &PresentedChain<'_>) -> Result<(), rustls::Error> {
        let leaf = self.verify(server.leaf, server.others, Purpose::Server, server.now)?;
        let names = leaf.names();
        if names.covers(&server.name.to_str()) {
            return Ok(());
        }
        let mut presented: Vec<String> = names.dns_names.iter().map(|name| (*name).to_owned()).collect();
        presented.extend(names.addresses.iter().map(ToString::to_string));
        Err(CertificateError::NotValidForNameContext {
            expected: ServerName::to_owned(server.name),
            presented,
        }
        .into())
    }
}

/// How a client verifies servers.
#[derive(Debug, Clone)]
pub struct ServerTrust(Option<Arc<dyn ServerCheck>>);

impl ServerTrust {
    /// Trusts the servers that `check` accepts, which is usually [`Roots`].
    pub fn new(check: impl ServerCheck + 'static) -> Self {
        Self(Some(Arc::new(check)))
    }

    /// Checks nothing, not even the handshake's signature: holding the key of an unverified certificate proves nothing.
    pub fn unverified() -> Self {
        Self(None)
    }

    /// A client's configuration. `protocols` are ALPN names in order of preference.
    ///
    /// With a client certificate it resumes no sessions, which would keep a replaced one in effect.
    pub fn client_config(
        self,
        certificate: Option<Arc<dyn ResolvesClientCert>>,
        protocols: &[&str],
    ) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = builder.with_no_client_auth();
        if let Some(certificate) = certificate {
            config.client_auth_cert_resolver = certificate;
            config.resumption = Resumption::disabled();
        }
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config
    }
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        stapled: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(check) = &self.0 {
            check.check(&PresentedChain { leaf, others, name, stapled, now: now.as_secs() })?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.0 {
            Some(_) => verify_handshake(message, certificate, signed, false),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.0 {
            Some(_) => verify_handshake(message, certificate, signed, true),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut all = schemes();
        if self.0.is_none() {
            all.extend([
                SignatureScheme::ED448,
                SignatureScheme::ECDSA_SHA1_Legacy,
                SignatureScheme::RSA_PKCS1_SHA1,
            ]);
        }
        all
    }
}
