//! The same sessions over WebSocket: the first byte of a message names the channel.
//!
//! Channels of exec and attach: 0 stdin, 1 stdout, 2 stderr, 3 errors, 4 terminal sizes. Since version 5 the
//! message `255, n` closes the client's side of channel n. The base64 variants have the channel as a digit
//! and the rest encoded, in text messages.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::stream::poll_fn;
use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, Join, ReadHalf};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::io::StreamReader;
use tokio_util::task::AbortOnDropHandle;

use crate::backend::{Backend, Command, Streams, TerminalSize};
use crate::buffer::DATA_BYTES_MAX;
use crate::closing::DisconnectPolicy;
use crate::command::{Kind, SIZES_MAX, parse_size, run};
use crate::outbox::{Envelope, Outbox};
use crate::output::{DataSink, output};
use crate::{Error, spdy, status};

/// The exec and attach protocol versions over WebSocket. Unordered: the client's preference decides.
pub(crate) const PROTOCOLS: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
];
/// Versions of port-forward over WebSocket.
pub(crate) const PORT_PROTOCOLS: &[&str] = &[TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io"];
/// SPDY tunnelled in binary messages, which kubectl uses since 1.31.
pub(crate) const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

/// Largest WebSocket message that a client may send, as upstream (`DefaultMaxPayloadBytes` of `x/net/websocket`).
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Bytes read at a time. tungstenite zeroes them before each read, and TLS yields no more than a record of 16 KiB.
const READ_BYTES: usize = 32 << 10;
/// Messages are passed on in pieces, so that few large ones are in memory at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces that wait for their reader.
const PIECES_MAX: usize = 4;

/// The underlying transport.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for T {}

/// The messages of a client.
pub(crate) type Messages<S> = WebSocketStream<Join<ReadHalf<S>, Replies>>;

/// Takes what tungstenite writes, which is only its replies to pings and to a Close frame, each in one piece.
pub(crate) struct Replies(Outbox);

impl AsyncWrite for Replies {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, frame: &[u8]) -> Poll<io::Result<usize>> {
        self.0.reply(frame);
        Poll::Ready(Ok(frame.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Both directions of a connection, and the task that writes.
pub(crate) async fn open<S: Socket>(io: S, base64: bool) -> (Messages<S>, Outbox, AbortOnDropHandle<()>) {
    let (from, to) = tokio::io::split(io);
    let envelope = if base64 { Envelope::TextMessage } else { Envelope::BinaryMessage };
    let (outbox, writer) = Outbox::start(to, envelope);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let io = tokio::io::join(from, Replies(outbox.clone()));
    (WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await, outbox, writer)
}

/// One channel, to the client.
pub(crate) struct Channel {
    pub(crate) number: u8,
    pub(crate) base64: bool,
    pub(crate) outbox: Outbox,
}

impl Channel {
    /// Sends one message.
    pub(crate) async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        match self.base64 {
            false => self.outbox.send(&[&[self.number], bytes]).await,
            true => self.outbox.send(&[self.text(bytes).as_bytes()]).await,
        }
    }

    fn text(&self, bytes: &[u8]) -> String {
        format!("{}{}", self.number, BASE64.encode(bytes))
    }
}

impl DataSink for Channel {
    fn poll_data(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let length = bytes.len().min(if self.base64 { DATA_BYTES_MAX / 4 * 3 } else { DATA_BYTES_MAX });
        let sent = if self.base64 {
            let text = self.text(&bytes[..length]);
            self.outbox.poll_send(context, &[text.as_bytes()])
        } else {
            self.outbox.poll_send(context, &[&[self.number], &bytes[..length]])
        };
        sent.map_ok(|()| length)
    }
}

/// One channel, from the client.
pub(crate) struct Inbox(mpsc::Sender<Bytes>);

impl Inbox {
    /// With the pieces for its reader, which end when the inbox is dropped.
    pub(crate) fn new() -> (Self, impl Stream<Item = Bytes> + Send + Unpin) {
        let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
        (Self(sender), poll_fn(move |context| pieces.poll_recv(context)))
    }

    /// Waits for room. A reader that has ended takes no more, but its output may still be coming.
    pub(crate) async fn deliver(&self, bytes: Bytes) {
        for piece in bytes.chunks(PIECE_BYTES) {
            let _ = self.0.send(bytes.slice_ref(piece)).await;
        }
    }
}

pub(crate) fn decode(base64: bool, message: Message) -> Result<Option<(u8, Bytes)>, Error> {
    let bytes: Bytes = match message {
        Message::Binary(bytes) => bytes,
        Message::Text(text) => Bytes::copy_from_slice(text.as_bytes()),
        _ => return Ok(None),
    };
    let Some(first) = bytes.first().copied() else { return Ok(None) };
    if !base64 {
        return Ok(Some((first, bytes.slice(1..))));
    }
    let data = BASE64.decode(&bytes[1..]).map_err(|_| Error::protocol("message is not valid base64"))?;
    match first.checked_sub(b'0') {
        Some(channel) => Ok(Some((channel, data.into()))),
        None => Err(Error::protocol("a message has no channel")),
    }
}

/// Reads what a client sends, for fuzzing: the channels and their bytes, until it ends or is refused.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) async fn read_all<S: Socket>(io: S, base64: bool) -> Vec<(u8, Bytes)> {
    let (mut source, _, _writer) = open(io, base64).await;
    let mut read = Vec::new();
    while let Some(Ok(message)) = source.next().await {
        match decode(base64, message) {
            Ok(Some(message)) => read.push(message),
            Ok(None) => {}
            Err(_) => break,
        }
    }
    read
}

/// Serves an exec or attach.
pub(crate) async fn serve<S: Socket>(
    io: S,
    backend: Arc<dyn Backend>,
    kind: Kind,
    command: Command,
    protocol: &str,
) -> Result<(), Error> {
    let (base64, closes) = (protocol.contains("base64"), protocol.starts_with("v5."));
    let (source, outbox, mut writer) = open(io, base64).await;
    let channel = |number| Channel { number, base64, outbox: outbox.clone() };
    let (sizes, resize) = mpsc::channel(SIZES_MAX);
    let mut closing = DisconnectPolicy::new(kind, &command);
    let (stdin, pieces) = command.stdin.then(Inbox::new).unzip();
    let streams = Streams {
        stdin: pieces.map(|pieces| closing.stdin(pieces)),
        stdout: command.stdout.then(|| output(channel(STDOUT))),
        stderr: command.stderr.then(|| output(channel(STDERR))),
        resize,
    };
    // Some clients wait for a first message before they consider the connection established.
    let first = match (command.stdout, command.stderr) {
        (true, _) => STDOUT,
        (false, true) => STDERR,
        (false, false) => ERROR,
    };
    let _ = channel(first).send(b"").await;
    let ended = async {
        let outcome = run(&*backend, kind, &command, streams).await;
        let last = match protocol.starts_with('v') {
            true => status::of_exit(&outcome).to_string(),
            false => status::text_of_exit(&outcome),
        };
        if !last.is_empty() {
            let _ = channel(ERROR).send(last.as_bytes()).await;
        }
        outbox.close();
        let _ = (&mut writer).await;
    };
    let abandoned = async {
        let outcome = receive(source, base64, closes, stdin, sizes).await;
        // This closes the connection, which the client may be waiting for.
        outbox.abandon();
        closing.wait().await;
        outcome
    };
    let outcome = tokio::select! {
        () = ended => return Ok(()),
        outcome = abandoned => outcome,
    };
    let _ = writer.await;
    outcome
}

async fn receive<S: Socket>(
    mut source: Messages<S>,
    base64: bool,
    closes: bool,
    mut stdin: Option<Inbox>,
    sizes: mpsc::Sender<TerminalSize>,
) -> Result<(), Error> {
    while let Some(message) = source.next().await {
        match decode(base64, message?)? {
            Some((STDIN, bytes)) => {
                if let Some(stdin) = &stdin {
                    stdin.deliver(bytes).await;
                }
            }
            Some((RESIZE, bytes)) => {
                if let Some(size) = parse_size(&bytes) {
                    let _ = sizes.try_send(size);
                }
            }
            Some((CLOSE, bytes)) if closes => {
                if bytes.first() == Some(&STDIN) {
                    stdin = None;
                }
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// The SPDY connection inside of a tunnel's binary messages.
pub(crate) async fn tunnel<S: Socket>(io: S) -> spdy::Connection {
    let (source, outbox, writer) = open(io, false).await;
    let pieces = source.map(|message| match message {
        Ok(Message::Binary(bytes)) => Ok(bytes),
        Ok(_) => Ok(Bytes::new()),
        Err(error) => Err(io::Error::other(error)),
    });
    spdy::Connection::from_parts(StreamReader::new(pieces), outbox, writer)
}
