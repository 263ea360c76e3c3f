//! Multiplexes streams on a SPDY connection.
//!
//! One task reads frames and dispatches them to the streams; another writes the outbox. An unread stream blocks the
//! connection, as it does in the clients, so nothing is dropped and memory stays bounded.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::frame::{Frame, FrameReader, FrameWriter, data_header, reset};
use super::headers::Headers;
use crate::Error;
use crate::buffer::DATA_BYTES_MAX;
use crate::outbox::{Envelope, Outbox};
use crate::output::DataSink;

/// Maximum concurrent streams per connection. Port-forward uses two for each client connection.
const STREAMS_MAX: usize = 1024;
/// Pieces of data (of up to 32 KiB) that wait for a stream's reader.
const PIECES_MAX: usize = 8;

const RESET_REFUSED: u32 = 3;
const RESET_CANCEL: u32 = 5;

/// The server's end of a connection.
#[derive(Debug)]
pub struct Connection {
    streams: mpsc::Receiver<Stream>,
    outbox: Outbox,
    reader: AbortOnDropHandle<()>,
    writer: AbortOnDropHandle<()>,
}

/// A stream that the client opened.
#[derive(Debug)]
pub struct Stream {
    /// Its number: odd, and higher than those of the streams before it.
    pub id: u32,
    /// What it is for.
    pub headers: Headers,
    /// Data from the client.
    pub reader: Reader,
    /// Data to the client.
    pub writer: Writer,
}

/// Data from the client.
#[derive(Debug)]
pub struct Reader {
    pieces: mpsc::Receiver<Bytes>,
    _gone: Arc<CancellationToken>,
}

/// Data to the client.
#[derive(Debug)]
pub struct Writer {
    id: u32,
    outbox: Outbox,
    finished: bool,
    gone: Arc<CancellationToken>,
}

/// The connection reader's entry for a stream, kept while either half of the stream is in use.
struct StreamEntry {
    /// None when the client has finished.
    pieces: Option<mpsc::Sender<Bytes>>,
    gone: Weak<CancellationToken>,
}

/// Ends when the client has finished, or is gone.
impl futures::Stream for Reader {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.pieces.poll_recv(context)
    }
}

