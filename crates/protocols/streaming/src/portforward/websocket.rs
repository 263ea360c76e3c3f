//! Port-forward over WebSocket channels: for the n-th port of the request, channel 2n carries data and 2n+1 errors.
//!
//! Neither side can close a single channel. The client sees EOF only when the last connection has ended and the
//! WebSocket is closed.

use std::sync::Arc;

use futures::StreamExt;
use tokio::task::JoinSet;

use super::{ToClient, forward};
use crate::Error;
use crate::backend::Backend;
use crate::websocket::{Channel, Inbox, Messages, Socket, decode, open};

impl ToClient for Channel {
    async fn finish(&mut self) -> Result<(), Error> {
        Ok(())
    }

    async fn gone(&self) {
        self.outbox.ended().await;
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
    let (source, outbox, mut writer) = open(io, base64).await;
    let mut to_ports = Vec::new();
    let mut connections = JoinSet::new();
    for (i, port) in ports.into_iter().enumerate() {
        let number = u8::try_from(2 * i + 1).map_err(|_| Error::protocol("too many ports"))? - 1;
        let channel = |number| Channel { number, base64, outbox: outbox.clone() };
        let (mut data, error) = (channel(number), channel(number + 1));
        for channel in [&data, &error] {
            channel.send(&port.to_le_bytes()).await?;
        }
        let (to_port, from_client) = Inbox::new();
        to_ports.push(to_port);
        let (backend, sandbox) = (backend.clone(), sandbox.clone());
        connections.spawn(async move {
            if let Err(e) = forward(&*backend, &sandbox, port, from_client, &mut data).await {
                let _ = error.send(e.to_string().as_bytes()).await;
            }
        });
    }
    let ended = async {
        while connections.join_next().await.is_some() {}
        outbox.close();
        let _ = (&mut writer).await;
    };
    let outcome = tokio::select! {
        () = ended => return Ok(()),
        outcome = receive(source, base64, to_ports) => outcome,
    };
    // The client is gone. What it has sent still reaches the ports.
    outbox.abandon();
    while connections.join_next().await.is_some() {}
    let _ = writer.await;
    outcome
}

/// Hands the client's data to the ports until the client leaves.
async fn receive<S: Socket>(
    mut source: Messages<S>,
    base64: bool,
    to_ports: Vec<Inbox>,
) -> Result<(), Error> {
    while let Some(message) = source.next().await {
        if let Some((channel, bytes)) = decode(base64, message?)?
            && channel % 2 == 0
            && let Some(port) = to_ports.get(usize::from(channel / 2))
        {
            port.deliver(bytes).await;
        }
    }
    Ok(())
}
