//! Private keys in PKCS#1, PKCS#8 and SEC1. As in Go, the content decides the format, whatever the PEM label says.

use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};

use super::ecdsa::{self, EcdsaKey};
use super::rsa::RsaKey;
use super::{Curve, EC_OID, ED25519_OID, Hash, KeyError, KeyType, PublicKey, RSA_OID, Scheme};
use crate::der::{self, INTEGER, OCTET_STRING, OID, Reader, SEQUENCE, element, sequence};
use crate::pem;

/// The optional fields of an ECPrivateKey (RFC 5915).
const SEC1_CURVE: u8 = 0xa0;
const SEC1_PUBLIC_KEY: u8 = 0xa1;
const ED25519_SEED_BYTES: usize = 32;

/// A private key.
pub struct PrivateKey {
    secret: Secret,
    public: PublicKey,
    /// The public key without its algorithm, which rcgen borrows.
    public_bytes: Vec<u8>,
}

enum Secret {
    Rsa(Box<RsaKey>),
    Ecdsa(Box<EcdsaKey>),
    /// With its seed.
    Ed25519(Box<Ed25519KeyPair>, Vec<u8>),
}

impl PrivateKey {
    /// Loads the first block whose label ends in `PRIVATE KEY`.
    ///
    /// # Errors
    /// There is none, or it cannot be used.
    pub fn from_pem(text: &[u8]) -> Result<Self, KeyError> {
        let blocks = pem::blocks(text);
        let missing = if blocks.is_empty() { KeyError::NoPem } else { KeyError::NoKey };
        let is_key =
            |block: &&pem::Block| block.label == "PRIVATE KEY" || block.label.ends_with(" PRIVATE KEY");
        let block = blocks.iter().find(is_key).ok_or(missing)?;
        let is_encrypted = block.has_headers || block.label.starts_with("ENCRYPTED");
        Self::from_der(&block.der).map_err(|error| if is_encrypted { KeyError::Encrypted } else { error })
    }

    /// Loads a key in any of the three formats.
    ///
    /// # Errors
    /// It is malformed or of an unsupported type.
    pub fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let mut fields = Reader(der).nested(SEQUENCE).ok_or(KeyError::Malformed)?;
        fields.small(INTEGER).ok_or(KeyError::Malformed)?;
        let secret = match fields.0.first().copied() {
            Some(INTEGER) => Secret::Rsa(Box::new(RsaKey::from_pkcs1(der)?)),
            Some(OCTET_STRING) => from_sec1(der, None)?,
            _ => from_pkcs8(fields)?,
        };
        Ok(Self::new(secret))
    }

    /// Generates a P-256 key, which takes microseconds.
    pub(crate) fn generate() -> Result<Self, KeyError> {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        Self::from_der(pkcs8.map_err(|_| KeyError::Generate)?.as_ref())
    }

    /// Generates an RSA key of 2048 bits, which takes about as long as the start of a server.
    ///
    /// # Errors
    /// There is no randomness.
    pub fn generate_rsa() -> Result<Self, KeyError> {
        Self::generate_of(KeyType::Rsa(2048))
    }

    /// Generates a key of any type. A long RSA key takes seconds.
    ///
    /// # Errors
    /// There is no randomness, or an RSA key would have an unsupported size.
    pub fn generate_of(key_type: KeyType) -> Result<Self, KeyError> {
        let secret = match key_type {
            KeyType::Rsa(bits) => Secret::Rsa(Box::new(RsaKey::generate(bits)?)),
            KeyType::Ecdsa(curve) => Secret::Ecdsa(Box::new(generate_ecdsa(curve)?)),
            KeyType::Ed25519 => {
                let seed = random_bytes(ED25519_SEED_BYTES)?;
                let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| KeyError::Generate)?;
                Secret::Ed25519(Box::new(pair), seed)
            }
        };
        Ok(Self::new(secret))
    }

    fn new(secret: Secret) -> Self {
        let public = match &secret {
            Secret::Rsa(key) => PublicKey::rsa(&key.modulus, &key.exponent),
            Secret::Ecdsa(key) => PublicKey::Ecdsa(key.curve, key.point.clone()),
            Secret::Ed25519(pair, _) => PublicKey::Ed25519(pair.public_key().as_ref().to_vec()),
        };
        Self { secret, public_bytes: public.to_bytes(), public }
    }

    /// Its public key.
    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Whether its file has a public key that does not belong to the private one: one of the two is damaged.
    pub(crate) fn contradicts_itself(&self) -> bool {
        matches!(&self.secret, Secret::Ecdsa(key) if key.contradicts_itself)
    }

    /// Signs a message.
    ///
    /// # Errors
    /// The scheme does not fit the key.
    pub fn sign(&self, scheme: Scheme, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        match (&self.secret, scheme) {
            (Secret::Rsa(key), _) => key.sign(scheme, message),
            (Secret::Ecdsa(key), Scheme::EcdsaFixed(hash)) => key.sign(hash, message),
            (Secret::Ecdsa(key), Scheme::Ecdsa(hash)) => Ok(ecdsa::to_der(&key.sign(hash, message)?)),
            (Secret::Ed25519(pair, _), Scheme::Ed25519) => Ok(pair.sign(message).as_ref().to_vec()),
            _ => Err(KeyError::Sign),
        }
    }

    /// The scheme with which it signs certificates. It is SHA-384 for P-521, since rcgen has no name for SHA-512.
    pub fn default_scheme(&self) -> Scheme {
        match &self.public {
            PublicKey::Rsa { .. } => Scheme::RsaPkcs1(Hash::Sha256),
            PublicKey::Ecdsa(Curve::P256, _) => Scheme::Ecdsa(Hash::Sha256),
            PublicKey::Ecdsa(..) => Scheme::Ecdsa(Hash::Sha384),
            PublicKey::Ed25519(_) => Scheme::Ed25519,
        }
    }

    /// The key in PKCS#8, as `PRIVATE KEY`.
    pub fn to_pem(&self) -> String {
        let inner = match &self.secret {
            Secret::Rsa(key) => key.pkcs1.clone(),
            Secret::Ecdsa(key) => to_sec1(key, &[]),
            Secret::Ed25519(_, seed) => element(OCTET_STRING, seed),
        };
        let (version, algorithm) = (der::unsigned(&[]), self.public.algorithm_identifier());
        pem::encode("PRIVATE KEY", &sequence(&[&version, &algorithm, &element(OCTET_STRING, &inner)]))
    }

    /// The key as `RSA PRIVATE KEY` or `EC PRIVATE KEY`, as kubeadm writes it. Java clients take the type from the label.
    pub fn to_labelled_pem(&self) -> String {
        match &self.secret {
            Secret::Rsa(key) => pem::encode("RSA PRIVATE KEY", &key.pkcs1),
            Secret::Ecdsa(key) => {
                let curve = element(SEC1_CURVE, &element(OID, key.curve.oid()));
                pem::encode("EC PRIVATE KEY", &to_sec1(key, &curve))
            }
            Secret::Ed25519(..) => self.to_pem(),
        }
    }

    /// Its public key as `PUBLIC KEY`.
    pub fn public_key_pem(&self) -> String {
        pem::encode("PUBLIC KEY", &self.public.to_spki())
    }
}

