//! Signs certificates with a key of any type, under an issuer of any name.
//!
//! rcgen encodes the extensions. It has no name for P-521 and keeps one value of each attribute of a name, so its result
//! is an unsigned draft, in which the issuer and the public key are then replaced.

use rcgen::{CertificateParams, Issuer, KeyIdMethod, PublicKeyData, SigningKey};

use crate::der::{self, INTEGER, Reader, SEQUENCE, sequence};
use crate::signing::certificate_pem;

/// The tag of a certificate's version.
const VERSION: u8 = 0xa0;

/// A key whose signatures are empty.
struct Unsigned<'a, K>(&'a K);

impl<K: PublicKeyData> PublicKeyData for Unsigned<'_, K> {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.0.algorithm()
    }

    fn subject_public_key_info(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

impl<K: PublicKeyData> SigningKey for Unsigned<'_, K> {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(Vec::new())
    }
}

/// A self-signed certificate in PEM.
pub(crate) fn self_signed(params: &CertificateParams, key: &impl SigningKey) -> Result<String, rcgen::Error> {
    let draft = params.self_signed(&Unsigned(key))?;
    sign(draft.der(), None, &key.subject_public_key_info(), key)
}

/// A certificate in PEM from the CA with this name in DER, this key identifier and this key.
pub(crate) fn issued(
    params: &CertificateParams,
    subject_key: &impl PublicKeyData,
    (name, key_id, key): (&[u8], &[u8], &impl SigningKey),
) -> Result<String, rcgen::Error> {
    let mut issuer = CertificateParams::default();
    if !key_id.is_empty() {
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(key_id.to_vec());
    }
    let draft = params.signed_by(subject_key, &Issuer::new(issuer, Unsigned(key)))?;
    sign(draft.der(), Some(name), &subject_key.subject_public_key_info(), key)
}

fn sign(
    draft: &[u8],
    issuer: Option<&[u8]>,
    public_key: &[u8],
    key: &impl SigningKey,
) -> Result<String, rcgen::Error> {
    let (body, algorithm) =
        complete(draft, issuer, public_key).ok_or(rcgen::Error::CouldNotParseCertificate)?;
    Ok(certificate_pem(&sequence(&[&body, algorithm, &der::bits(&key.sign(&body)?)])))
}

/// The part of the certificate that is signed, and the signature algorithm.
fn complete<'a>(draft: &'a [u8], issuer: Option<&[u8]>, public_key: &[u8]) -> Option<(Vec<u8>, &'a [u8])> {
    let mut fields = Reader(draft).nested(SEQUENCE)?.nested(SEQUENCE)?;
    let (version, serial) = (fields.whole(VERSION)?, fields.whole(INTEGER)?);
    let mut next = || fields.whole(SEQUENCE);
    let (algorithm, drafted_issuer, validity, subject, _key) = (next()?, next()?, next()?, next()?, next()?);
    let issuer = issuer.unwrap_or(drafted_issuer);
    Some((
        sequence(&[version, serial, algorithm, issuer, validity, subject, public_key, fields.0]),
        algorithm,
    ))
}
