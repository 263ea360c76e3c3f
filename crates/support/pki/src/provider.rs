//! The cryptography of every TLS connection: *ring*'s cipher suites, with the keys, signatures and curves of Go.
//!
//! Unlike in Go, signatures on P-224 are not verified and post-quantum key exchange is not offered, because the
//! cryptography libraries in use implement neither.

use std::sync::{Arc, LazyLock};

use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, KeyProvider, SharedSecret, SupportedKxGroup};
use rustls::sign::{Signer, SigningKey};
use rustls::{
    CertificateError, DigitallySignedStruct, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme,
};
use rustls_pki_types::PrivateKeyDer;

use crate::key::{Curve, Hash, KeyError, PrivateKey, PublicKey, Scheme};
use crate::x509::{Certificate, X509Error};

/// The signature schemes of handshakes, in order of preference.
pub(crate) const SCHEMES: [(SignatureScheme, Scheme); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Scheme::Ecdsa(Hash::Sha256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Scheme::Ecdsa(Hash::Sha384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Scheme::Ecdsa(Hash::Sha512)),
    (SignatureScheme::ED25519, Scheme::Ed25519),
    (SignatureScheme::RSA_PSS_SHA256, Scheme::RsaPss(Hash::Sha256)),
    (SignatureScheme::RSA_PSS_SHA384, Scheme::RsaPss(Hash::Sha384)),
    (SignatureScheme::RSA_PSS_SHA512, Scheme::RsaPss(Hash::Sha512)),
    (SignatureScheme::RSA_PKCS1_SHA256, Scheme::RsaPkcs1(Hash::Sha256)),
    (SignatureScheme::RSA_PKCS1_SHA384, Scheme::RsaPkcs1(Hash::Sha384)),
    (SignatureScheme::RSA_PKCS1_SHA512, Scheme::RsaPkcs1(Hash::Sha512)),
];

/// The provider of every TLS configuration.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = rustls::crypto::ring::default_provider();
        provider.kx_groups.push(&P521Group);
        provider.key_provider = &KeyLoader;
        Arc::new(provider)
    });
    PROVIDER.clone()
}

/// Makes [`provider`] the default of libraries that build their own configuration. An earlier default is kept.
pub fn install_provider() {
    let _ = CryptoProvider::clone(&provider()).install_default();
}

pub(crate) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(name, _)| *name).collect()
}

/// Whether TLS 1.3 lets the key sign with the scheme. In TLS 1.2, a curve goes with any hash, and RSA with any padding.
fn fits_tls13(key: &PublicKey, scheme: Scheme) -> bool {
    match (key, scheme) {
        (PublicKey::Ecdsa(curve, _), Scheme::Ecdsa(hash)) => curve.paired_hash() == hash,
        (PublicKey::Rsa { .. }, Scheme::RsaPss(_)) | (PublicKey::Ed25519(_), Scheme::Ed25519) => true,
        _ => false,
    }
}

/// Checks that the peer holds the key of its certificate.
pub(crate) fn verify_handshake(
    message: &[u8],
    certificate: &[u8],
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let key = Certificate::parse(certificate)?.public_key.ok_or(X509Error::Key(KeyError::UnsupportedType))?;
    let scheme = SCHEMES.iter().find(|(name, _)| *name == signed.scheme).map(|(_, scheme)| *scheme);
    let scheme = scheme.filter(|scheme| !is_tls13 || fits_tls13(&key, *scheme));
    let scheme = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if key.verify(scheme, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// rustls chooses the alert by the variant, so its own are used where they say as much.
impl From<X509Error> for rustls::Error {
    fn from(error: X509Error) -> Self {
        Self::InvalidCertificate(match error {
            X509Error::UnknownAuthority => CertificateError::UnknownIssuer,
            X509Error::RejectedAuthority(_, why) if *why == X509Error::BadSignature => {
                CertificateError::BadSignature
            }
            X509Error::Expired { .. } => CertificateError::Expired,
            X509Error::NotYetValid { .. } => CertificateError::NotValidYet,
            other => CertificateError::Other(rustls::OtherError(Arc::new(Message(other)))),
        })
    }
}

/// rustls prints the errors of others with `Debug`.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Message(X509Error);

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[derive(Debug)]
struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let key = PrivateKey::from_der(der.secret_der())
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signing_key(key))
    }
}

pub(crate) fn signing_key(key: PrivateKey) -> Arc<dyn SigningKey> {
    Arc::new(TlsKey(Arc::new(key)))
}

/// It does not give rustls its public key, which rustls would compare with the certificate by a stricter parser.
#[derive(Debug)]
struct TlsKey(Arc<PrivateKey>);

impl SigningKey for TlsKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        // rustls removes PKCS#1 from the offer in TLS 1.3.
        let fits = |scheme: Scheme| match (self.0.public(), scheme) {
            (PublicKey::Rsa { .. }, Scheme::RsaPkcs1(_)) => true,
            (key, _) => fits_tls13(key, scheme),
        };
        let (name, scheme) =
            SCHEMES.into_iter().find(|(name, scheme)| offered.contains(name) && fits(*scheme))?;
        Some(Box::new(TlsSigner { key: self.0.clone(), name, scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.public() {
            PublicKey::Rsa { .. } => SignatureAlgorithm::RSA,
            PublicKey::Ecdsa(..) => SignatureAlgorithm::ECDSA,
            PublicKey::Ed25519(_) => SignatureAlgorithm::ED25519,
        }
    }
}

#[derive(Debug)]
struct TlsSigner {
    key: Arc<PrivateKey>,
    name: SignatureScheme,
    scheme: Scheme,
}

impl Signer for TlsSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.key.sign(self.scheme, message).map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.name
    }
}

/// Key exchange on P-521. In TLS 1.2, OpenSSL presents a certificate on a curve only to a client that offers the curve.
#[derive(Debug)]
struct P521Group;

impl SupportedKxGroup for P521Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        let mut scalar = vec![0; Curve::P521.coordinate_bytes()];
        SystemRandom::new().fill(&mut scalar).map_err(|_| rustls::Error::FailedToGetRandomBytes)?;
        // Of the numbers with 521 bits, only one in 2^260 is not a valid key.
        scalar[0] &= 1;
        let secret =
            p521::SecretKey::from_slice(&scalar).map_err(|_| rustls::Error::FailedToGetRandomBytes)?;
        let point = p521::ecdsa::VerifyingKey::from(secret.public_key()).to_sec1_point(false);
        Ok(Box::new(P521Exchange { secret, point: point.as_bytes().to_vec() }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct P521Exchange {
    secret: p521::SecretKey,
    point: Vec<u8>,
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, rustls::Error> {
        let key = p521::PublicKey::from_sec1_bytes(peer).ok().filter(|_| peer.first() == Some(&4));
        let key = key.ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let shared = self.secret.diffie_hellman(&key);
        let bytes: &[u8] = shared.raw_secret_bytes();
        Ok(SharedSecret::from(bytes))
    }

    fn pub_key(&self) -> &[u8] {
        &self.point
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
