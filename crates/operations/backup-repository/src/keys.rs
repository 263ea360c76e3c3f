//! restic's encryption, and a key whose derivation needs little memory.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{KeyFile, MasterKey};
use rustic_core::{FileType, Id};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::files::Files;

/// The first byte of a file that is compressed.
const ZSTD: u8 = 2;
const NONCE_BYTES: usize = 16;
/// scrypt's cost, which takes 32 MiB. The library's own takes the same time and 128 MiB.
const LOG_N: u8 = 15;
const BLOCK_SIZE: u32 = 8;
const PARALLELISM: u32 = 4;

/// restic's encryption with one key.
pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub(crate) fn of(key: &MasterKey) -> Self {
        Self::new(&[&key.encrypt[..], &key.mac.k, &key.mac.r].concat())
    }

    fn new(key: &[u8]) -> Self {
        Self(Aes256CtrPoly1305Aes::new(key.into()))
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let sealed = self.0.encrypt(&nonce.into(), plain).expect("the message is short");
        [&nonce[..], &sealed].concat()
    }

    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        self.0.decrypt(nonce.into(), rest).ok()
    }

    /// Decodes a lock, an index or a snapshot. `None` if it is damaged.
    pub(crate) fn open_file<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let plain = self.open(sealed)?;
        match plain.split_first()? {
            (&ZSTD, rest) => serde_json::from_slice(&zstd::stream::decode_all(rest).ok()?).ok(),
            _ => serde_json::from_slice(&plain).ok(),
        }
    }

    /// Encodes one, compressed if there is a `level`.
    pub(crate) fn seal_file(&self, value: &impl Serialize, level: Option<i32>) -> Vec<u8> {
        let json = serde_json::to_vec(value).expect("the files are JSON");
        match level.and_then(|level| zstd::bulk::compress(&json, level).ok()) {
            Some(compressed) => self.seal(&[&[ZSTD], &compressed[..]].concat()),
            None => self.seal(&json),
        }
    }
}

/// The name of a blob or a file.
pub(crate) fn hash(content: &[u8]) -> Id {
    Id::new(digest(&SHA256, content).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Stores a new master key, encrypted with the passphrase.
pub(crate) fn create(files: &Files, passphrase: &str) -> Result<MasterKey, Error> {
    let (master, salt, mut key) = (MasterKey::new(), rand::random::<[u8; 64]>(), [0; 64]);
    let cost = scrypt::Params::new(LOG_N, BLOCK_SIZE, PARALLELISM).expect("the cost is valid");
    scrypt::scrypt(passphrase.as_bytes(), &salt, &cost, &mut key).expect("the length is valid");
    let file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 1 << LOG_N,
        r: BLOCK_SIZE,
        p: PARALLELISM,
        data: Cipher::new(&key).seal(&serde_json::to_vec(&master).expect("a key is JSON")),
        salt: salt.to_vec(),
    };
    let id = files.store(FileType::Key, serde_json::to_vec(&file).expect("a key is JSON"))?;
    files.confirm(FileType::Key, &id)?;
    Ok(master)
}
