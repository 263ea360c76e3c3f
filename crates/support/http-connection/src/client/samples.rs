//! Responses and paths with what Go makes of them, which [`compat`](super::compat) checks, and a server for them.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Empty};

/// A response, and its status, header `X` and body as the client reads them. See [`expand`] for the placeholders.
pub(super) const RESPONSES: &[(&str, &str)] = &[
    ("HTTP/1.1 200 OK\r\nX: a\r\nContent-Length: 2\r\n\r\nok", "200 [a] ok"),
    ("HTTP/1.1 200 OK\nX: a\nContent-Length: 2\n\nok", "200 [a] ok"),
    ("HTTP/1.1 200\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 \r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 Tr\u{e8}s bien\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 999 What\r\n\r\nok", "999 [] ok"),
    ("HTTP/1.1   200  OK\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 OK\0\r\n\r\nok", "200 [] ok"),
    ("HTTP/2.0 200 OK\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.2 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", "200 [] ok"),
    ("HTTP/0.9 200 OK\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 OK\r\nX : a\r\nContent-Length : 1\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 OK\r\nContent Type: text\r\nX:a\r\n\r\nok", "200 [a] ok"),
    ("HTTP/1.1 200 OK\r\nX: a\r\n\tb\r\n c\r\n\r\nok", "200 [a b c] ok"),
    ("HTTP/1.1 200 OK\r\nX: a\r\n \r\nContent-Length: 2\r\n\r\nok", "200 [a] ok"),
    ("HTTP/1.1 200 OK\r\nX: \u{e4} \t\r\nEmpty:\r\n\r\nok", "200 [\u{e4}] ok"),
    ("HTTP/1.1 200 OK\r\n$MANYX: a\r\n\r\nok", "200 [a] ok"),
    ("HTTP/1.1 200 OK\r\nLarge: $LARGE\r\nX: a\r\n\r\nok", "200 [a] ok"),
    (
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103\r\nX : b\r\n\r\nHTTP/1.1 200 OK\r\nX: a\r\n b\r\n\r\nok",
        "200 [a b] ok",
    ),
    ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok", "200 [] ok"),
    ("HTTP/1.1 200 OK\r\nContent-Length: 002\r\n\r\nok and more", "200 [] ok"),
    ("HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\nok", "204 [] "),
    (
        "HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: Chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        "200 [] ok",
    ),
    (
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\no\r\n01 \r\nk\r\n0\r\nT: u\r\n\r\n",
        "200 [] ok",
    ),
    ("HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n$GZIP", "200 [] ok"),
    ("ok\n", "error"),
    ("HTTP/1.1 200 OK\r\n", "error"),
    ("HTTP/1.1 OK\r\n\r\n", "error"),
    ("HTTP/2 200 OK\r\n\r\n", "error"),
    ("http/1.1 200 OK\r\n\r\n", "error"),
    ("HTTP/1.1 2000 OK\r\n\r\n", "error"),
    ("HTTP/1.1 200 OK\r\n X: a\r\n\r\n", "error"),
    ("HTTP/1.1 200 OK\r\nno colon\r\n\r\n", "error"),
    ("HTTP/1.1 200 OK\r\nX\t: a\r\n\r\n", "error"),
    ("HTTP/1.1 200 OK\r\nX: a\0\r\n\r\n", "error"),
    ("HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nok", "error"),
    ("HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nok", "error"),
    ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok", "error"),
    ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\nok\n0\n\n", "error"),
];

/// The path of a probe, and the request target for it.
pub(super) const TARGETS: &[(&str, &str)] = &[
    ("", "/"),
    ("health", "/health"),
    ("?a", "/?a"),
    ("/a?", "/a?"),
    ("/a#b", "/a"),
    ("/a/../b/./%2e", "/a/../b/./%2e"),
    ("/a//b", "/a//b"),
    ("//a/b", "/b"),
    ("//health", "/"),
    ("///a", "///a"),
    ("http://localhost:80/a?b", "/a?b"),
    (":8080/a?b", "/:8080/a%3Fb"),
    ("/a b/%41(c)", "/a%20b/A%28c%29"),
    ("/%41(c)[d]%2F", "/%41(c)[d]%2F"),
    ("/a\\b|^`{}\"<>", "/a%5Cb%7C%5E%60%7B%7D%22%3C%3E"),
    ("/\u{e4}", "/%C3%A4"),
    ("/100%?a", "/100%25%3Fa"),
    ("/a\n", "/a%0A"),
    ("/a?b='c'&d={e}|%", "/a?b='c'&d={e}|%"),
];

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Replaces `$MANY` by 2,000 headers, `$LARGE` by 1 MiB, and a final `$GZIP` by a compressed `ok`.
pub(super) fn expand(response: &str) -> Vec<u8> {
    let many: String = (0..2000).map(|number| format!("H{number}: v\r\n")).collect();
    let response = response.replace("$MANY", &many).replace("$LARGE", &"a".repeat(1 << 20));
    match response.strip_suffix("$GZIP") {
        Some(head) => [head.as_bytes(), &gzip(b"ok")].concat(),
        None => response.into_bytes(),
    }
}

/// Sends the response to one client, and closes the connection.
pub(super) fn serve(response: Vec<u8>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        // The client may stop reading.
        let _ = stream.write_all(&response);
    });
    address
}

/// A response in the form of [`RESPONSES`].
pub(super) fn describe(status: StatusCode, headers: &HeaderMap, body: Bytes) -> Option<String> {
    let header = headers.get("x").map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    let body = super::decoded(headers, body, 100).ok()?;
    Some(format!("{} [{}] {}", status.as_u16(), header.trim(), String::from_utf8_lossy(&body)))
}

/// What a client on [`handshake`](super::handshake) reads.
pub(super) async fn get(address: SocketAddr) -> String {
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = super::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let read = async {
        let (head, body) = sender.send_request(Request::new(Empty::<Bytes>::new())).await.ok()?.into_parts();
        describe(head.status, &head.headers, body.collect().await.ok()?.to_bytes())
    };
    read.await.unwrap_or_else(|| "error".to_owned())
}

/// What a [`Client`](super::Client) reads.
pub(super) async fn get_pooled(address: SocketAddr) -> String {
    let request = super::Request::new(http::Method::GET, format!("http://{address}").parse().unwrap());
    let read = async {
        let mut response = super::Client::new(super::Settings::default()).send(request).await.ok()?;
        let body = response.bytes(100).await.ok()?;
        describe(response.status, &response.headers, body)
    };
    read.await.unwrap_or_else(|| "error".to_owned())
}
