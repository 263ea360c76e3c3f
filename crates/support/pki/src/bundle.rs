//! A CA bundle that follows its file, and the verification of servers against it.

use std::fmt::Display;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::reload::{Files, Reloading};
use crate::tls::{certificates, provider, unusable};

/// CA certificates in PEM. It is compared and serialized as its current text.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct CaBundle(pub(crate) Arc<Reloading<Arc<str>>>);

/// Makes a verifier of servers for a PEM bundle.
pub type MakeVerifier = fn(&str) -> Result<Arc<dyn ServerCertVerifier>, Error>;

impl CaBundle {
    /// The bundle that `read` returns, which is [reloaded](Reloading::new) when its file changes.
    ///
    /// # Errors
    /// It cannot be read, is cut off, or has no usable certificate.
    pub fn reloading<E: From<Error> + Display + 'static>(
        read: impl Fn(&mut Files) -> Result<String, E> + Send + 'static,
    ) -> Result<Self, E> {
        let load = move |files: &mut Files| -> Result<Arc<str>, E> {
            let pem = read(files)?;
            Self::check(&pem)?;
            Ok(pem.into())
        };
        Ok(Self(Arc::new(Reloading::new(load)?)))
    }

    /// Checks that a bundle is complete and has a usable certificate.
    ///
    /// # Errors
    /// It is not so.
    pub fn check(pem: &str) -> Result<(), Error> {
        usable_roots(pem).map(drop)
    }

    /// The current text.
    pub fn pem(&self) -> Arc<str> {
        self.0.current()
    }

    /// Whether the text can change.
    pub fn has_file(&self) -> bool {
        self.0.has_files()
    }

    /// Verifies each server with what `make` returns for the bundle at that time.
    pub fn verifier(&self, make: MakeVerifier) -> Arc<dyn ServerCertVerifier> {
        Arc::new(CurrentVerifier { bundle: self.clone(), make, provider: provider() })
    }

    /// Makes `config` verify servers against the current bundle. It then resumes no sessions, which would skip that.
    pub fn verify_servers_of(&self, config: &mut ClientConfig) {
        config.dangerous().set_certificate_verifier(self.verifier(standard_verifier));
        config.resumption = Resumption::disabled();
    }
}

impl From<String> for CaBundle {
    fn from(pem: String) -> Self {
        Self(Arc::new(Reloading::fixed(pem.into())))
    }
}

impl From<CaBundle> for String {
    fn from(bundle: CaBundle) -> Self {
        bundle.pem().to_string()
    }
}

impl PartialEq for CaBundle {
    fn eq(&self, other: &Self) -> bool {
        self.pem() == other.pem()
    }
}

impl Eq for CaBundle {}

fn usable_roots(pem: &str) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(pem)?);
    if roots.is_empty() { Err(unusable("authority")(&"no certificate can be parsed")) } else { Ok(roots) }
}

fn standard_verifier(pem: &str) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(usable_roots(pem)?), provider());
    let verifier: Arc<dyn ServerCertVerifier> =
        builder.build().map_err(|error| unusable("authority")(&error))?;
    Ok(verifier)
}

/// Parses the bundle at each handshake, which costs little beside the signatures.
#[derive(Debug)]
struct CurrentVerifier {
    bundle: CaBundle,
    make: MakeVerifier,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for CurrentVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verifier =
            (self.make)(&self.bundle.pem()).map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(own, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
