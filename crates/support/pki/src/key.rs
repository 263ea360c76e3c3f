//! Parses private keys in common PEM formats.
//!
//! openssl and kubeadm write RSA and EC keys as `RSA PRIVATE KEY` and `EC PRIVATE KEY`, but *ring* reads only PKCS#8,
//! which is the same key prefixed with its algorithm identifier.

use rcgen::KeyPair;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

/// `rsaEncryption`, and its absent parameters.
const RSA: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];
/// `id-ecPublicKey`; its parameter is the curve.
const EC: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
/// The curves that *ring* signs on.
const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P384: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];

const INTEGER_ZERO: &[u8] = &[0x02, 0x01, 0x00];
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const SEQUENCE: u8 = 0x30;

/// Why a private key cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("{0}")]
    Pem(rustls_pki_types::pem::Error),
    #[error("the curve is neither P-256 nor P-384")]
    UnsupportedCurve,
    #[error("unsupported key format")]
    UnsupportedFormat,
    #[error(transparent)]
    Invalid(rcgen::Error),
}

/// Reads a key from PEM text.
pub(crate) fn parse(pem: &str) -> Result<KeyPair, KeyError> {
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(KeyError::Pem)?;
    let pkcs8 = match &key {
        PrivateKeyDer::Pkcs8(key) => key.secret_pkcs8_der().to_vec(),
        PrivateKeyDer::Pkcs1(key) => wrap(RSA, key.secret_pkcs1_der()),
        PrivateKeyDer::Sec1(key) => {
            let der = key.secret_sec1_der();
            let has = |curve: &[u8]| der.windows(curve.len()).any(|part| part == curve);
            let curve = [P256, P384].into_iter().find(|curve| has(curve));
            wrap(&[EC, curve.ok_or(KeyError::UnsupportedCurve)?].concat(), der)
        }
        _ => return Err(KeyError::UnsupportedFormat),
    };
    KeyPair::try_from(pkcs8.as_slice()).map_err(KeyError::Invalid)
}

/// Wraps a key in PKCS#8: the algorithm identifier, then the key in its native format.
fn wrap(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let content = [INTEGER_ZERO, &element(SEQUENCE, algorithm), &element(OCTET_STRING, key)].concat();
    element(SEQUENCE, &content)
}

/// Encodes a DER element.
pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let bytes = length.to_be_bytes();
    let significant = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
    let mut out = vec![tag];
    if length < 0x80 {
        out.push(length as u8);
    } else {
        out.push(0x80 | significant.len() as u8);
        out.extend(significant);
    }
    out.extend(content);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key is the same one in either form.
    #[test]
    fn traditional_and_pkcs8_pem_keys_parse_to_the_same_key() {
        for kind in ["rsa", "ec"] {
            let read = |form: &str| {
                let path = format!("{}/testdata/{kind}-{form}.pem", env!("CARGO_MANIFEST_DIR"));
                let pem = std::fs::read_to_string(&path).expect("a key");
                parse(&pem).unwrap_or_else(|error| panic!("{path}: {error}")).public_key_pem()
            };
            assert_eq!(read("own"), read("pkcs8"), "{kind}");
        }
        assert!(parse("-----BEGIN RSA PRIVATE KEY-----\nAAAA\n-----END RSA PRIVATE KEY-----\n").is_err());
        assert!(parse("no key").is_err());
    }
}
