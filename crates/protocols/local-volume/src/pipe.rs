//! Connects HTTP bodies to the blocking code that reads and writes files.

use std::fmt::Display;
use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt, stream};
use tokio::sync::mpsc;

const PIECE_BYTES: usize = 256 << 10;
/// Pieces under way: enough to keep both sides busy.
const PIECES: usize = 8;
/// How long a body is still read after its reader has given up. A connection that is closed with unread data is reset,
/// which loses the response that says why.
const LINGER: Duration = Duration::from_secs(2);

/// The blocking end of a body that is sent. It buffers.
pub struct Writer {
    buffer: Vec<u8>,
    pieces: mpsc::Sender<Bytes>,
}

/// A body, and its writer. The body ends when that is dropped.
pub fn writer() -> (Writer, impl Stream<Item = io::Result<Bytes>> + Send + Sync + 'static) {
    let (pieces, mut sent) = mpsc::channel(PIECES);
    let body = stream::poll_fn(move |context| sent.poll_recv(context).map(|piece| piece.map(Ok)));
    (Writer { buffer: Vec::new(), pieces }, body)
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PIECE_BYTES {
            self.flush()?;
        }
        let room = PIECE_BYTES - self.buffer.len();
        self.buffer.reserve_exact(room);
        self.buffer.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let sent = self.pieces.blocking_send(std::mem::take(&mut self.buffer).into());
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the connection was lost"))
    }
}

/// The blocking end of a body that is received. It buffers.
pub struct Reader {
    piece: Bytes,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
}

/// Reads a body on a task of the current runtime.
pub fn reader<E: Display + Send>(body: impl Stream<Item = Result<Bytes, E>> + Send + 'static) -> Reader {
    let (received, pieces) = mpsc::channel(PIECES);
    tokio::spawn(async move {
        let mut body = std::pin::pin!(body.fuse());
        while let Some(piece) = body.next().await {
            let piece = piece.map_err(|error| io::Error::other(format!("the connection was lost: {error}")));
            let has_failed = piece.is_err();
            if received.send(piece).await.is_err() || has_failed {
                break;
            }
        }
        drop(received);
        let _ = tokio::time::timeout(LINGER, async { while let Some(Ok(_)) = body.next().await {} }).await;
    });
    Reader { piece: Bytes::new(), pieces }
}

impl Reader {
    /// Waits for more of the body, and says whether there is none.
    pub fn is_at_end(&mut self) -> io::Result<bool> {
        while self.piece.is_empty() {
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(true) };
            self.piece = piece?;
        }
        Ok(false)
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_at_end()? {
            return Ok(0);
        }
        let length = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
