//! Sends the body of a watch or a container log as WebSocket messages, mainly for browsers.
//!
//! A handler [accepts](accept) the upgrade and keeps its body. The pipeline attaches to that body what must last as long
//! as any stream, such as permits and the audit record, and then [starts](start) sending it. Client messages are
//! discarded.
//!
//! Unlike upstream, a watch needs no `Origin` header, and of several subprotocols it takes the first. Only browsers
//! send `Origin`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use isopod_api::status::Status;
use isopod_connections::limits::Activity;
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

use crate::body::Body;
use crate::context::Ctx;
use crate::negotiate::Media;
use crate::respond::HandlerResult;

/// The prefix of the subprotocol in which a client that cannot set headers sends its bearer token.
pub(crate) const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Bytes in flight between the WebSocket and the client's connection, each way.
const PIPE_BYTES: usize = 64 * 1024;
/// The largest message from a client. These only keep the connection alive, and one user may have many watches.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;
/// The buffer for those messages, which every connection has.
const READ_BUFFER_BYTES: usize = 1024;

/// What a response streams.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Source {
    Log,
    Watch(Media),
}

/// How a body is put into messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    /// An empty message, and then a binary one for each chunk.
    Chunks,
    /// The same as text in base64.
    Base64Chunks,
    /// A text message for each line, with its line break.
    Lines,
    /// A binary message for each record, without the length that precedes it.
    Records,
}

impl Framing {
    /// Takes the first message off a chunk. A chunk of a watch has only whole events.
    fn take(self, chunk: &mut Bytes) -> Message {
        match self {
            Framing::Chunks => Message::Binary(std::mem::take(chunk)),
            Framing::Base64Chunks => Message::text(BASE64.encode(std::mem::take(chunk))),
            Framing::Lines => {
                let length = memchr::memchr(b'\n', chunk).map_or(chunk.len(), |end| end + 1);
                let line = chunk.split_to(length);
                Message::text(String::from_utf8_lossy(&line).into_owned())
            }
            Framing::Records => {
                let length = chunk.split_to(chunk.len().min(size_of::<u32>()));
                let length = length.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
                Message::Binary(chunk.split_to(length.min(chunk.len())))
            }
        }
    }
}

/// The extension of a response whose upgrade has been accepted.
#[derive(Clone)]
struct Accepted {
    client: OnUpgrade,
    framing: Framing,
    /// Keeps the connection counted against its client's limit.
    connection: Option<Activity>,
}

/// Whether a request asks for WebSocket.
fn is_requested(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(header::UPGRADE).map(HeaderValue::as_bytes);
    upgrade.is_some_and(|name| name.eq_ignore_ascii_case(b"websocket"))
        && crate::tunnel::wants_upgrade(headers)
}

/// The subprotocols that a client offers, in one header or in several.
pub(crate) fn offered_protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    let names = values.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(','));
    names.map(str::trim).filter(|name| !name.is_empty())
}

/// Selects the framing and the subprotocol. That of a watch has no meaning, but a browser requires one if it offered any.
fn select_protocol(headers: &HeaderMap, source: Source) -> Result<(Framing, Option<&str>), Status> {
    let mut offered = offered_protocols(headers).filter(|name| !name.starts_with(TOKEN_PROTOCOL)).peekable();
    match source {
        Source::Watch(Media::Protobuf) => Ok((Framing::Records, offered.next())),
        Source::Watch(Media::Json | Media::Yaml) => Ok((Framing::Lines, offered.next())),
        Source::Log if offered.peek().is_none() => Ok((Framing::Chunks, None)),
        Source::Log => offered
            .find_map(|name| match name {
                "binary.k8s.io" => Some((Framing::Chunks, Some(name))),
                "base64.binary.k8s.io" => Some((Framing::Base64Chunks, Some(name))),
                _ => None,
            })
            .ok_or_else(|| Status::bad_request("bad or missing WebSocket protocol")),
    }
}

/// Turns a streaming response into the reply to a WebSocket handshake, if the request is one.
pub(crate) fn accept(ctx: &Ctx, source: Source, mut response: Response<Body>) -> HandlerResult {
    let (headers, extensions) = (&ctx.parts.headers, &ctx.parts.extensions);
    if !is_requested(headers) {
        return Ok(response);
    }
    let client = extensions.get::<OnUpgrade>().cloned();
    let client = client.ok_or_else(|| Status::bad_request("this connection cannot be upgraded"))?;
    if headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version != "13") {
        return Err(Status::bad_request("only version 13 of WebSocket is supported"));
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Status::bad_request("the header Sec-WebSocket-Key is missing"))?;
    let (framing, protocol) = select_protocol(headers, source)?;
    let value = |text: &str| HeaderValue::from_str(text).map_err(Status::internal);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let out = response.headers_mut();
    out.clear();
    out.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    out.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    out.insert(header::SEC_WEBSOCKET_ACCEPT, value(&derive_accept_key(key.as_bytes()))?);
    if let Some(protocol) = protocol {
        out.insert(header::SEC_WEBSOCKET_PROTOCOL, value(protocol)?);
    }
    response.extensions_mut().insert(Accepted { client, framing, connection: extensions.get().cloned() });
    Ok(response)
}

