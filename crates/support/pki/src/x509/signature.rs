//! The signatures of certificates and of certificate signing requests (CSRs).

use super::certificate::Signed;
use super::{Certificate, X509Error};
use crate::der::{INTEGER, NULL, Reader, SEQUENCE};
use crate::key::{ED25519_OID, Hash, PublicKey, Scheme};

/// What the object identifiers of each family start with.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02];

impl Certificate<'_> {
    /// Checks only that the key of `issuer` has signed this certificate, and not with SHA-1.
    ///
    /// # Errors
    /// It has not.
    pub fn check_signature_by(&self, issuer: &Certificate<'_>) -> Result<(), X509Error> {
        let is_safe =
            |scheme: &Scheme| !matches!(*scheme, Scheme::RsaPkcs1(Hash::Sha1) | Scheme::Ecdsa(Hash::Sha1));
        let scheme = scheme(self.signed.algorithm).filter(is_safe);
        check(&self.signed, scheme, issuer.public_key.as_ref().ok_or(X509Error::UnsupportedAlgorithm)?)
    }
}

/// Checks that a CSR in DER is signed with its own key.
///
/// # Errors
/// It is malformed, or the signature cannot be verified.
pub fn check_request_signature(der: &[u8]) -> Result<(), X509Error> {
    let parse = || {
        let signed = Signed::parse(der)?;
        let mut fields = Reader(signed.body).nested(SEQUENCE)?;
        fields.small(INTEGER)?;
        fields.content(SEQUENCE)?;
        Some((fields.whole(SEQUENCE)?, signed))
    };
    let (spki, signed) = parse().ok_or(X509Error::Malformed("certificate request"))?;
    check(&signed, scheme(signed.algorithm), &PublicKey::from_spki(spki).map_err(X509Error::Key)?)
}

fn check(signed: &Signed<'_>, scheme: Option<Scheme>, key: &PublicKey) -> Result<(), X509Error> {
    let scheme = scheme.ok_or(X509Error::UnsupportedAlgorithm)?;
    if key.verify(scheme, signed.body, signed.signature) { Ok(()) } else { Err(X509Error::BadSignature) }
}

/// The scheme that the content of an AlgorithmIdentifier names.
fn scheme(algorithm: &[u8]) -> Option<Scheme> {
    let mut fields = Reader(algorithm);
    let oid = fields.oid()?;
    Some(match (oid.strip_prefix(PKCS1), oid.strip_prefix(ECDSA)) {
        (Some([5]), _) => Scheme::RsaPkcs1(Hash::Sha1),
        (Some([10]), _) => Scheme::RsaPss(pss_hash(fields.nested(SEQUENCE)?)?),
        (Some([11]), _) => Scheme::RsaPkcs1(Hash::Sha256),
        (Some([12]), _) => Scheme::RsaPkcs1(Hash::Sha384),
        (Some([13]), _) => Scheme::RsaPkcs1(Hash::Sha512),
        (_, Some([1])) => Scheme::Ecdsa(Hash::Sha1),
        (_, Some([3, 2])) => Scheme::Ecdsa(Hash::Sha256),
        (_, Some([3, 3])) => Scheme::Ecdsa(Hash::Sha384),
        (_, Some([3, 4])) => Scheme::Ecdsa(Hash::Sha512),
        _ if oid == ED25519_OID && fields.is_empty() => Scheme::Ed25519,
        _ => return None,
    })
}

/// The hash in RSASSA-PSS-params, if MGF1 uses it too and the salt is as long.
fn pss_hash(mut fields: Reader<'_>) -> Option<Hash> {
    let (hash, length) = sha2(fields.nested(0xa0)?)?;
    let mut mask = fields.nested(0xa1)?.nested(SEQUENCE)?;
    let is_mgf1 = matches!(mask.oid()?.strip_prefix(PKCS1), Some([8])) && sha2(mask)?.0 == hash;
    let salt = fields.nested(0xa2)?.small(INTEGER)?;
    let trailer = if fields.has(0xa3) { fields.nested(0xa3)?.small(INTEGER)? } else { 1 };
    (is_mgf1 && salt == length && trailer == 1).then_some(hash)
}

/// The hash that the next AlgorithmIdentifier names, and its length in bytes.
fn sha2(mut outer: Reader<'_>) -> Option<(Hash, i64)> {
    let mut fields = outer.nested(SEQUENCE)?;
    let found = match fields.oid()?.strip_prefix(SHA2)? {
        [1] => (Hash::Sha256, 32),
        [2] => (Hash::Sha384, 48),
        [3] => (Hash::Sha512, 64),
        _ => return None,
    };
    (fields.is_empty() || fields.0 == NULL).then_some(found)
}
