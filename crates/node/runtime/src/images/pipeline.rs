//! Decompresses a layer's blob, hashes the result and passes it on, as three stages with a thread each.
//!
//! The stages hand each other chunks, which then return to the first one. A layer of any size takes at most
//! [`CHUNKS_MAX`] of them, and the window of its decompressor.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Scope;

use super::background;
use super::digest::Hasher;
use super::gzip::Members;
use super::zstd::Frames;
use isopod_shim::error::{Context, Error};

/// Large enough that a handover costs little, and small enough for the CPU's cache.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that wait between two stages. They even out the stages' speeds, which vary with the files.
const QUEUED_CHUNKS_MAX: usize = 2;
/// Those in the two queues, and one for each stage.
const CHUNKS_MAX: usize = 2 * QUEUED_CHUNKS_MAX + 3;
/// The buffer for the compressed stream.
const INPUT_BYTES: usize = 128 << 10;

/// Is called with the number of decompressed bytes before the last of them are passed on. It may wait, or refuse them.
pub(super) type Admit<'a> = &'a (dyn Fn(u64) -> io::Result<()> + Sync);

type Chunks<'a> = Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send + 'a>;

/// A compression format, detected by its magic bytes.
enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    fn of(start: &[u8]) -> Self {
        match start {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // A zstd frame, or a skippable frame, whose first byte varies.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Self::Zstd,
            _ => Self::None,
        }
    }
}

/// Whether a file is compressed.
pub(super) fn is_compressed(file: &File) -> io::Result<bool> {
    let mut magic = [0; 4];
    let n = file.read_at(&mut magic, 0)?;
    Ok(n == magic.len() && !matches!(Compression::of(&magic), Compression::None))
}

/// Decompresses a layer blob according to its magic bytes.
pub(super) fn decompress<'a>(mut blob: impl Read + Send + 'a) -> Result<Box<dyn Read + Send + 'a>, Error> {
    let mut magic = Vec::new();
    blob.by_ref().take(4).read_to_end(&mut magic).what(|| "read layer".to_owned())?;
    let compression = Compression::of(&magic);
    let blob = Cursor::new(magic).chain(blob);
    Ok(match compression {
        Compression::Gzip => Box::new(Members::new(BufReader::with_capacity(INPUT_BYTES, blob))),
        Compression::Zstd => Box::new(
            Frames::new(BufReader::with_capacity(INPUT_BYTES, blob))
                .what(|| "create a zstd decoder".to_owned())?,
        ),
        Compression::None => Box::new(blob),
    })
}

/// Calls `consume` with the content of a blob, which it must read to the end. Returns its result and the content's
/// digest.
pub(super) fn process<T>(
    blob: &mut (dyn Read + Send),
    bytes_max: u64,
    admit: Admit<'_>,
    consume: impl FnOnce(&mut dyn Read) -> Result<T, Error>,
) -> Result<(T, String), Error> {
    let mut content = decompress(blob)?.take(bytes_max + 1);
    let (mut hasher, mut bytes) = (Hasher::default(), 0);
    let (recycle, spares) = sync_channel::<Vec<u8>>(CHUNKS_MAX);
    let total = &mut bytes;
    let mut next_chunk = move || {
        let mut chunk = spares.try_recv().unwrap_or_else(|_| vec![0; CHUNK_BYTES]);
        fill(&mut content, &mut chunk)?;
        *total += chunk.len() as u64;
        if *total > bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        admit(*total)?;
        Ok((!chunk.is_empty()).then_some(chunk))
    };
    let outcome = std::thread::scope(|scope| {
        let chunks = ahead(scope, Box::new(std::iter::from_fn(move || next_chunk().transpose())));
        let hashed = chunks.inspect(|chunk| chunk.iter().for_each(|chunk| hasher.update(chunk)));
        consume(&mut ChunkReader {
            chunks: ahead(scope, Box::new(hashed)),
            current: Cursor::default(),
            recycle,
        })
    });
    if bytes > bytes_max {
        return Err(Error::TooLarge(format!("layer decompresses to more than {bytes_max} bytes")));
    }
    Ok((outcome?, hasher.digest()))
}

