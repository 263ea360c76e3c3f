//! RSA signatures with keys of 1024 to 8192 bits, and key generation.
//!
//! Unlike in Go, a private key's size is limited, since a tenant's key could otherwise stall the ingress controller.

use ::rsa::rand_core::{TryCryptoRng, TryRng};
use ::rsa::sha2::{Sha256, Sha384, Sha512};
use ::rsa::traits::{PrivateKeyParts as _, PublicKeyParts as _};
use ::rsa::{BoxedUint, Pkcs1v15Sign, Pss};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{self, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents};

use super::{Hash, KeyError, Scheme};
use crate::der::{self, INTEGER, Reader, SEQUENCE};

/// Go refuses shorter keys.
const BITS_MIN: usize = 1024;
/// Go's TLS refuses longer keys.
const BITS_MAX: usize = 8192;
/// With more than two primes, signing costs four times as much.
const MULTI_PRIME_BITS_MAX: usize = 4096;
/// OpenSSL generates no more.
const PRIMES_MAX: usize = 5;
/// The shortest modulus with which *ring* verifies all schemes.
const RING_BYTES_MIN: usize = 256;

/// The length of a number without leading zeros.
fn bits(number: &[u8]) -> usize {
    number.first().map_or(0, |first| number.len() * 8 - first.leading_zeros() as usize)
}

fn number(bytes: &[u8]) -> BoxedUint {
    BoxedUint::from_be_slice_vartime(bytes)
}

/// The DigestInfo that precedes the hash (RFC 8017, section 9.2).
fn pkcs1(hash: Hash) -> Pkcs1v15Sign {
    const SHA1: &[u8] = &[0x30, 0x21, 0x30, 0x09, 0x06, 0x05, 0x2b, 0x0e, 0x03, 0x02, 0x1a, 5, 0, 4, 0x14];
    match hash {
        Hash::Sha1 => Pkcs1v15Sign { hash_len: Some(20), prefix: Box::from(SHA1) },
        Hash::Sha256 => Pkcs1v15Sign::new::<Sha256>(),
        Hash::Sha384 => Pkcs1v15Sign::new::<Sha384>(),
        Hash::Sha512 => Pkcs1v15Sign::new::<Sha512>(),
    }
}

pub(super) fn verify(modulus: &[u8], exponent: &[u8], scheme: Scheme, message: &[u8], signed: &[u8]) -> bool {
    if !(BITS_MIN..=BITS_MAX).contains(&bits(modulus)) || signed.len() != modulus.len() {
        return false;
    }
    if modulus.len() < RING_BYTES_MIN {
        return !exponent.is_empty() && verify_short(modulus, exponent, scheme, message, signed).is_ok();
    }
    let parameters = match scheme {
        Scheme::RsaPkcs1(Hash::Sha1) => &signature::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
        Scheme::RsaPkcs1(Hash::Sha256) => &signature::RSA_PKCS1_2048_8192_SHA256,
        Scheme::RsaPkcs1(Hash::Sha384) => &signature::RSA_PKCS1_2048_8192_SHA384,
        Scheme::RsaPkcs1(Hash::Sha512) => &signature::RSA_PKCS1_2048_8192_SHA512,
        Scheme::RsaPss(Hash::Sha256) => &signature::RSA_PSS_2048_8192_SHA256,
        Scheme::RsaPss(Hash::Sha384) => &signature::RSA_PSS_2048_8192_SHA384,
        Scheme::RsaPss(Hash::Sha512) => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return false,
    };
    RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signed).is_ok()
}

fn verify_short(
    modulus: &[u8],
    exponent: &[u8],
    scheme: Scheme,
    message: &[u8],
    signed: &[u8],
) -> ::rsa::Result<()> {
    let key = ::rsa::PublicKey::new(number(modulus), number(exponent))?;
    match scheme {
        Scheme::RsaPkcs1(hash) => key.verify(pkcs1(hash), hash.of(message).as_ref(), signed),
        Scheme::RsaPss(hash) => {
            let digest = hash.of(message);
            match hash {
                Hash::Sha1 => Err(::rsa::Error::Verification),
                Hash::Sha256 => key.verify(Pss::<Sha256>::new(), digest.as_ref(), signed),
                Hash::Sha384 => key.verify(Pss::<Sha384>::new(), digest.as_ref(), signed),
                Hash::Sha512 => key.verify(Pss::<Sha512>::new(), digest.as_ref(), signed),
            }
        }
        _ => Err(::rsa::Error::Verification),
    }
}

/// A private key.
pub(super) struct RsaKey {
    pub(super) pkcs1: Vec<u8>,
    pub(super) modulus: Vec<u8>,
    pub(super) exponent: Vec<u8>,
    signer: Signer,
}

enum Signer {
    Ring(Box<RsaKeyPair>),
    Portable(Box<::rsa::PrivateKey>),
}

