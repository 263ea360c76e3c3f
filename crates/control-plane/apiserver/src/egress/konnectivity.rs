//! The Konnectivity gRPC client. Each connection is a separate call that carries its data in packets.
//!
//! The protocol has no half-close, so a connection ends when either direction does.

use std::time::Duration;

use isopod_plugin_api::konnectivity::{CloseRequest, Data, DialRequest, PROXY, Packet, Payload};
use isopod_plugin_api::{ResponseStream, Socket};
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Stream;
use super::error::{DialError, HandshakeError};

/// The maximum packet size, which is also the size of the read buffer.
const PACKET_BYTES: usize = 32 * 1024;
/// The queue length for packets to the proxy; writers wait when it is full.
const PACKETS_MAX: usize = 4;
/// How long the proxy may take to say that a connection is closed (upstream's `CloseTimeout`).
const CLOSE: Duration = Duration::from_secs(10);

fn packet(payload: Payload) -> Vec<u8> {
    Packet::from(payload).encode_to_vec()
}

/// Connects to an address through the proxy at a socket.
pub(super) async fn connect(socket: &Socket, address: &str) -> Result<Box<dyn Stream>, DialError> {
    let random = rand::random::<i64>();
    let (out, packets) = mpsc::channel(PACKETS_MAX);
    let dial = DialRequest { protocol: "tcp".to_owned(), address: address.to_owned(), random };
    let failed = |error| DialError::ProxyHandshake { address: address.to_owned(), error };
    out.try_send(packet(Payload::DialRequest(dial))).map_err(|error| failed(HandshakeError::Queue(error)))?;
    // Callers apply their own timeouts.
    let answers = socket.converse(PROXY, ReceiverStream::new(packets), Duration::MAX).await;
    let mut answers = answers.map_err(DialError::GrpcProxy)?;
    let answer = answers.next::<Packet>().await.map_err(|error| failed(HandshakeError::Grpc(error)))?;
    let answer = answer.ok_or_else(|| failed(HandshakeError::StreamEnded))?;
    let id = match answer.payload {
        Some(Payload::DialResponse(done)) if done.random == random && done.error.is_empty() => {
            done.connect_id
        }
        Some(Payload::DialResponse(done)) if done.random == random => {
            return Err(DialError::refused(address, &done.error));
        }
        Some(Payload::CloseDial(_)) => return Err(failed(HandshakeError::DialClosed)),
        _ => return Err(failed(HandshakeError::UnexpectedResponse)),
    };
    let (ours, theirs) = tokio::io::duplex(PACKET_BYTES);
    tokio::spawn(carry(theirs, id, out, answers));
    Ok(Box::new(ours))
}

/// Carries bytes between a connection and the proxy until either is closed.
async fn carry(stream: DuplexStream, id: i64, out: mpsc::Sender<Vec<u8>>, mut answers: ResponseStream) {
    let (mut written, mut read) = tokio::io::split(stream);
    let there = async {
        let mut buffer = vec![0; PACKET_BYTES];
        while let Ok(count @ 1..) = written.read(&mut buffer).await {
            let data = Data { connect_id: id, data: buffer[..count].to_vec(), error: String::new() };
            if out.send(packet(Payload::Data(data))).await.is_err() {
                return;
            }
        }
        if out.send(packet(Payload::CloseRequest(CloseRequest { connect_id: id }))).await.is_ok() {
            tokio::time::sleep(CLOSE).await;
        }
    };
    let back = async {
        while let Ok(Some(packet)) = answers.next::<Packet>().await {
            let data = match packet.payload {
                Some(Payload::Data(data)) if data.connect_id == id => data.data,
                Some(Payload::CloseResponse(_)) => return,
                _ => continue,
            };
            if read.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = there => {}
        () = back => {}
    }
}