/// Reads a whole chunk, or a shorter one at the end of the content.
fn fill(content: &mut impl Read, chunk: &mut Vec<u8>) -> io::Result<()> {
    chunk.resize(CHUNK_BYTES, 0);
    let mut filled = 0;
    while filled < chunk.len() {
        match content.read(&mut chunk[filled..]) {
            Ok(0) => chunk.truncate(filled),
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Produces the chunks on a thread of their own, if one can be started. It stops at an error, or without a reader.
fn ahead<'scope>(scope: &'scope Scope<'scope, '_>, chunks: Chunks<'scope>) -> Chunks<'scope> {
    let (sender, queue) = sync_channel(QUEUED_CHUNKS_MAX);
    let started = background::spawn(scope, chunks, move |chunks| {
        for chunk in chunks {
            let is_last = chunk.is_err();
            if sender.send(chunk).is_err() || is_last {
                break;
            }
        }
    });
    started.err().unwrap_or_else(|| Box::new(queue.into_iter()))
}

/// Reads chunks as one stream.
struct ChunkReader<'a> {
    chunks: Chunks<'a>,
    current: Cursor<Vec<u8>>,
    recycle: SyncSender<Vec<u8>>,
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 {
            let used = std::mem::take(&mut self.current).into_inner();
            if !used.is_empty() {
                // This fails once the first stage has ended.
                let _ = self.recycle.try_send(used);
            }
            self.current = Cursor::new(self.chunks.next().transpose()?.unwrap_or_default());
        }
        self.current.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use sha2::{Digest, Sha256};

    use super::*;

    fn read_all(content: &mut dyn Read) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes).what(|| "read".to_owned())?;
        Ok(bytes)
    }

    #[test]
    fn content_arrives_in_order_with_its_digest_up_to_the_limit() {
        for length in [0, 3, CHUNK_BYTES, 2 * CHUNKS_MAX * CHUNK_BYTES + 1] {
            let content = (0..251).collect::<Vec<u8>>().repeat(length / 251 + 1)[..length].to_vec();
            let run = |limit: usize| process(&mut content.as_slice(), limit as u64, &|_| Ok(()), read_all);
            let (read, digest) = run(length).unwrap();
            assert!(read == content, "{length}");
            assert_eq!(digest, format!("sha256:{:x}", Sha256::digest(&content)));
            if let Some(limit) = length.checked_sub(1) {
                let error = run(limit).map(drop).unwrap_err().to_string();
                assert_eq!(error, format!("layer decompresses to more than {limit} bytes"));
            }
        }
    }

    #[test]
    fn an_endless_blob_is_read_only_a_few_chunks_ahead_and_at_a_low_priority() {
        let produced = AtomicU64::new(0);
        let admit = |bytes| {
            assert!(background::nice() > 0);
            produced.store(bytes, Ordering::SeqCst);
            Ok(())
        };
        let consume_slowly = |content: &mut dyn Read| {
            let (mut chunk, ahead_max) = (vec![0; CHUNK_BYTES], (CHUNKS_MAX * CHUNK_BYTES) as u64);
            for done in (0..20).map(|count| count * CHUNK_BYTES as u64) {
                content.read_exact(&mut chunk).unwrap();
                while produced.load(Ordering::SeqCst) < done + ahead_max {
                    std::thread::yield_now();
                }
                assert_eq!(produced.load(Ordering::SeqCst), done + ahead_max);
            }
            Err::<(), _>(Error::invalid("enough"))
        };
        let error = process(&mut io::repeat(0), 1 << 40, &admit, consume_slowly).unwrap_err();
        assert_eq!(error.to_string(), "enough");
    }
}
