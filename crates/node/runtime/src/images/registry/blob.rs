//! Blob downloads. Blobs can be many gigabytes, so an interrupted transfer is resumed.

use std::io::Write;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use flate2::write::MultiGzDecoder;
use http::header::CONTENT_RANGE;
use http::{Method, StatusCode};
use isopod_http_connection::client::{Response, is_gzipped};

use super::host::Host;
use super::{Failure, Failures, Kind, PartialBlob, Registry, retry};
use crate::images::config::Descriptor;
use isopod_shim::error::Error;

/// Limit on the transfers of one blob from one host; each may make progress and be interrupted again.
const TRANSFERS_MAX: u32 = 100;
/// Limit on the retries in a row of a transfer that brings nothing, as in containerd.
const FRUITLESS_MAX: u32 = 3;

/// How much of a compressed response is decompressed at once. It can grow a thousandfold.
const ENCODED_PIECE_BYTES: usize = 1024;

/// What is made of `Content-Encoding: gzip`. Some servers compress every response, and others only say so of a layer
/// that is a gzip file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    NotSeen,
    Ignored,
    /// Ignoring it did not give the blob.
    Decoded,
}

impl Registry {
    /// Downloads a blob, verifying its size and digest.
    pub(in crate::images) async fn blob(
        &self,
        descriptor: &Descriptor,
        mut partial: PartialBlob,
    ) -> Result<(), Error> {
        let mut failures = Failures::default();
        for (host, is_last) in self.hosts(false) {
            match host.blob(descriptor, &mut partial, is_last).await {
                Ok(()) => return Ok(()),
                Err(failure) if failure.kind == Kind::DiskFull => {
                    failures.add(failure);
                    break;
                }
                Err(failure) => failures.add(failure),
            }
        }
        Err(failures.into_error(&self.image, &format!("get blob {}", descriptor.digest)))
    }
}

impl Host {
    async fn blob(
        &self,
        descriptor: &Descriptor,
        partial: &mut PartialBlob,
        is_last: bool,
    ) -> Result<(), Failure> {
        let failed = |e: std::io::Error| self.not_stored(&e);
        let (mut fruitless, mut was_restarted) = (0, false);
        let mut encoding = Encoding::NotSeen;
        for _ in 0..TRANSFERS_MAX {
            let before = partial.length;
            let outcome = match before == descriptor.size {
                true => Ok(()),
                false => self.receive(descriptor, partial, &mut encoding, is_last).await,
            };
            partial.flush().await.map_err(failed)?;
            let is_whole = outcome.as_ref().err().is_none_or(|failure| failure.kind == Kind::TooLarge);
            let failure = match outcome {
                Ok(()) if partial.length == descriptor.size => match partial.verify(&descriptor.digest) {
                    Ok(()) => return Ok(()),
                    Err(digest) => self.failure(Kind::Corrupt, format!("the blob has digest {digest}")),
                },
                Ok(()) => self.failure(Kind::Unreachable, "the blob is truncated"),
                Err(failure) => failure,
            };
            match failure.kind {
                _ if is_whole && encoding == Encoding::Ignored => {
                    encoding = Encoding::Decoded;
                    partial.clear().map_err(failed)?;
                }
                // Bytes from earlier transfers, possibly from another host, may be at fault, or this host does not
                // support ranges.
                Kind::Corrupt | Kind::NoSuchRange | Kind::TooLarge => {
                    partial.clear().map_err(failed)?;
                    if before == 0 || std::mem::replace(&mut was_restarted, true) {
                        return Err(failure);
                    }
                }
                Kind::Unreachable => {
                    fruitless = if partial.length > before { 0 } else { fruitless + 1 };
                    // Another host may continue it.
                    let is_silent = self.is_silent.load(Ordering::Relaxed);
                    if fruitless > if is_last && !is_silent { FRUITLESS_MAX } else { 0 } {
                        return Err(failure);
                    }
                    tracing::info!(
                        bytes = partial.length,
                        "blob download interrupted, retrying: {}",
                        failure.message
                    );
                    tokio::time::sleep(retry::PAUSE).await;
                }
                _ => return Err(failure),
            }
        }
        Err(self.failure(Kind::Unreachable, format!("the download was interrupted {TRANSFERS_MAX} times")))
    }

