//! A hash of all that a transfer keeps of a tree, to compare a copy with its source.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use crate::copy::content::{self, CHUNK_BYTES};
use crate::copy::records::Encoder;
use ring::digest::{Context, SHA256};
use sha2::{Digest, Sha256};

use crate::transfer::at;
use crate::transfer::listing::{Fingerprint, KnownFiles};
use crate::transfer::scan::Tree;
use crate::transfer::send::{BLOCK_BYTES, is_past_end, is_zero};

type Hash = [u8; 32];

/// The hashes of the contents of one tree's files. A file that has not changed is not read again.
#[derive(Debug, Default)]
pub struct Hashes(HashMap<Fingerprint, Hash>);

impl Hashes {
    /// The hash of a tree. It means nothing if the tree is being written, but the next one is then quicker.
    pub fn digest(&mut self, tree: &Tree) -> io::Result<Hash> {
        let (listing, _) = tree.list(&KnownFiles::default())?;
        let (mut opener, mut all) = (tree.opener(), Encoder(Sha256::new()));
        let (earlier, mut buffer) = (std::mem::take(&mut self.0), vec![0; CHUNK_BYTES as usize]);
        for mut item in listing.items() {
            // Each file system has its own order.
            item.entry.metadata.xattrs.sort();
            all.entry(&item.entry)?;
            if !item.is_sent {
                continue;
            }
            let print = item.fingerprint();
            let hash = match print.and_then(|print| earlier.get(&print)) {
                Some(hash) => *hash,
                None => {
                    let Some(file) = opener.open(&item).map_err(at(&item.entry.path))? else { continue };
                    match of_content(&file, item.size(), &mut buffer) {
                        Err(error) if is_past_end(&error) => continue,
                        hash => hash.map_err(at(&item.entry.path))?,
                    }
                }
            };
            all.0.update(hash);
            self.0.extend(print.map(|print| (print, hash)));
        }
        Ok(all.0.finalize().into())
    }

    /// Encodes them.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        self.0.iter().try_for_each(|(print, hash)| to.write_all(print).and_then(|()| to.write_all(hash)))
    }

    /// Decodes them, up to the end of the input.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let (mut hashes, mut print, mut hash) = (Self::default(), Fingerprint::default(), Hash::default());
        for _ in 0..crate::transfer::listing::FINGERPRINTS_MAX {
            if from.read(&mut print[..1])? == 0 {
                break;
            }
            from.read_exact(&mut print[1..]).and_then(|()| from.read_exact(&mut hash))?;
            hashes.0.insert(print, hash);
        }
        Ok(hashes)
    }
}

/// Hashes the blocks that are not zeros, with their offsets, so that holes count as zeros and cost nothing.
fn of_content(file: &File, size: u64, buffer: &mut [u8]) -> io::Result<Hash> {
    let (mut hash, mut done) = (Context::new(&SHA256), 0);
    content::chunks(file, size, &mut |chunk| {
        // A file system with smaller blocks has holes inside these.
        let block = BLOCK_BYTES as u64;
        let mut offset = (chunk.start / block * block).max(done);
        done = chunk.end.next_multiple_of(block).min(size);
        while offset < done {
            let length = (done - offset).min(CHUNK_BYTES) as usize;
            file.read_exact_at(&mut buffer[..length], offset)?;
            for block in buffer[..length].chunks(BLOCK_BYTES) {
                if !is_zero(block) {
                    hash.update(&offset.to_be_bytes());
                    hash.update(block);
                }
                offset += block.len() as u64;
            }
        }
        Ok(())
    })?;
    Ok(hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
