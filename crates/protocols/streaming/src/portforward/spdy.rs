//! Port-forward over SPDY: each client connection is a pair of streams, one for data and one for errors.
//!
//! The pair shares the `requestID` header. An invalid stream is reset without affecting the others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::{End, ToClient, forward};
use crate::Error;
use crate::backend::Backend;
use crate::spdy::{Connection, Stream, Writer};

/// The only version there is.
pub(crate) const PROTOCOL: &str = "portforward.k8s.io";
/// The second stream of a pair must follow the first within this time, as in upstream.
const PAIR_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum concurrent connections per client.
const PAIRS_MAX: usize = 500;

impl ToClient for Writer {
    async fn finish(&mut self) -> Result<(), Error> {
        Self::finish(self).await
    }

    async fn gone(&self) {
        Self::gone(self).await;
    }
}

/// What the headers of a stream say.
struct Purpose {
    is_error: bool,
    port: u16,
    request: String,
}

impl Purpose {
    fn of(stream: &Stream) -> Option<Self> {
        let port = stream.headers.get("port")?.parse().ok().filter(|port| *port > 0)?;
        let is_error = match stream.headers.get("streamType")? {
            "data" => false,
            "error" => true,
            _ => return None,
        };
        let request = match stream.headers.get("requestID") {
            Some(id) if !id.is_empty() => id.to_owned(),
            // Old clients open the error stream and then, with the next number, the data stream.
            _ if is_error => stream.id.to_string(),
            _ => stream.id.saturating_sub(2).to_string(),
        };
        Some(Self { is_error, port, request })
    }
}

/// A pair that lacks a stream.
struct PendingPair {
    data: Option<(u16, Stream)>,
    error: Option<Stream>,
    deadline: Instant,
}

impl PendingPair {
    fn new() -> Self {
        Self { data: None, error: None, deadline: Instant::now() + PAIR_TIMEOUT }
    }

    /// Reports to the client that the pair's second stream did not arrive.
    async fn give_up(self, request: &str) {
        if let Some(mut error) = self.error {
            let text = format!("(request={request}) timed out waiting for streams");
            let _ = error.writer.write(text.as_bytes()).await;
            let _ = error.writer.finish().await;
        }
        if let Some((_, mut data)) = self.data {
            let _ = data.writer.reset().await;
        }
    }
}

/// The request whose second stream is overdue.
async fn overdue(halves: &HashMap<String, PendingPair>) -> String {
    match halves.iter().min_by_key(|(_, half)| half.deadline) {
        Some((request, half)) => {
            sleep_until(half.deadline).await;
            request.clone()
        }
        None => std::future::pending().await,
    }
}

/// Serves a port-forward until the client leaves, and what it has sent until then has reached its ports.
pub(crate) async fn serve(mut connection: Connection, backend: Arc<dyn Backend>, sandbox: String) {
    let mut halves: HashMap<String, PendingPair> = HashMap::new();
    let mut pairs = JoinSet::new();
    loop {
        let mut stream = tokio::select! {
            stream = connection.accept() => match stream {
                Some(stream) => stream,
                None => break,
            },
            Some(_) = pairs.join_next() => continue,
            request = overdue(&halves) => {
                if let Some(half) = halves.remove(&request) {
                    half.give_up(&request).await;
                }
                continue;
            }
        };
        let purpose = Purpose::of(&stream).filter(|purpose| {
            halves.contains_key(&purpose.request) || halves.len() + pairs.len() < PAIRS_MAX
        });
        let Some(Purpose { is_error, port, request }) = purpose else {
            let _ = stream.writer.reset().await;
            continue;
        };
        let mut half = halves.remove(&request).unwrap_or_else(PendingPair::new);
        let surplus = match is_error {
            true => half.error.replace(stream),
            false => half.data.replace((port, stream)).map(|(_, stream)| stream),
        };
        if let Some(mut surplus) = surplus {
            let _ = surplus.writer.reset().await;
        }
        match half {
            PendingPair { data: Some((port, data)), error: Some(error), .. } => {
                let (backend, sandbox) = (backend.clone(), sandbox.clone());
                pairs.spawn(async move { serve_pair(&*backend, &sandbox, port, data, error.writer).await });
            }
            half => drop(halves.insert(request, half)),
        }
    }
    while pairs.join_next().await.is_some() {}
    connection.close().await;
}

async fn serve_pair(backend: &dyn Backend, sandbox: &str, port: u16, data: Stream, mut error: Writer) {
    let Stream { reader, mut writer, .. } = data;
    let outcome = forward(backend, sandbox, port, reader, &mut writer).await;
    // kubectl waits for the end of both streams, whatever happened.
    let _ = match &outcome {
        Ok(End::Closed) => writer.finish().await,
        Ok(End::Reset) | Err(_) => writer.reset().await,
    };
    if let Err(e) = outcome {
        let _ = error.write(e.to_string().as_bytes()).await;
    }
    let _ = error.finish().await;
}
