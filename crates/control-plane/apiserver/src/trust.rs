//! TLS for user-supplied servers, such as extension API servers, each with its own CA bundle.
//!
//! Bundles are parsed in the same way as those of webhooks.

use std::sync::Arc;

use isopod_pki::tls::certificates;
use isopod_pki::{Error, Leaf};
use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::webhook::trust::verifier;

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn unusable(what: &'static str) -> impl Fn(&dyn std::fmt::Display) -> Error {
    move |reason| Error::Tls { what, reason: reason.to_string() }
}

fn certified_key(leaf: &Leaf) -> Result<CertifiedKey, Error> {
    let fail = unusable("client certificate");
    let key = PrivateKeyDer::from_pem_slice(leaf.key_pem.as_bytes()).map_err(|error| fail(&error))?;
    CertifiedKey::from_der(certificates(&leaf.certificate_pem)?, key, &provider())
        .map_err(|error| fail(&error))
}

/// How to verify the server's certificate.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// It must be signed by a CA in this PEM bundle, or be in the bundle itself.
    Bundle(&'a str),
    /// It must be signed by one of the system's root CAs.
    Machine,
    /// No verification.
    Anyone,
}

/// A client certificate that can be rotated; new connections present the new one.
#[derive(Debug)]
pub struct ShownCertificate(RwLock<Arc<CertifiedKey>>);

impl ShownCertificate {
    /// Presents `leaf`.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn new(leaf: &Leaf) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self(RwLock::new(Arc::new(certified_key(leaf)?)))))
    }

    /// Presents `leaf` on new connections.
    ///
    /// # Errors
    /// If it is invalid; the previous certificate stays in use.
    pub fn replace(&self, leaf: &Leaf) -> Result<(), Error> {
        let key = Arc::new(certified_key(leaf)?);
        *self.0.write() = key;
        Ok(())
    }
}

impl ResolvesClientCert for ShownCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A client's configuration. `protocols` are ALPN names in order of preference.
///
/// # Errors
/// When the bundle cannot be used.
pub fn client_config(
    trust: Trust<'_>,
    shown: Option<&Arc<ShownCertificate>>,
    protocols: &[&str],
) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable("provider")(&error))?;
    let verifier: Result<Arc<dyn ServerCertVerifier>, _> = match trust {
        Trust::Bundle(pem) => verifier(Some(pem.as_bytes())),
        Trust::Machine => verifier(None),
        Trust::Anyone => Ok(Arc::new(AnyServer(provider()))),
    };
    let verifier = verifier.map_err(|error| unusable("authority")(&error))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match shown {
        Some(shown) => builder.with_client_cert_resolver(Arc::clone(shown) as Arc<dyn ResolvesClientCert>),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(Arc::new(config))
}

/// Accepts any certificate whose key the server holds.
#[derive(Debug)]
struct AnyServer(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;
    use crate::authn::tests_support::pki;
    use isopod_pki::Identity;

    #[test]
    fn a_bundle_has_authorities_or_the_server_itself() {
        let (pki, now) = pki();
        let ca = &pki.serving_ca;
        let name = "api.default.svc";
        let identity = Identity::server("api", [name.to_owned()], []);
        let signed = ca.issue(&identity, Duration::from_secs(3600), now).expect("leaf").certificate_pem;
        let alone = |ca: IsCa| {
            let mut params = CertificateParams::new([name.to_owned()]).expect("names");
            params.is_ca = ca;
            params.self_signed(&KeyPair::generate().expect("key")).expect("certificate").pem()
        };
        let own = alone(IsCa::ExplicitNoCa);
        let authority = alone(IsCa::Ca(BasicConstraints::Unconstrained));
        let at = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().unsigned_abs()));
        let fits = |bundle: &str, shown: &str, name: &'static str| {
            let bundle = verifier(Some(bundle.as_bytes())).expect("a bundle");
            let chain = certificates(shown).expect("a chain");
            let name = ServerName::try_from(name).expect("a name");
            bundle.verify_server_cert(&chain[0], &[], &name, &[], at).is_ok()
        };
        for (what, bundle, shown, name, want) in [
            ("signed", ca.certificate_pem(), &signed, name, true),
            ("another name", ca.certificate_pem(), &signed, "other.default.svc", false),
            ("another authority", &*own, &signed, name, false),
            ("itself", &own, &own, name, true),
            ("itself, an authority", &authority, &authority, name, true),
            ("itself under another name", &authority, &authority, "other.default.svc", false),
        ] {
            assert_eq!(fits(bundle, shown, name), want, "{what}");
        }
    }
}