    /// Downloads the rest of a blob, until it is complete or interrupted.
    async fn receive(
        &self,
        descriptor: &Descriptor,
        partial: &mut PartialBlob,
        encoding: &mut Encoding,
        is_last: bool,
    ) -> Result<(), Failure> {
        let path = format!("blobs/{}", descriptor.digest);
        let from = if *encoding == Encoding::Decoded { 0 } else { partial.length };
        let response = self.fetch(Method::GET, &path, "*/*", from, is_last).await?;
        self.append(response, descriptor.size, partial, encoding).await
    }

    /// Adds the new bytes of a response to a blob of at most `size` bytes.
    pub(super) async fn append(
        &self,
        mut response: Response,
        size: u64,
        partial: &mut PartialBlob,
        encoding: &mut Encoding,
    ) -> Result<(), Failure> {
        let mut known = partial.length - self.start(&response, partial.length)?;
        let is_encoded = is_gzipped(&response.headers);
        if is_encoded && *encoding == Encoding::NotSeen {
            *encoding = Encoding::Ignored;
        }
        let is_decoded = is_encoded && *encoding == Encoding::Decoded;
        let mut decoder = is_decoded.then(|| MultiGzDecoder::new(Vec::new()));
        let mut received = 0;
        while let Some(chunk) = response.chunk().await.map_err(|e| self.unreachable(&e))? {
            let Some(decoder) = &mut decoder else {
                self.store(chunk, &mut known, size, partial).await?;
                continue;
            };
            // Empty gzip blocks could go on forever.
            received += chunk.len() as u64;
            if received / 2 > size.saturating_add(ENCODED_PIECE_BYTES as u64) {
                return Err(self.too_large());
            }
            for piece in chunk.chunks(ENCODED_PIECE_BYTES) {
                let decoded = decoder.write_all(piece).and_then(|()| decoder.flush());
                decoded.map_err(|e| {
                    self.failure(Kind::Corrupt, format!("failed to decompress the blob: {e}"))
                })?;
                self.store(std::mem::take(decoder.get_mut()).into(), &mut known, size, partial).await?;
            }
        }
        Ok(())
    }

    /// Adds the bytes of a chunk after the `known` ones, which the blob has already.
    async fn store(
        &self,
        mut chunk: Bytes,
        known: &mut u64,
        size: u64,
        partial: &mut PartialBlob,
    ) -> Result<(), Failure> {
        let skipped = (*known).min(chunk.len() as u64);
        chunk.advance(usize::try_from(skipped).unwrap_or(chunk.len()));
        *known -= skipped;
        if partial.length + chunk.len() as u64 > size {
            return Err(self.too_large());
        }
        partial.write(&chunk).await.map_err(|e| self.not_stored(&e))
    }

    fn not_stored(&self, error: &std::io::Error) -> Failure {
        let kind = if isopod_files::atomic::is_full(error) { Kind::DiskFull } else { Kind::Local };
        self.failure(kind, format!("failed to store a blob: {error}"))
    }

    fn too_large(&self) -> Failure {
        self.failure(Kind::TooLarge, "the blob is larger than its descriptor states")
    }

    /// The offset at which a response starts. Some registries ignore the range and start at zero.
    fn start(&self, response: &Response, requested_offset: u64) -> Result<u64, Failure> {
        if response.status != StatusCode::PARTIAL_CONTENT {
            return Ok(0);
        }
        let range = response.headers.get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
        let start = range.and_then(|range| range.strip_prefix("bytes ")?.split('-').next()?.parse().ok());
        match start.unwrap_or(requested_offset) {
            start if start <= requested_offset => Ok(start),
            start => {
                let message = format!("the download resumed at byte {start} instead of {requested_offset}");
                Err(self.failure(Kind::NoSuchRange, message))
            }
        }
    }
}
