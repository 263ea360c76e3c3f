//! A minimal streaming client: the request, and the protocol after the upgrade.

use isopod_streaming::spdy::{Frame, FrameReader, FrameWriter, Headers};
use isopod_streaming::{Session, StreamingServer};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, ReadHalf, WriteHalf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;

pub(crate) type Connection = BufReader<DuplexStream>;
pub(crate) type Spdy = (FrameReader<ReadHalf<Connection>>, FrameWriter<WriteHalf<Connection>>);

/// Sends the request and reads the head of the answer.
pub(crate) async fn upgrade(server: &StreamingServer, url: &str, headers: &str) -> (Connection, Vec<String>) {
    upgrade_on(server.dial(), url, headers).await
}

async fn upgrade_on(mut io: DuplexStream, url: &str, headers: &str) -> (Connection, Vec<String>) {
    let path = url.strip_prefix("http://runtime").unwrap();
    let request = format!("POST {path} HTTP/1.1\r\nHost: runtime\r\nConnection: Upgrade\r\n{headers}\r\n");
    io.write_all(request.as_bytes()).await.unwrap();
    let mut io = BufReader::new(io);
    let mut head = Vec::new();
    loop {
        let mut line = String::new();
        io.read_line(&mut line).await.unwrap();
        match line.trim_end() {
            "" => return (io, head),
            line => head.push(line.to_ascii_lowercase()),
        }
    }
}

pub(crate) const WEBSOCKET: &str =
    "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

pub(crate) async fn websocket(
    server: &StreamingServer,
    session: Session,
    protocol: &str,
) -> WebSocketStream<Connection> {
    let url = server.url(session).unwrap();
    let headers = format!("{WEBSOCKET}Sec-WebSocket-Protocol: unknown, {protocol}\r\n");
    let (io, head) = upgrade(server, &url, &headers).await;
    assert!(head[0].starts_with("http/1.1 101"), "{head:?}");
    assert!(head.contains(&format!("sec-websocket-protocol: {}", protocol.to_ascii_lowercase())), "{head:?}");
    assert!(head.contains(&"sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=".to_owned()), "{head:?}");
    WebSocketStream::from_raw_socket(io, Role::Client, None).await
}

pub(crate) async fn spdy(server: &StreamingServer, session: Session, protocol: &str) -> Spdy {
    spdy_on(server.dial(), &server.url(session).unwrap(), protocol).await
}

pub(crate) async fn spdy_on(io: DuplexStream, url: &str, protocol: &str) -> Spdy {
    let headers = format!("Upgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: {protocol}\r\n");
    let (io, head) = upgrade_on(io, url, &headers).await;
    assert!(head[0].starts_with("http/1.1 101"), "{head:?}");
    assert!(head.contains(&format!("x-stream-protocol-version: {protocol}")), "{head:?}");
    let (read_half, write_half) = tokio::io::split(io);
    (FrameReader::new(read_half), FrameWriter::new(write_half))
}

pub(crate) fn syn(id: u32, pairs: &[(&str, &str)]) -> Frame {
    let headers = Headers(pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect());
    Frame::SynStream { id, fin: false, headers }
}

pub(crate) fn data(id: u32, fin: bool, bytes: &'static [u8]) -> Frame {
    Frame::Data { id, fin, bytes: bytes.into() }
}
