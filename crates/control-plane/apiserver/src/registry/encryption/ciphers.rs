//! The ciphers of upstream's encryption providers.
//!
//! - `aesgcm`: a 12-byte nonce, then AES-GCM with the store key as associated data, so that a value cannot be moved.
//! - `aescbc`: a 16-byte IV, then AES-CBC with PKCS#7 padding. Unauthenticated; supported for existing clusters.
//! - `secretbox`: a 24-byte nonce, then NaCl's XSalsa20 and Poly1305, tag first.
//! - `seed`: 32 random bytes, from which HKDF-Expand (RFC 5869) derives a per-value key from the seed, then as `aesgcm`
//!   with that key. A KMS plugin encrypts the seed.

use cipher::block_padding::Pkcs7;
use cipher::{BlockDecryptMut as _, BlockEncryptMut as _, KeyIvInit as _};
use crypto_secretbox::aead::AeadInPlace as _;
use crypto_secretbox::{KeyInit as _, XSalsa20Poly1305};
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::SecureRandom as _;

use super::EncryptionError;

const CBC_BLOCK: usize = 16;
const GCM_TAG: usize = 16;
const BOX_NONCE: usize = 24;
const BOX_TAG: usize = 16;
/// The length of a seed, and of the per-value HKDF info.
pub(super) const SEED: usize = 32;

/// ring has no AES-192.
type Aes192Gcm = aes_gcm::AesGcm<aes::Aes192, cipher::consts::U12>;

/// A key, for one of the providers.
pub(super) enum Cipher {
    Gcm(Box<LessSafeKey>),
    Gcm192(Box<Aes192Gcm>),
    Cbc(Vec<u8>),
    Secretbox(Box<XSalsa20Poly1305>),
    Seed(Prk),
}

impl Cipher {
    /// Creates a provider's cipher; `None` if the key length is invalid for it.
    pub(super) fn new(provider: &str, key: &[u8]) -> Option<Cipher> {
        match (provider, key.len()) {
            ("aesgcm", 16) => Some(gcm(UnboundKey::new(&AES_128_GCM, key).ok()?)),
            ("aesgcm", 24) => Some(Cipher::Gcm192(Box::new(Aes192Gcm::new_from_slice(key).ok()?))),
            ("aesgcm", 32) => Some(gcm(UnboundKey::new(&AES_256_GCM, key).ok()?)),
            ("seed", ..SEED) => None,
            ("seed", _) => Some(Cipher::Seed(Prk::new_less_safe(HKDF_SHA256, key))),
            ("aescbc", 16 | 24 | 32) => Some(Cipher::Cbc(key.to_vec())),
            ("secretbox", 32) => {
                Some(Cipher::Secretbox(Box::new(XSalsa20Poly1305::new_from_slice(key).ok()?)))
            }
            _ => None,
        }
    }

    /// `start`, followed by the encrypted value.
    pub(super) fn seal(
        &self,
        start: &[u8],
        store_key: &str,
        value: &[u8],
    ) -> Result<Vec<u8>, EncryptionError> {
        match self {
            Cipher::Gcm(key) => {
                let nonce: [u8; NONCE_LEN] = random()?;
                let mut out = [start, &nonce].concat();
                let mut body = value.to_vec();
                key.seal_in_place_append_tag(
                    Nonce::assume_unique_for_key(nonce),
                    Aad::from(store_key.as_bytes()),
                    &mut body,
                )
                .map_err(|_| EncryptionError::Damaged)?;
                out.append(&mut body);
                Ok(out)
            }
            Cipher::Gcm192(key) => {
                let nonce: [u8; NONCE_LEN] = random()?;
                let mut body = value.to_vec();
                let tag = key
                    .encrypt_in_place_detached((&nonce).into(), store_key.as_bytes(), &mut body)
                    .map_err(|_| EncryptionError::Damaged)?;
                Ok([start, &nonce, &body, tag.as_slice()].concat())
            }
            Cipher::Cbc(key) => {
                let vector: [u8; CBC_BLOCK] = random()?;
                let body = cbc_seal(key, &vector, value)?;
                Ok([start, &vector, &body].concat())
            }
            Cipher::Secretbox(key) => {
                let nonce: [u8; BOX_NONCE] = random()?;
                let mut body = value.to_vec();
                let tag = key
                    .encrypt_in_place_detached((&nonce).into(), b"", &mut body)
                    .map_err(|_| EncryptionError::Damaged)?;
                Ok([start, &nonce, tag.as_slice(), &body].concat())
            }
            Cipher::Seed(seed) => {
                let info: [u8; SEED] = random()?;
                derived(seed, &info)?.seal(&[start, &info].concat(), store_key, value)
            }
        }
    }

