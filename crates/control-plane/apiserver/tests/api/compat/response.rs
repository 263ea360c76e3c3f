//! Reads a response into a form that is equal for two servers that behave alike.

use std::fmt;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use isopod_api::codec::{self, FieldValidation, MediaType, proto};
use isopod_api::schema::{Schema, Ty};
use isopod_api::{Value, facts, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

const HEADERS: [&str; 5] =
    ["content-type", "retry-after", "sec-websocket-accept", "sec-websocket-protocol", "warning"];

/// Fields whose values depend on the server or the time.
const GENERATED: &str = "continue creationTimestamp deletionTimestamp description jwks_uri lastTransitionTime \
    resourceVersion serverAddress time uid";

/// Kinds that isopod sends as they are cached, with their fields sorted.
const STORED: [&str; 7] =
    ["ConfigMap", "Deployment", "Namespace", "Pod", "Service", "ServiceAccount", "Widget"];

#[derive(PartialEq)]
pub(super) struct Response {
    pub(super) code: u16,
    headers: Vec<String>,
    /// The body, the events of a watch, or the messages of a WebSocket.
    documents: Vec<Value>,
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {:?}", self.code, self.headers, self.documents)
    }
}

/// Sends a request over HTTP/1.1, and reads the whole response.
pub(super) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: &http::Request<Bytes>,
) -> Response {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let response = sender.send_request(request.clone().map(Full::new)).await.unwrap();
    let code = response.status().as_u16();
    let compared = response.headers().iter().filter(|(name, _)| HEADERS.contains(&name.as_str()));
    let mut headers: Vec<String> =
        compared.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
    // Warnings keep their order.
    headers.sort_by_key(|header| header.split(':').next().map(str::to_owned));
    if code == 101 {
        let socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        let mut socket = WebSocketStream::from_raw_socket(socket, Role::Client, None).await;
        let mut documents = Vec::new();
        loop {
            match socket.next().await.unwrap().unwrap() {
                Message::Text(text) => {
                    documents.push(json!({"text": document(text.as_bytes(), MediaType::Json)}))
                }
                Message::Binary(event) => documents.push(json!({"binary": protobuf_event(&event)})),
                other => {
                    documents.push(format!("{other:?}").into());
                    return Response { code, headers, documents };
                }
            }
        }
    }
    let content_type =
        response.headers().get("content-type").map_or("none", |value| value.to_str().unwrap()).to_owned();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let documents = match MediaType::from_content_type(&content_type).filter(|_| !body.is_empty()) {
        None => vec![String::from_utf8_lossy(&body).into()],
        Some(_) if content_type.ends_with("stream=watch") => vec![protobuf_event(&body[size_of::<u32>()..])],
        Some(media) if body.starts_with(br#"{"type":"#) => {
            body.split_inclusive(|byte| *byte == b'\n').map(|event| document(event, media)).collect()
        }
        Some(media) => vec![document(&body, media)],
    };
    Response { code, headers, documents }
}

/// The type and the object of a watch event, which are its only fields.
fn protobuf_event(event: &[u8]) -> Value {
    let object = memchr::memmem::find(event, proto::MAGIC).unwrap();
    let name = &event[..2 + usize::from(event[1])];
    json!([String::from_utf8_lossy(name).into_owned(), document(&event[object..], MediaType::Protobuf)])
}

/// The value without what is generated, and the layout of its JSON.
fn document(bytes: &[u8], media: MediaType) -> Value {
    let any = Schema::new(facts::builtin().types().clone(), Ty::Any);
    let mut value = codec::decode(bytes, media, &any, FieldValidation::Ignore).unwrap().value;
    mask(&mut value);
    let is_stored = |kind: &str| STORED.contains(&kind.strip_suffix("List").unwrap_or(kind));
    let is_cached =
        [&value["kind"], &value["object"]["kind"]].iter().any(|kind| kind.as_str().is_some_and(is_stored));
    if media != MediaType::Json || (is_cached && !bytes.starts_with(b"{\n")) {
        return value;
    }
    json!([value, layout(bytes)])
}

fn mask(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(map) => {
            for (key, value) in map.iter_mut() {
                match value {
                    Value::String(_) if GENERATED.split(' ').any(|name| name == key.as_str()) => {
                        *value = "".into()
                    }
                    // The last cell is the age.
                    Value::Array(cells) if key == "cells" => drop(cells.pop()),
                    // Entries of the same second are ordered by name.
                    Value::Array(entries) if key == "managedFields" => {
                        entries.iter_mut().for_each(mask);
                        entries.sort_by_key(Value::to_string);
                    }
                    other => mask(other),
                }
            }
        }
        _ => {}
    }
}

/// The keys, punctuation and white space of a JSON document.
fn layout(json: &[u8]) -> String {
    let text = String::from_utf8_lossy(json).replace(r"\\", "").replace(r#"\""#, "");
    // Strings are at the odd positions.
    let pieces: Vec<&str> = text.split('"').collect();
    let is_kept = |at: &usize| at.is_multiple_of(2) || pieces[at + 1].starts_with(':');
    (0..pieces.len()).filter(is_kept).map(|at| pieces[at]).collect()
}
