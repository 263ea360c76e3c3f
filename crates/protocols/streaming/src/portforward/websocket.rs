//! Port-forward over WebSocket channels: for the n-th port of the request, channel 2n carries data and 2n+1 errors.
//!
//! Neither side can close a single channel. The client sees EOF only when the last connection has ended and the
//! WebSocket is closed.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{SplitStream, poll_fn};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::task::AbortOnDropHandle;

use super::{ToClient, forward};
use crate::Error;
use crate::backend::Backend;
use crate::command::{CHUNK_BYTES, LINGER};
use crate::websocket::{MESSAGES_MAX, Socket, decode, encode, open, write_messages};

/// Chunks queued for a port. Messages are split into chunks, so that few large ones are in memory at a time.
const WAITING_MAX: usize = 8;

/// One channel, to the client.
struct Channel {
    number: u8,
    base64: bool,
    messages: mpsc::Sender<Message>,
}

impl ToClient for Channel {
    async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        let message = encode(self.base64, self.number, &bytes);
        self.messages.send(message).await.map_err(|_| Error::Io(std::io::ErrorKind::BrokenPipe.into()))
    }

    async fn finish(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn gone(&self) {
        self.messages.closed().await;
    }
}

/// Serves a port-forward until the last port has ended its connection, or the client has left.
pub(crate) async fn serve<S: Socket>(
    io: S,
    backend: Arc<dyn Backend>,
    sandbox: String,
    ports: Vec<u16>,
    protocol: &str,
) -> Result<(), Error> {
    let base64 = protocol.contains("base64");
    let (sink, source) = open(io).await.split();
    let (messages, to_write) = mpsc::channel(MESSAGES_MAX);
    let writer = AbortOnDropHandle::new(tokio::spawn(write_messages(sink, to_write)));
    let mut to_ports = Vec::new();
    let mut connections = JoinSet::new();
    for (i, port) in ports.into_iter().enumerate() {
        let number = u8::try_from(2 * i + 1).map_err(|_| Error::protocol("too many ports"))? - 1;
        let channel = |number| Channel { number, base64, messages: messages.clone() };
        let (mut data, mut error) = (channel(number), channel(number + 1));
        for channel in [&mut data, &mut error] {
            channel.write(Bytes::copy_from_slice(&port.to_le_bytes())).await?;
        }
        let (to_port, mut waiting) = mpsc::channel(WAITING_MAX);
        to_ports.push(to_port);
        let (backend, sandbox) = (backend.clone(), sandbox.clone());
        connections.spawn(async move {
            let from_client = poll_fn(move |context| waiting.poll_recv(context));
            if let Err(e) = forward(&*backend, &sandbox, port, from_client, &mut data).await {
                let _ = error.write(e.to_string().into()).await;
            }
        });
    }
    drop(messages);
    let ended = async {
        while connections.join_next().await.is_some() {}
        let _ = tokio::time::timeout(LINGER, writer).await;
    };
    let outcome = tokio::select! {
        () = ended => return Ok(()),
        outcome = receive(source, base64, to_ports) => outcome,
    };
    // The client is gone. What it has sent still reaches the ports.
    while connections.join_next().await.is_some() {}
    outcome
}

/// Hands the client's data to the ports until the client leaves.
async fn receive<S: Socket>(
    mut source: SplitStream<WebSocketStream<S>>,
    base64: bool,
    to_ports: Vec<mpsc::Sender<Bytes>>,
) -> Result<(), Error> {
    while let Some(message) = source.next().await {
        if let Some((channel, bytes)) = decode(base64, message?)?
            && channel % 2 == 0
            && let Some(port) = to_ports.get(usize::from(channel / 2))
        {
            for chunk in bytes.chunks(CHUNK_BYTES) {
                // A port that has ended takes no more.
                let _ = port.send(bytes.slice_ref(chunk)).await;
            }
        }
    }
    Ok(())
}