/// Prints no secret.
impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}

/// rcgen derives a subject's curve from the signature algorithm, which `encode` corrects for P-521.
impl rcgen::PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public_bytes
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        match self.default_scheme() {
            Scheme::Ecdsa(Hash::Sha256) => &rcgen::PKCS_ECDSA_P256_SHA256,
            Scheme::Ecdsa(_) => &rcgen::PKCS_ECDSA_P384_SHA384,
            Scheme::Ed25519 => &rcgen::PKCS_ED25519,
            _ => &rcgen::PKCS_RSA_SHA256,
        }
    }

    fn subject_public_key_info(&self) -> Vec<u8> {
        self.public.to_spki()
    }
}

impl rcgen::SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        PrivateKey::sign(self, self.default_scheme(), message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

fn random_bytes(length: usize) -> Result<Vec<u8>, KeyError> {
    let mut bytes = vec![0; length];
    SystemRandom::new().fill(&mut bytes).map_err(|_| KeyError::Generate)?;
    Ok(bytes)
}

/// Draws numbers until one is a valid scalar, as in FIPS 186-5, A.2.2. At most one in 2^32 is not.
fn generate_ecdsa(curve: Curve) -> Result<EcdsaKey, KeyError> {
    for _ in 0..4 {
        let mut scalar = random_bytes(curve.coordinate_bytes())?;
        if curve == Curve::P521 {
            // 521 bits are 65 bytes and one bit.
            scalar[0] &= 1;
        }
        if let Some(key) = EcdsaKey::new(curve, &scalar, None) {
            return Ok(key);
        }
    }
    Err(KeyError::Generate)
}

/// `fields` are those after the version.
fn from_pkcs8(mut fields: Reader<'_>) -> Result<Secret, KeyError> {
    let mut algorithm = fields.nested(SEQUENCE).ok_or(KeyError::Malformed)?;
    let key = fields.content(OCTET_STRING).ok_or(KeyError::Malformed)?;
    match algorithm.oid().ok_or(KeyError::Malformed)? {
        RSA_OID => Ok(Secret::Rsa(Box::new(RsaKey::from_pkcs1(key)?))),
        EC_OID if algorithm.has(SEQUENCE) => Err(KeyError::UnsupportedCurve),
        EC_OID => from_sec1(key, algorithm.oid()),
        ED25519_OID => {
            let seed = Reader(key).content(OCTET_STRING).ok_or(KeyError::Malformed)?;
            let pair = Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| KeyError::Malformed)?;
            Ok(Secret::Ed25519(Box::new(pair), seed.to_vec()))
        }
        _ => Err(KeyError::UnsupportedType),
    }
}

/// `outer_curve` is the one that PKCS#8 names.
fn from_sec1<'a>(sec1: &'a [u8], outer_curve: Option<&'a [u8]>) -> Result<Secret, KeyError> {
    let mut fields = Reader(sec1).nested(SEQUENCE).ok_or(KeyError::Malformed)?;
    fields.small(INTEGER).filter(|version| *version == 1).ok_or(KeyError::Malformed)?;
    let scalar = fields.content(OCTET_STRING).ok_or(KeyError::Malformed)?;
    // Unlike in Go, a key that names no curve is taken to be on the one that has its length.
    let own_curve = if fields.has(SEC1_CURVE) {
        fields.nested(SEC1_CURVE).ok_or(KeyError::Malformed)?.oid()
    } else {
        Curve::ALL.into_iter().find(|curve| curve.coordinate_bytes() == scalar.len()).map(Curve::oid)
    };
    let point = fields.optional(SEC1_PUBLIC_KEY).ok_or(KeyError::Malformed)?.bytes_of_bits();
    let curve = outer_curve.or(own_curve).and_then(Curve::from_oid).ok_or(KeyError::UnsupportedCurve)?;
    Ok(Secret::Ecdsa(Box::new(EcdsaKey::new(curve, scalar, point).ok_or(KeyError::Malformed)?)))
}

fn to_sec1(key: &EcdsaKey, curve: &[u8]) -> Vec<u8> {
    let point = element(SEC1_PUBLIC_KEY, &der::bits(&key.point));
    sequence(&[&der::unsigned(&[1]), &element(OCTET_STRING, &key.scalar), curve, &point])
}