impl RsaKey {
    /// Loads an RSAPrivateKey (RFC 8017, appendix A.1.2).
    pub(super) fn from_pkcs1(pkcs1: &[u8]) -> Result<Self, KeyError> {
        let ([modulus, exponent, secret], primes) = components(pkcs1).ok_or(KeyError::Malformed)?;
        let bits_max = if primes.len() > 2 { MULTI_PRIME_BITS_MAX } else { BITS_MAX };
        if !(BITS_MIN..=bits_max).contains(&bits(modulus)) {
            return Err(KeyError::UnsupportedSize);
        }
        let fits = |part: &&[u8]| (1..=modulus.len()).contains(&part.len());
        if primes.len() > PRIMES_MAX || !primes.iter().chain(&[exponent, secret]).all(fits) {
            return Err(KeyError::Malformed);
        }
        let signer = match RsaKeyPair::from_der(pkcs1) {
            Ok(pair) => Signer::Ring(Box::new(pair)),
            Err(_) => {
                let primes = primes.into_iter().map(number).collect();
                let key = ::rsa::PrivateKey::from_components(
                    number(modulus),
                    number(exponent),
                    number(secret),
                    primes,
                );
                Signer::Portable(Box::new(key.map_err(|_| KeyError::Malformed)?))
            }
        };
        Ok(Self { pkcs1: pkcs1.to_vec(), modulus: modulus.to_vec(), exponent: exponent.to_vec(), signer })
    }

    pub(super) fn generate(bits: usize) -> Result<Self, KeyError> {
        let key = ::rsa::PrivateKey::new(&mut Random, bits).map_err(|_| KeyError::Generate)?;
        let (Some(dp), Some(dq), Some(coefficient)) = (key.dp(), key.dq(), key.crt_coefficient()) else {
            return Err(KeyError::Generate);
        };
        let mut numbers = vec![key.n_bytes(), key.e_bytes(), key.d().to_be_bytes()];
        numbers.extend(key.primes().iter().map(|prime| BoxedUint::to_be_bytes(prime)));
        numbers.extend([dp.to_be_bytes(), dq.to_be_bytes(), coefficient.to_be_bytes()]);
        let encoded: Vec<u8> = numbers.iter().flat_map(|bytes| der::unsigned(bytes)).collect();
        Self::from_pkcs1(&der::sequence(&[&der::unsigned(&[]), &encoded]))
    }

    pub(super) fn sign(&self, scheme: Scheme, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        let signed = match &self.signer {
            Signer::Ring(pair) => sign_with_ring(pair, scheme, message),
            Signer::Portable(key) => sign_portably(key, scheme, message),
        };
        signed.ok_or(KeyError::Sign)
    }
}

/// The modulus, the public and the private exponent, and the primes.
type Components<'a> = ([&'a [u8]; 3], Vec<&'a [u8]>);

fn components(pkcs1: &[u8]) -> Option<Components<'_>> {
    let mut fields = Reader(pkcs1).nested(SEQUENCE)?;
    fields.small(INTEGER).filter(|version| (0..=1).contains(version))?;
    let numbers = [fields.unsigned()?, fields.unsigned()?, fields.unsigned()?];
    let mut primes = vec![fields.unsigned()?, fields.unsigned()?];
    while fields.has(INTEGER) {
        fields.unsigned()?;
    }
    let mut others = fields.optional(SEQUENCE)?;
    while !others.is_empty() {
        primes.push(others.nested(SEQUENCE)?.unsigned()?);
    }
    Some((numbers, primes))
}

fn sign_with_ring(pair: &RsaKeyPair, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
    let padding: &'static dyn RsaEncoding = match scheme {
        Scheme::RsaPkcs1(Hash::Sha256) => &signature::RSA_PKCS1_SHA256,
        Scheme::RsaPkcs1(Hash::Sha384) => &signature::RSA_PKCS1_SHA384,
        Scheme::RsaPkcs1(Hash::Sha512) => &signature::RSA_PKCS1_SHA512,
        Scheme::RsaPss(Hash::Sha256) => &signature::RSA_PSS_SHA256,
        Scheme::RsaPss(Hash::Sha384) => &signature::RSA_PSS_SHA384,
        Scheme::RsaPss(Hash::Sha512) => &signature::RSA_PSS_SHA512,
        _ => return None,
    };
    let mut signed = vec![0; pair.public().modulus_len()];
    pair.sign(padding, &SystemRandom::new(), message, &mut signed).ok()?;
    Some(signed)
}

/// The random numbers also blind the private operation.
fn sign_portably(key: &::rsa::PrivateKey, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
    let (Scheme::RsaPkcs1(hash) | Scheme::RsaPss(hash)) = scheme else { return None };
    let digest = hash.of(message);
    let (random, digest) = (&mut Random, digest.as_ref());
    let signed = match (scheme, hash) {
        (_, Hash::Sha1) => return None,
        (Scheme::RsaPkcs1(_), _) => key.sign_with_rng(random, pkcs1(hash), digest),
        (_, Hash::Sha256) => key.sign_with_rng(random, Pss::<Sha256>::new(), digest),
        (_, Hash::Sha384) => key.sign_with_rng(random, Pss::<Sha384>::new(), digest),
        (_, Hash::Sha512) => key.sign_with_rng(random, Pss::<Sha512>::new(), digest),
    };
    signed.ok()
}

/// The kernel's random numbers.
struct Random;

impl TryRng for Random {
    type Error = KeyError;

    fn try_next_u32(&mut self) -> Result<u32, KeyError> {
        let mut bytes = [0; 4];
        self.try_fill_bytes(&mut bytes).map(|()| u32::from_ne_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, KeyError> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes).map(|()| u64::from_ne_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), KeyError> {
        SystemRandom::new().fill(bytes).map_err(|_| KeyError::Generate)
    }
}

impl TryCryptoRng for Random {}
