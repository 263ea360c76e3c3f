//! restic's packs and index files.
//!
//! ```text
//! pack   = blob* header length:u32                       each blob and the header are encrypted on their own
//! header = (type:u8 length:u32 plain_length:u32? id)*    little-endian; the types 2 and 3 are compressed
//! ```

use std::num::NonZeroU32;

use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::keys::Cipher;
use crate::lock::Locks;

/// The nonce and the tag of the header, and its length.
const TRAILER_BYTES: u32 = 16 + 16 + 4;
const COMPRESSED: u8 = 2;
pub(crate) const PACK_BLOBS_MAX: usize = 10_000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Option<Vec<PackEntry>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PackEntry {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<BlobEntry>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct BlobEntry {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Only if it is compressed.
    #[serde(rename = "uncompressed_length", skip_serializing_if = "Option::is_none")]
    pub(crate) plain_length: Option<NonZeroU32>,
}

impl BlobEntry {
    /// Its bytes, if its pack is long enough.
    pub(crate) fn within<'a>(&self, pack: &'a [u8]) -> Option<&'a [u8]> {
        pack.get(self.offset as usize..)?.get(..self.length as usize)
    }
}

impl PackEntry {
    /// The length of its file.
    pub(crate) fn bytes(&self) -> u32 {
        let bytes =
            |blob: &BlobEntry| blob.length.saturating_add(if blob.plain_length.is_some() { 41 } else { 37 });
        self.blobs.iter().map(bytes).fold(TRAILER_BYTES, u32::saturating_add)
    }
}

/// An encrypted blob.
pub(crate) struct SealedBlob {
    pub(crate) id: Id,
    pub(crate) kind: BlobType,
    pub(crate) bytes: Vec<u8>,
    pub(crate) plain_length: Option<NonZeroU32>,
}

/// Compresses and encrypts blobs.
pub(crate) struct Sealer<'a> {
    cipher: &'a Cipher,
    zstd: Option<(zstd::bulk::Compressor<'static>, zstd::bulk::Decompressor<'static>)>,
}

impl<'a> Sealer<'a> {
    pub(crate) fn new(cipher: &'a Cipher, level: Option<i32>) -> Self {
        let compressor = level.and_then(|level| zstd::bulk::Compressor::new(level).ok());
        Self { cipher, zstd: compressor.map(|compressor| (compressor, Default::default())) }
    }

    /// Decodes the result again, as restic does, since faulty memory would otherwise show only at a restore.
    pub(crate) fn seal(&mut self, kind: BlobType, id: Id, plain: &[u8]) -> Result<SealedBlob, Error> {
        let compressed = self.zstd.as_mut().and_then(|(compressor, _)| compressor.compress(plain).ok());
        let compressed = compressed.filter(|compressed| compressed.len() < plain.len());
        let bytes = self.cipher.seal(compressed.as_deref().unwrap_or(plain));
        let decoded = self.cipher.open(&bytes).and_then(|opened| {
            match self.zstd.as_mut().filter(|_| compressed.is_some()) {
                Some((_, decompressor)) => decompressor.decompress(&opened, plain.len()).ok(),
                None => Some(opened),
            }
        });
        if decoded.as_deref() != Some(plain) {
            return Err(Error::Damaged(format!("blob {id} changed in memory: check this machine's RAM")));
        }
        Ok(SealedBlob { id, kind, bytes, plain_length: compressed.and(NonZeroU32::new(plain.len() as u32)) })
    }
}

/// A pack that is being filled, with blobs of one type.
#[derive(Default)]
pub(crate) struct OpenPack {
    pub(crate) bytes: Vec<u8>,
    pub(crate) blobs: Vec<BlobEntry>,
}

impl OpenPack {
    pub(crate) fn add(&mut self, blob: &SealedBlob) {
        let SealedBlob { id, kind, plain_length, .. } = *blob;
        let (offset, length) = (self.bytes.len() as u32, blob.bytes.len() as u32);
        self.blobs.push(BlobEntry { id, kind, offset, length, plain_length });
        self.bytes.extend_from_slice(&blob.bytes);
    }

    pub(crate) fn store(mut self, to: &Locks) -> Result<PackEntry, Error> {
        let mut header = Vec::new();
        for blob in &self.blobs {
            header.push(u8::from(blob.kind == BlobType::Tree) + blob.plain_length.map_or(0, |_| COMPRESSED));
            header.extend(blob.length.to_le_bytes());
            header.extend(blob.plain_length.iter().flat_map(|length| length.get().to_le_bytes()));
            header.extend(id_bytes(&blob.id));
        }
        let header = to.cipher.seal(&header);
        self.bytes.extend_from_slice(&header);
        self.bytes.extend((header.len() as u32).to_le_bytes());
        Ok(PackEntry { id: to.files.store(FileType::Pack, self.bytes)?, blobs: self.blobs })
    }
}

/// The library shows the bytes of an ID only as text.
fn id_bytes(id: &Id) -> [u8; 32] {
    let hex = id.to_hex();
    std::array::from_fn(|at| u8::from_str_radix(&hex.as_str()[2 * at..][..2], 16).expect("it is hexadecimal"))
}

/// The blobs of a decrypted header.
pub(crate) fn parse_header(mut header: &[u8]) -> Option<Vec<BlobEntry>> {
    fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
        rest.split_off(..N)?.try_into().ok()
    }
    let (mut blobs, mut offset) = (Vec::new(), 0_u32);
    while let Some([code]) = take(&mut header) {
        let length = u32::from_le_bytes(take(&mut header)?);
        let plain_length = if code >= COMPRESSED { u32::from_le_bytes(take(&mut header)?) } else { 0 };
        let (id, kind) =
            (Id::new(take(&mut header)?), if code % 2 == 1 { BlobType::Tree } else { BlobType::Data });
        blobs.push(BlobEntry { id, kind, offset, length, plain_length: NonZeroU32::new(plain_length) });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}