    /// Decrypts the bytes that follow the prefix.
    pub(super) fn open(&self, store_key: &str, sealed: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let damaged = || EncryptionError::Damaged;
        match self {
            Cipher::Gcm(key) => {
                let (nonce, body) = sealed.split_at_checked(NONCE_LEN).ok_or_else(damaged)?;
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| damaged())?;
                let mut body = body.to_vec();
                let opened = key.open_in_place(nonce, Aad::from(store_key.as_bytes()), &mut body);
                let len = opened.map_err(|_| damaged())?.len();
                body.truncate(len);
                Ok(body)
            }
            Cipher::Gcm192(key) => {
                let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>().ok_or_else(damaged)?;
                let (body, tag) = rest.split_last_chunk::<GCM_TAG>().ok_or_else(damaged)?;
                let mut body = body.to_vec();
                key.decrypt_in_place_detached(nonce.into(), store_key.as_bytes(), &mut body, tag.into())
                    .map_err(|_| damaged())?;
                Ok(body)
            }
            Cipher::Cbc(key) => {
                let (vector, body) = sealed.split_at_checked(CBC_BLOCK).ok_or_else(damaged)?;
                cbc_open(key, vector, body)
            }
            Cipher::Secretbox(key) => {
                let (nonce, rest) = sealed.split_at_checked(BOX_NONCE).ok_or_else(damaged)?;
                let (tag, body) = rest.split_at_checked(BOX_TAG).ok_or_else(damaged)?;
                let nonce: &[u8; BOX_NONCE] = nonce.try_into().map_err(|_| damaged())?;
                let tag: &[u8; BOX_TAG] = tag.try_into().map_err(|_| damaged())?;
                let mut body = body.to_vec();
                key.decrypt_in_place_detached(nonce.into(), b"", &mut body, tag.into())
                    .map_err(|_| damaged())?;
                Ok(body)
            }
            Cipher::Seed(seed) => {
                let (info, rest) = sealed.split_at_checked(SEED).ok_or_else(damaged)?;
                derived(seed, info)?.open(store_key, rest)
            }
        }
    }
}

/// Derives the key of one value.
fn derived(seed: &Prk, info: &[u8]) -> Result<Cipher, EncryptionError> {
    let info = [info];
    let key = seed.expand(&info, &AES_256_GCM).map_err(|_| EncryptionError::Damaged)?;
    Ok(gcm(UnboundKey::from(key)))
}

fn gcm(key: UnboundKey) -> Cipher {
    Cipher::Gcm(Box::new(LessSafeKey::new(key)))
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], EncryptionError> {
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new().fill(&mut bytes).map_err(|_| EncryptionError::Randomness)?;
    Ok(bytes)
}

fn cbc_seal(key: &[u8], vector: &[u8], value: &[u8]) -> Result<Vec<u8>, EncryptionError> {
    macro_rules! seal {
        ($aes:ty) => {
            cbc::Encryptor::<$aes>::new_from_slices(key, vector)
                .map(|cipher| cipher.encrypt_padded_vec_mut::<Pkcs7>(value))
        };
    }
    match key.len() {
        16 => seal!(aes::Aes128),
        24 => seal!(aes::Aes192),
        _ => seal!(aes::Aes256),
    }
    .map_err(|_| EncryptionError::Damaged)
}