impl Writer {
    /// Sends data in one frame. Fails when the client is [`gone`](Self::gone).
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.send(bytes, false).await
    }

    /// Half-closes the stream.
    pub async fn finish(&mut self) -> Result<(), Error> {
        if std::mem::replace(&mut self.finished, true) {
            return Ok(());
        }
        self.send(&[], true).await
    }

    /// Sends the last data without waiting for room, even if the client seems to be [`gone`](Self::gone).
    pub(crate) fn finish_now(&mut self, bytes: &[u8]) {
        self.finished = true;
        self.outbox.send_now(&[&data_header(self.id, true, bytes.len())[..], bytes].concat());
    }

    /// Ends the stream at once, in both directions.
    pub async fn reset(&mut self) -> Result<(), Error> {
        self.finished = true;
        Ok(self.outbox.send(&[&reset(self.id, RESET_CANCEL)]).await?)
    }

    /// Completes when the client has reset the stream or disconnected. A client that has only finished sending may
    /// still be reading.
    pub async fn gone(&self) {
        self.gone.cancelled().await;
    }

    async fn send(&self, bytes: &[u8], fin: bool) -> Result<(), Error> {
        self.check()?;
        Ok(self.outbox.send(&[&data_header(self.id, fin, bytes.len()), bytes]).await?)
    }

    fn check(&self) -> io::Result<()> {
        if self.gone.is_cancelled() { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}

impl DataSink for Writer {
    fn poll_data(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check().inspect_err(|_| self.outbox.withdraw())?;
        let length = bytes.len().min(DATA_BYTES_MAX);
        let header = data_header(self.id, false, length);
        self.outbox.poll_send(context, &[&header, &bytes[..length]]).map_ok(|()| length)
    }

    fn end_now(&mut self) {
        if !std::mem::replace(&mut self.finished, true) && self.check().is_ok() {
            self.outbox.send_now(&data_header(self.id, true, 0));
        }
    }
}

impl Connection {
    /// Serves a connection; its streams come from [`accept`](Self::accept).
    pub fn serve(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let (read_half, write_half) = tokio::io::split(io);
        let (outbox, writer) = Outbox::start(write_half, Envelope::None);
        Self::from_parts(read_half, outbox, writer)
    }

    /// `writer` is the task of `outbox`.
    pub(crate) fn from_parts(
        from: impl AsyncRead + Send + Unpin + 'static,
        outbox: Outbox,
        writer: AbortOnDropHandle<()>,
    ) -> Self {
        let (new_streams, streams) = mpsc::channel(16);
        let answers = outbox.clone();
        let reader = tokio::spawn(async move {
            let gone = CancellationToken::new();
            if let Err(e) = read(FrameReader::new(from), answers, new_streams, &gone).await {
                tracing::debug!("SPDY connection failed: {e}");
            }
            gone.cancel();
        });
        Self { streams, outbox, reader: AbortOnDropHandle::new(reader), writer }
    }

    /// The next stream that the client opens; none when it is gone.
    pub async fn accept(&mut self) -> Option<Stream> {
        self.streams.recv().await
    }

    /// Closes the connection of a client that is gone, while its input is still being delivered.
    pub(crate) fn abandon(&self) {
        self.outbox.abandon();
    }

    /// Writes what the streams have sent, and closes the connection.
    pub async fn close(self) {
        self.reader.abort();
        self.outbox.close();
        let _ = self.writer.await;
    }
}

async fn read<R: AsyncRead + Unpin>(
    mut frames: FrameReader<R>,
    outbox: Outbox,
    new_streams: mpsc::Sender<Stream>,
    connection_gone: &CancellationToken,
) -> Result<(), Error> {
    let mut open: HashMap<u32, StreamEntry> = HashMap::new();
    let mut last = 0;
    let mut encoder = FrameWriter::new(Vec::new());
    while let Some(frame) = frames.next().await? {
        match frame {
            Frame::SynStream { id, fin, headers } => {
                if id <= last || id % 2 == 0 {
                    return Err(Error::protocol(format!("stream {id} after stream {last}")));
                }
                last = id;
                open.retain(|_, stream| stream.gone.strong_count() > 0);
                if open.len() >= STREAMS_MAX {
                    answer(&outbox, &reset(id, RESET_REFUSED)).await;
                    continue;
                }
                let (sender, pieces) = mpsc::channel(PIECES_MAX);
                let gone = Arc::new(connection_gone.child_token());
                open.insert(
                    id,
                    StreamEntry { pieces: (!fin).then_some(sender), gone: Arc::downgrade(&gone) },
                );
                let reply = Frame::SynReply { id, fin: false, headers: Headers::default() };
                answer(&outbox, encoder.encode(&reply).await?).await;
                let writer = Writer { id, outbox: outbox.clone(), finished: false, gone: gone.clone() };
                let stream = Stream { id, headers, reader: Reader { pieces, _gone: gone }, writer };
                if new_streams.send(stream).await.is_err() {
                    return Ok(());
                }
            }
            Frame::Data { id, fin, bytes } => {
                let Some(stream) = open.get_mut(&id) else { continue };
                let Some(pieces) = &stream.pieces else { continue };
                // Data for a stream whose reader was dropped is discarded.
                let unread = !bytes.is_empty() && pieces.send(bytes).await.is_err();
                if fin || unread {
                    stream.pieces = None;
                }
            }
            Frame::Headers { id, fin: true, .. } => {
                if let Some(stream) = open.get_mut(&id) {
                    stream.pieces = None;
                }
            }
            Frame::Reset { id, .. } => {
                if let Some(gone) = open.remove(&id).and_then(|stream| stream.gone.upgrade()) {
                    gone.cancel();
                }
            }
            // Odd ping IDs are the client's; even ones are replies to ours.
            Frame::Ping(id) if id % 2 == 1 => answer(&outbox, encoder.encode(&Frame::Ping(id)).await?).await,
            Frame::GoAway { .. } => tracing::debug!("received GOAWAY from the client"),
            Frame::Ping(_) | Frame::SynReply { .. } | Frame::Headers { .. } | Frame::Ignored => {}
        }
    }
    Ok(())
}

/// Ignores a failure: a client that no longer reads may still have sent data that must be delivered.
async fn answer(outbox: &Outbox, frame: &[u8]) {
    let _ = outbox.send(&[frame]).await;
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use futures::{FutureExt, StreamExt};

    use super::*;

    #[tokio::test]
    async fn streams_carry_data_both_ways() {
        let (client, server) = tokio::io::duplex(1024);
        let mut connection = Connection::serve(server);
        let (read_half, write_half) = tokio::io::split(client);
        let (mut reader, mut writer) = (FrameReader::new(read_half), FrameWriter::new(write_half));
        let headers = Headers(vec![("streamtype".into(), "stdin".into())]);
        writer.write(&Frame::SynStream { id: 1, fin: false, headers }).await.unwrap();
        writer.write(&Frame::Ping(7)).await.unwrap();
        let mut stream = connection.accept().await.unwrap();
        assert_eq!(stream.headers.get("streamType"), Some("stdin"));
        assert!(matches!(reader.next().await.unwrap(), Some(Frame::SynReply { id: 1, .. })));
        assert_eq!(reader.next().await.unwrap(), Some(Frame::Ping(7)));
        let data = |fin, bytes: &'static [u8]| Frame::Data { id: 1, fin, bytes: bytes.into() };
        writer.write(&data(false, b"in")).await.unwrap();
        writer.write(&data(true, b"put")).await.unwrap();
        assert_eq!(stream.reader.next().await.unwrap(), "in");
        assert_eq!(stream.reader.next().await.unwrap(), "put");
        assert_eq!(stream.reader.next().await, None);
        stream.writer.write(b"out").await.unwrap();
        stream.writer.finish().await.unwrap();
        drop(stream);
        let closing = tokio::spawn(connection.close());
        assert_eq!(reader.next().await.unwrap(), Some(data(false, b"out")));
        assert_eq!(reader.next().await.unwrap(), Some(data(true, b"")));
        assert_eq!(reader.next().await.unwrap(), None);
        closing.await.unwrap();
    }

    /// A browser cancels several downloads through a port-forward that is slower than the pod.
    #[tokio::test(start_paused = true)]
    async fn streams_that_are_reset_while_they_wait_for_room_do_not_block_the_others() {
        let (client, server) = tokio::io::duplex(1024);
        let mut connection = Connection::serve(server);
        let (read_half, write_half) = tokio::io::split(client);
        let (mut frames, mut writers) = (FrameWriter::new(write_half), Vec::new());
        for id in [1, 3, 5, 7, 9] {
            frames.write(&Frame::SynStream { id, fin: false, headers: Headers::default() }).await.unwrap();
            writers.push(connection.accept().await.unwrap().writer);
        }
        let (mut other, data) = (writers.pop().unwrap(), vec![0; DATA_BYTES_MAX]);
        while other.write(&data).now_or_never().is_some() {}
        let try_send =
            |writer: &mut Writer| poll_fn(|context| writer.poll_data(context, &data)).now_or_never();
        for writer in &mut writers {
            assert!(try_send(writer).is_none());
            frames.write(&Frame::Reset { id: writer.id, status: RESET_CANCEL }).await.unwrap();
            writer.gone().await;
            assert!(matches!(try_send(writer), Some(Err(_))));
        }
        tokio::spawn(crate::closing::discard(read_half));
        tokio::time::timeout(Duration::from_secs(60), other.write(&data)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn stream_reset_stops_writes_but_fin_does_not() {
        let (client, server) = tokio::io::duplex(1024);
        let mut connection = Connection::serve(server);
        let (read_half, write_half) = tokio::io::split(client);
        let mut writer = FrameWriter::new(write_half);
        let mut open = async |id| {
            writer.write(&Frame::SynStream { id, fin: false, headers: Headers::default() }).await.unwrap();
            writer.write(&Frame::Data { id, fin: true, bytes: "all".into() }).await.unwrap();
            connection.accept().await.unwrap()
        };
        let (mut ended, mut reset) = (open(1).await, open(3).await);
        writer.write(&Frame::Reset { id: 3, status: RESET_CANCEL }).await.unwrap();
        reset.writer.gone().await;
        assert!(reset.writer.write(b"late").await.is_err());
        // The other one is open for answers.
        assert_eq!(ended.reader.next().await.unwrap(), "all");
        assert_eq!(ended.reader.next().await, None);
        ended.writer.write(b"answer").await.unwrap();
        drop((read_half, writer));
        ended.writer.gone().await;
    }
}
