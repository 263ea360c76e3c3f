//! SHA-256 of blobs and layers.
//!
//! ring has assembly for x86-64 and arm64, with and without the CPU's SHA instructions. `sha2`, which hashes the small
//! documents, has it only for x86-64 with them.

use std::io::{self, BufReader, Read};

use ring::digest::{Context, SHA256};

const BUFFER_BYTES: usize = 64 << 10;

/// The hash of the bytes so far.
#[derive(Clone)]
pub(super) struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// `sha256:<hex>`.
    pub(super) fn digest(&self) -> String {
        let hash = self.0.clone().finish();
        hash.as_ref().iter().fold("sha256:".to_owned(), |text, byte| text + &format!("{byte:02x}"))
    }
}

/// A reader that computes the digest of what it reads.
pub(super) struct DigestReader<R> {
    inner: R,
    hasher: Hasher,
}

impl<R: Read> DigestReader<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, hasher: Hasher::default() }
    }

    /// Reads the rest, and returns the hash of the whole content.
    pub(super) fn into_hasher(mut self) -> io::Result<Hasher> {
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &mut self), &mut io::sink())?;
        Ok(self.hasher)
    }

    /// Reads the rest, and returns the digest of the whole content.
    pub(super) fn finish(self) -> io::Result<String> {
        Ok(self.into_hasher()?.digest())
    }
}

impl<R: Read> Read for DigestReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..n]);
        Ok(n)
    }
}
