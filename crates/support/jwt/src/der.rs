//! Encodes the two DER structures that `ring` does not: SubjectPublicKeyInfo, and PKCS#8 around a SEC1 key.

use crate::algorithm::Curve;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const NULL: u8 = 0x05;
const OID: u8 = 0x06;
const SEQUENCE: u8 = 0x30;

const OID_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const OID_EC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const OID_P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const OID_P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];
pub(crate) const OID_ED25519: &[u8] = &[0x2b, 0x65, 0x70];

pub(crate) fn rsa_spki(modulus: &[u8], exponent: &[u8]) -> Vec<u8> {
    let algorithm = sequence(&[element(OID, OID_RSA), element(NULL, &[])]);
    spki(algorithm, &sequence(&[unsigned(modulus), unsigned(exponent)]))
}

pub(crate) fn ec_spki(curve: Curve, point: &[u8]) -> Vec<u8> {
    spki(ec_algorithm(curve), point)
}

pub(crate) fn ed25519_spki(key: &[u8]) -> Vec<u8> {
    spki(sequence(&[element(OID, OID_ED25519)]), key)
}

/// Wraps an `EC PRIVATE KEY` (RFC 5915) in PKCS#8 (RFC 5208).
pub(crate) fn pkcs8_from_sec1(curve: Curve, sec1: &[u8]) -> Vec<u8> {
    let version = element(INTEGER, &[0]);
    sequence(&[version, ec_algorithm(curve), element(OCTET_STRING, sec1)])
}

pub(crate) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

fn ec_algorithm(curve: Curve) -> Vec<u8> {
    let curve = match curve {
        Curve::P256 => OID_P256,
        Curve::P384 => OID_P384,
    };
    sequence(&[element(OID, OID_EC), element(OID, curve)])
}

fn spki(algorithm: Vec<u8>, key: &[u8]) -> Vec<u8> {
    // A bit string starts with its number of unused bits.
    sequence(&[algorithm, element(BIT_STRING, &[&[0], key].concat())])
}

/// Encodes a big-endian number. DER integers are signed, so a set top bit needs a zero byte before it.
fn unsigned(number: &[u8]) -> Vec<u8> {
    match without_leading_zeros(number) {
        number @ [0..0x80, ..] => element(INTEGER, number),
        number => element(INTEGER, &[&[0], number].concat()),
    }
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    element(SEQUENCE, &elements.concat())
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    if content.len() < 0x80 {
        return [&[tag, content.len() as u8], content].concat();
    }
    let length = content.len().to_be_bytes();
    let length = without_leading_zeros(&length);
    [&[tag, 0x80 | length.len() as u8], length, content].concat()
}