fn cbc_open(key: &[u8], vector: &[u8], body: &[u8]) -> Result<Vec<u8>, EncryptionError> {
    macro_rules! open {
        ($aes:ty) => {
            cbc::Decryptor::<$aes>::new_from_slices(key, vector)
                .ok()
                .and_then(|cipher| cipher.decrypt_padded_vec_mut::<Pkcs7>(body).ok())
        };
    }
    match key.len() {
        16 => open!(aes::Aes128),
        24 => open!(aes::Aes192),
        _ => open!(aes::Aes256),
    }
    .ok_or(EncryptionError::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    /// NaCl's own example of a secretbox.
    #[test]
    fn secretbox_matches_the_nacl_test_vector() {
        let key = bytes("1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389");
        let nonce = bytes("69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37");
        let tag = bytes("f3ffc7703f9400e52a7dfb4b3d3305d9");
        let body = bytes(
            "8e993b9f48681273c29650ba32fc76ce48332ea7164d96a4476fb8c531a1186ac0dfc17c98dce87b4da7f011ec48c97271d2c20f9b928fe2270d6fb863d51738b48eeee314a7cc8ab932164548e526ae90224368517acfeabd6bb3732bc0e9da99832b61ca01b6de56244a9e88d5f9b37973f622a43d14a6599b1f654cb45a74e355a5",
        );
        let opened = Cipher::new("secretbox", &key).unwrap().open("", &[nonce, tag, body].concat()).unwrap();
        assert_eq!(opened[..8], bytes("be075fc53c81f2d5"));
        assert_eq!(opened.len(), 131);
    }

    /// Test case 8 of the GCM specification.
    #[test]
    fn aes_gcm_with_24_bytes_matches_the_test_vector_and_binds_the_store_key() {
        let cipher = Cipher::new("aesgcm", &[0; 24]).unwrap();
        let sealed =
            [vec![0; 12], bytes("98e7247c07f0fe411c267e4384b0f6002ff58d80033927ab8ef4d4587514f0fb")].concat();
        assert_eq!(cipher.open("", &sealed), Ok(vec![0; 16]));
        let sealed = cipher.seal(b"", "k", b"value").unwrap();
        assert_eq!(cipher.open("k", &sealed), Ok(b"value".to_vec()));
        assert!(cipher.open("other", &sealed).is_err() && cipher.open("k", &sealed[..20]).is_err());
    }

    /// The first block of NIST SP 800-38A F.2.5, and its padding.
    #[test]
    fn aes_cbc_matches_the_nist_test_vector() {
        let key = bytes("603deb1015ca71be2b73aef0857d77811f352c073b6108d72d9810a30914dff4");
        let vector = bytes("000102030405060708090a0b0c0d0e0f");
        let value = bytes("6bc1bee22e409f96e93d7e117393172a");
        let sealed = cbc_seal(&key, &vector, &value).unwrap();
        assert_eq!(sealed[..16], bytes("f58c4c04d6e5f1ba779eabfb5f7bfbd6"));
        assert_eq!((sealed.len(), cbc_open(&key, &vector, &sealed)), (32, Ok(value)));
    }

    /// Go's `hkdf.Expand` and `cipher.NewGCM`, put together as upstream does.
    #[test]
    fn seed_cipher_derives_a_key_per_value_with_hkdf() {
        let seed = [7; SEED];
        let cipher = Cipher::new("seed", &seed).unwrap();
        let sealed = cipher.seal(b"", "k", b"value").unwrap();
        assert_eq!(cipher.open("k", &sealed), Ok(b"value".to_vec()));
        assert!(cipher.open("other", &sealed).is_err() && cipher.open("k", &sealed[..40]).is_err());
        // By hand: T(1) = HMAC(seed, info | 1) is all of a key of 32 bytes.
        let hmac = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &seed);
        let key = ring::hmac::sign(&hmac, &[&sealed[..SEED], &[1]].concat());
        let plain = Cipher::new("aesgcm", key.as_ref()).unwrap().open("k", &sealed[SEED..]);
        assert_eq!(plain, Ok(b"value".to_vec()));
    }

    #[test]
    fn each_provider_accepts_only_its_key_lengths() {
        for (provider, lengths) in
            [("aesgcm", &[16, 24, 32][..]), ("aescbc", &[16, 24, 32]), ("secretbox", &[32]), ("other", &[])]
        {
            for length in 0..40 {
                let fits = Cipher::new(provider, &vec![1; length]).is_some();
                assert_eq!(fits, lengths.contains(&length), "{provider} {length}");
            }
        }
    }
}