/// Moves the body of an accepted upgrade to a task that sends it. Other responses pass unchanged.
pub(crate) fn start(mut response: Response<Body>, shutdown: &CancellationToken) -> Response<Body> {
    let Some(Accepted { client, framing, connection }) = response.extensions_mut().remove() else {
        return response;
    };
    let (body, shutdown) = (std::mem::replace(response.body_mut(), Body::empty()), shutdown.clone());
    tokio::spawn(shutdown.run_until_cancelled_owned(async move {
        let _connection = connection;
        let Ok(client) = client.await else { return };
        // The pipe outlives the WebSocket, so that a late ping does not reset the connection and cut off the stream.
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        tokio::join!(isopod_streaming::pipe(TokioIo::new(client), theirs), send(ours, body, framing));
    }));
    response
}

async fn send(client: DuplexStream, body: Body, framing: Framing) {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(RECEIVED_BYTES_MAX))
        .max_frame_size(Some(RECEIVED_BYTES_MAX));
    let (mut sink, mut source) =
        WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await.split();
    let write = async {
        if matches!(framing, Framing::Chunks | Framing::Base64Chunks) {
            sink.send(framing.take(&mut Bytes::new())).await?;
        }
        let mut chunks = body.into_data_stream();
        while let Some(Ok(mut chunk)) = chunks.next().await {
            while !chunk.is_empty() {
                sink.feed(framing.take(&mut chunk)).await?;
            }
            sink.flush().await?;
        }
        // Clients treat a close without a status code as an error.
        let end = CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() };
        sink.send(Message::Close(Some(end))).await?;
        sink.close().await
    };
    // Keep reading, to answer pings and to notice a disconnect while the stream is idle.
    let gone = async { while let Some(Ok(_)) = source.next().await {} };
    tokio::select! {
        _ = write => {}
        () = gone => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(source: Source, offered: &[&str]) -> Option<(Framing, Option<String>)> {
        let mut headers = HeaderMap::new();
        for line in offered {
            headers.append(header::SEC_WEBSOCKET_PROTOCOL, line.parse().unwrap());
        }
        select_protocol(&headers, source).ok().map(|(framing, name)| (framing, name.map(str::to_owned)))
    }

    const TOKEN: &str = "base64url.bearer.authorization.k8s.io.eA";

    #[test]
    fn log_websocket_subprotocol_is_negotiated() {
        let pick = |offered: &[&str]| select(Source::Log, offered);
        assert_eq!(pick(&[]), Some((Framing::Chunks, None)));
        let base64 = Some((Framing::Base64Chunks, Some("base64.binary.k8s.io".into())));
        assert_eq!(pick(&["x, base64.binary.k8s.io"]), base64);
        assert_eq!(pick(&[TOKEN]), Some((Framing::Chunks, None)));
        assert_eq!(pick(&["channel.k8s.io"]), None);
    }

    #[test]
    fn a_watch_echoes_any_subprotocol_but_the_token() {
        let pick = |offered: &[&str]| select(Source::Watch(Media::Json), offered);
        assert_eq!(pick(&[TOKEN, "undefined, b"]), Some((Framing::Lines, Some("undefined".into()))));
        assert_eq!(pick(&[TOKEN]), Some((Framing::Lines, None)));
    }

    #[test]
    fn each_event_of_a_chunk_is_a_message() {
        let mut lines = Bytes::from("{}\n{\"a\":1}\n");
        assert_eq!(Framing::Lines.take(&mut lines), Message::text("{}\n"));
        assert_eq!(Framing::Lines.take(&mut lines), Message::text("{\"a\":1}\n"));
        let mut records = Bytes::from([&[0, 0, 1, 0][..], &[7; 256], &[0, 0, 0, 1, 8]].concat());
        assert_eq!(Framing::Records.take(&mut records), Message::binary(vec![7; 256]));
        assert_eq!(Framing::Records.take(&mut records), Message::binary(vec![8]));
        assert!(lines.is_empty() && records.is_empty());
    }
}
