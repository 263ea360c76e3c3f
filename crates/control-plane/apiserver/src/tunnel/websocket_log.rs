//! Streams a container log as WebSocket messages, mainly for browsers.
//!
//! Client messages are discarded. Matches upstream's `wsstream.Reader`: an empty message first, then one message per
//! chunk of the log.

use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use isopod_api::status::Status;
use isopod_streaming::WEBSOCKET_MESSAGE_BYTES_MAX;
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

use super::pieces;
use crate::body::Body;

/// Bytes in flight between the WebSocket and the client's connection, each way.
const PIPE_BYTES: usize = 64 * 1024;

/// How the bytes of the log are put into messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Binary,
    Base64,
}

/// The first protocol offered that is known, with its name; binary when the client names none.
fn protocol(headers: &HeaderMap) -> Result<(Form, Option<&'static str>), Status> {
    let offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL);
    let offered: Vec<&str> =
        offered.iter().filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(',')).map(str::trim).collect();
    let known = offered.iter().find_map(|name| match *name {
        "binary.k8s.io" => Some((Form::Binary, Some("binary.k8s.io"))),
        "base64.binary.k8s.io" => Some((Form::Base64, Some("base64.binary.k8s.io"))),
        _ => None,
    });
    match known {
        Some(known) => Ok(known),
        None if offered.iter().all(|name| name.starts_with("base64url.bearer.")) => Ok((Form::Binary, None)),
        None => Err(Status::bad_request("bad or missing WebSocket protocol")),
    }
}

/// Whether a request asks for WebSocket.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(header::UPGRADE).and_then(|v| v.to_str().ok());
    super::wants_upgrade(headers) && upgrade.is_some_and(|v| v.eq_ignore_ascii_case("websocket"))
}

/// Switches the client's connection to WebSocket and sends `log` over it. `guard` is dropped when the stream ends.
pub(super) fn serve(
    headers: &HeaderMap,
    client: OnUpgrade,
    log: Incoming,
    shutdown: CancellationToken,
    guard: impl Send + 'static,
) -> Result<Response<Body>, Status> {
    let (form, name) = protocol(headers)?;
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Status::bad_request("the header Sec-WebSocket-Key is missing"))?;
    let accepted = HeaderValue::from_str(&derive_accept_key(key.as_bytes())).map_err(Status::internal)?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let out = response.headers_mut();
    out.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    out.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    out.insert(header::SEC_WEBSOCKET_ACCEPT, accepted);
    if let Some(name) = name {
        out.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    }
    tokio::spawn(async move {
        let _guard = guard;
        let Ok(client) = client.await else { return };
        // The pipe outlives the WebSocket, so that a late ping does not reset the connection and cut off the log.
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        let served = async {
            tokio::join!(isopod_streaming::pipe(TokioIo::new(client), theirs), send(ours, log, form));
        };
        tokio::select! {
            () = served => {}
            () = shutdown.cancelled() => {}
        }
    });
    Ok(response)
}

async fn send(client: DuplexStream, log: Incoming, form: Form) {
    let config = WebSocketConfig::default()
        .max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let (mut sink, mut source) =
        WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await.split();
    let message = |bytes: Bytes| match form {
        Form::Binary => Message::Binary(bytes),
        Form::Base64 => Message::text(BASE64.encode(&bytes)),
    };
    let write = async {
        let mut log = pin!(pieces(log));
        let mut next = Some(Bytes::new());
        while let Some(bytes) = next {
            if sink.send(message(bytes)).await.is_err() {
                return;
            }
            next = log.next().await.and_then(Result::ok);
        }
        // Clients treat a close without a status code as an error.
        let end = CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() };
        let _ = sink.send(Message::Close(Some(end))).await;
        let _ = sink.close().await;
    };
    // Keep reading, to notice a client disconnect while the log is idle.
    let gone = async { while let Some(Ok(_)) = source.next().await {} };
    tokio::select! {
        () = write => {}
        () = gone => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_websocket_subprotocol_is_negotiated() {
        let pick = |offered: &str| {
            let mut headers = HeaderMap::new();
            if !offered.is_empty() {
                headers.insert(header::SEC_WEBSOCKET_PROTOCOL, offered.parse().unwrap());
            }
            protocol(&headers).ok()
        };
        assert_eq!(pick(""), Some((Form::Binary, None)));
        assert_eq!(pick("x, base64.binary.k8s.io"), Some((Form::Base64, Some("base64.binary.k8s.io"))));
        assert_eq!(pick("base64url.bearer.authorization.k8s.io.eA"), Some((Form::Binary, None)));
        assert_eq!(pick("channel.k8s.io"), None);
    }
}
