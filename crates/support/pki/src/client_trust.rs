//! The verification of client certificates, against CAs that can change while a server runs.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::error::Error;
use crate::provider::{schemes, verify_handshake};
use crate::reload::{Files, Reloading};
use crate::tls::complete_roots;
use crate::x509::{Purpose, Roots, X509Error};

/// Verifies client certificates.
#[derive(Debug)]
pub struct ClientTrust(pub(crate) Reloading<Trusted>);

/// A bundle and its certificates.
#[derive(Clone)]
pub(crate) struct Trusted {
    pem: Arc<str>,
    roots: Arc<Roots>,
}

impl Trusted {
    fn new(pem: &str) -> Result<Self, Error> {
        Ok(Self { pem: pem.into(), roots: Arc::new(complete_roots(pem)?) })
    }
}

impl ClientTrust {
    /// Trusts the CAs of a PEM bundle.
    ///
    /// # Errors
    /// The bundle is invalid.
    pub fn new(ca_pem: &str) -> Result<Self, Error> {
        Ok(Self(Reloading::fixed(Trusted::new(ca_pem)?)))
    }

    /// Trusts the bundle that `read` returns, which is [reloaded](Reloading::new) when its file changes.
    ///
    /// # Errors
    /// The bundle cannot be read or is invalid.
    pub fn reloading<E: From<Error> + Display + 'static>(
        read: impl Fn(&mut Files) -> Result<String, E> + Send + 'static,
    ) -> Result<Self, E> {
        Reloading::new(move |files| Trusted::new(&read(files)?).map_err(E::from)).map(Self)
    }

    /// Replaces the trusted CAs with those of this bundle.
    ///
    /// # Errors
    /// The bundle is invalid; the old one stays in use.
    pub fn replace(&self, ca_pem: &str) -> Result<(), Error> {
        self.0.replace(Trusted::new(ca_pem)?);
        Ok(())
    }

    /// The current bundle. It is the same allocation until the CAs are replaced.
    pub fn pem(&self) -> Arc<str> {
        self.0.current().pem
    }

    /// Checks that the chain (leaf first) leads to a trusted CA, permits client authentication, and is valid at `now`
    /// (Unix time in seconds). The error is for the log, not for the client.
    ///
    /// # Errors
    /// The chain is not trusted.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: u64) -> Result<(), X509Error> {
        let (own, others) = chain.split_first().ok_or(X509Error::Malformed("chain: it is empty"))?;
        self.verify_leaf(own, others, now)
    }

    fn verify_leaf(&self, own: &[u8], others: &[CertificateDer<'_>], now: u64) -> Result<(), X509Error> {
        self.0.current().roots.verify(own, others, Purpose::Client, now).map(drop)
    }

    fn subjects(&self) -> Vec<DistinguishedName> {
        let roots = self.0.current().roots;
        roots.subjects().into_iter().map(|subject| DistinguishedName::from(subject.to_vec())).collect()
    }
}

/// The subjects that a server has advertised, oldest first. rustls borrows them for as long as the verifier lives, so
/// each change of the CAs' names appends a list.
#[derive(Debug, Default)]
struct Hints {
    subjects: Vec<DistinguishedName>,
    next: OnceLock<Box<Hints>>,
}

impl Hints {
    fn borrow_as(&self, wanted: &[DistinguishedName]) -> &[DistinguishedName] {
        let mut hints = self;
        while !hints.subjects.iter().map(der).eq(wanted.iter().map(der)) {
            hints = hints
                .next
                .get_or_init(|| Box::new(Hints { subjects: wanted.to_vec(), next: OnceLock::new() }));
        }
        &hints.subjects
    }
}

fn der(name: &DistinguishedName) -> &[u8] {
    name.as_ref()
}

/// Asks for a client certificate in the handshake. It advertises the current CAs, since Go's clients send only a
/// certificate that one of them has issued.
#[derive(Debug)]
pub(crate) struct Handshake {
    advertised: Vec<Arc<ClientTrust>>,
    /// Without it, a certificate is optional, and any is accepted whose key the client holds.
    required: Option<Arc<ClientTrust>>,
    hints: Hints,
}

impl Handshake {
    pub(crate) fn optional(advertised: Vec<Arc<ClientTrust>>) -> Arc<dyn ClientCertVerifier> {
        Arc::new(Self { advertised, required: None, hints: Hints::default() })
    }

    pub(crate) fn required(trust: Arc<ClientTrust>) -> Arc<dyn ClientCertVerifier> {
        let advertised = vec![trust.clone()];
        Arc::new(Self { advertised, required: Some(trust), hints: Hints::default() })
    }
}

impl ClientCertVerifier for Handshake {
    fn client_auth_mandatory(&self) -> bool {
        self.required.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.hints.borrow_as(&self.advertised.iter().flat_map(|trust| trust.subjects()).collect::<Vec<_>>())
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if let Some(trust) = &self.required {
            trust.verify_leaf(own, intermediates, now.as_secs())?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(message, cert, dss, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(message, cert, dss, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
