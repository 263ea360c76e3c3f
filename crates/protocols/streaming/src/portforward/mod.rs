//! Port-forward: relays client connections to ports of a sandbox.
//!
//! This module has the transport-independent part. `spdy` serves clients that use streams (kubectl, also through its
//! WebSocket tunnel), and `websocket` those that use channels.
//!
//! Each direction closes independently. As in containerd and CRI-O, the other direction then gets a grace period; the
//! response to a client that has finished sending gets more than their one second. Deliberate difference: when the pod
//! resets a connection, the reset is passed on with nothing written to the error stream, because any message there
//! makes kubectl close all of its connections.

mod spdy;
mod websocket;

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use futures::future::maybe_done;
use futures::{Stream, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::backend::{Backend, PortStream};
use crate::buffer::ReadBuffer;
use crate::closing::discard;
use crate::command::LINGER;
use crate::output::DataSink;
use crate::pipe::after;

pub(crate) use spdy::{PROTOCOL, serve};
pub(crate) use websocket::serve as serve_channels;

/// After the port has closed its side, the connection ends when the client is silent for this long. containerd allows
/// that much in all.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// After the client has left, time for the port to accept the connection, and to close it once it has all data.
const PORT_GRACE: Duration = Duration::from_secs(10);
/// Idle timeout for the port after the client has half-closed. A client that is gone entirely looks the same, and may
/// have hundreds of connections.
const CLIENT_ENDED: Duration = Duration::from_secs(10 * 60);

/// Sends a port's data to the client.
trait ToClient: DataSink {
    /// Signals EOF, if the protocol can.
    async fn finish(&mut self) -> Result<(), Error>;
    /// Completes when the client stops receiving.
    async fn gone(&self);
}

async fn send_all(to_client: &mut impl ToClient, mut bytes: &[u8]) -> std::io::Result<()> {
    while !bytes.is_empty() {
        bytes = &bytes[poll_fn(|context| to_client.poll_data(context, bytes)).await?..];
    }
    Ok(())
}

/// How an established connection ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// Both sides have closed, or were given the time to.
    Closed,
    /// The pod reset the connection.
    Reset,
}

/// Connects to the port, and copies both ways until the end.
async fn forward(
    backend: &dyn Backend,
    sandbox: &str,
    port: u16,
    from_client: impl Stream<Item = Bytes> + Unpin,
    to_client: &mut impl ToClient,
) -> Result<End, Error> {
    let given_up = async {
        to_client.gone().await;
        sleep(PORT_GRACE).await;
    };
    let connected = tokio::select! {
        connected = backend.connect(sandbox, port) => connected,
        () = given_up => return Ok(End::Closed),
    };
    match connected {
        Ok(stream) => Ok(copy(stream, from_client, to_client).await),
        // Upstream's text; the runtime knows no uid.
        Err(e) => Err(Error::Backend(format!("error forwarding port {port} to pod {sandbox}, uid : {e}"))),
    }
}

async fn copy(
    port: Box<dyn PortStream>,
    mut from_client: impl Stream<Item = Bytes> + Unpin,
    to_client: &mut impl ToClient,
) -> End {
    let (mut from_port, mut to_port) = tokio::io::split(port);
    let client_ended = CancellationToken::new();
    let outbound_ended = CancellationToken::new();
    let (ended, no_answers) = (client_ended.clone(), outbound_ended.clone());
    // Owns the client's stream, so that data arriving after the port has closed does not block other connections.
    let inbound = async move {
        loop {
            let next = tokio::select! {
                biased;
                next = from_client.next() => next,
                () = after(&no_answers, HALF_CLOSE_TIMEOUT) => None,
            };
            let Some(bytes) = next else { break };
            if to_port.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = to_port.shutdown().await;
        ended.cancel();
    };
    let outbound = async {
        let mut buffer = ReadBuffer::for_frames();
        loop {
            let read = tokio::select! {
                read = buffer.read(&mut from_port) => read,
                () = to_client.gone() => return End::Closed,
                () = after(&client_ended, CLIENT_ENDED) => return End::Reset,
            };
            match read {
                Ok([]) => break,
                Ok(bytes) if send_all(to_client, bytes).await.is_ok() => {}
                Ok(_) => return End::Closed,
                Err(_) => return End::Reset,
            }
        }
        let _ = to_client.finish().await;
        End::Closed
    };
    let mut inbound = std::pin::pin!(maybe_done(inbound));
    let end = tokio::select! {
        end = outbound => end,
        end = async { inbound.as_mut().await; std::future::pending().await } => end,
    };
    if end == End::Closed {
        // The port gets all that the client has sent. Its answers are read meanwhile: left unread, they would block
        // it, and make the close a reset that destroys what it has not received yet.
        outbound_ended.cancel();
        let delivered = CancellationToken::new();
        let deliver = async {
            let _ = timeout(LINGER, inbound).await;
            delivered.cancel();
        };
        let drain = async {
            tokio::select! {
                () = discard(from_port) => {}
                () = after(&delivered, PORT_GRACE) => {}
            }
        };
        tokio::join!(deliver, drain);
    }
    end
}
