//! The files of a repository that `rustic_core` has no functions for: locks, and a key whose derivation needs little
//! memory.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use rustic_core::repofile::{KeyFile, MasterKey};
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::store::Store;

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
}

/// Stores a file under its hash, and returns its path.
pub(crate) fn store_by_hash(store: &dyn Store, folder: &str, content: Vec<u8>) -> Result<String, Error> {
    let path = format!("{folder}/{:x}", Sha256::digest(&content));
    store.write(&path, &[content.into()]).map_err(Error::store("write", &path))?;
    Ok(path)
}

/// Stores a new master key, encrypted with the passphrase.
pub(crate) fn create(store: &dyn Store, passphrase: &str) -> Result<MasterKey, Error> {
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
    store_by_hash(store, "keys", serde_json::to_vec(&file).expect("a key is JSON"))?;
    Ok(master)
}
