//! Tests of what hyper gets from a [`Tolerant`] stream, however the input is split.

use std::convert::Infallible;

use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::net::{TcpListener, TcpStream};

use super::target::CARRIER;
use super::*;

async fn read(
    wrap: impl Fn(tokio::io::DuplexStream) -> Tolerant<tokio::io::DuplexStream>,
    input: &[u8],
) -> Vec<u8> {
    let mut outputs = Vec::new();
    for piece in [1, 2, 7, 1 << 16] {
        let (mut near, far) = duplex(piece);
        let (mut stream, mut output) = (wrap(far), Vec::new());
        let send = async move { near.write_all(input).await.unwrap() };
        tokio::join!(send, stream.read_to_end(&mut output)).1.unwrap();
        outputs.push(output);
    }
    assert!(outputs.iter().all(|output| *output == outputs[0]), "{}", input.escape_ascii());
    outputs.remove(0)
}

async fn requests(dialect: Dialect, input: &str) -> String {
    let output = read(|stream| Tolerant::server(stream, dialect, 1 << 10), input.as_bytes()).await;
    String::from_utf8(output).unwrap().replace(CARRIER.as_str(), "carrier")
}

#[tokio::test]
async fn request_heads_are_repaired() {
    for (dialect, input, want) in [
        (Dialect::Go, "GET /?a>1 HTTP/1.2\n\n", "GET /?a%3E1 HTTP/1.1\r\n\n"),
        (Dialect::Nginx, "GET /` HTTP/1.0\n\n", "GET /%60 HTTP/1.0\r\ncarrier: /`\r\n\n"),
        (
            Dialect::Nginx,
            "\r\nGET  /  HTTP/1.1 \nA\nb@: 1\nc: 2\r\r\n\n",
            "\r\nGET / HTTP/1.1\r\nA:\r\nc: 2\r\n\n",
        ),
    ] {
        assert_eq!(requests(dialect, input).await, want);
    }
}

#[tokio::test]
async fn bodies_are_unchanged_and_the_next_request_is_repaired() {
    let raw = "GET /< HTTP/1.1\r\n\r\n";
    for first in [
        format!("PUT / HTTP/1.1\r\nContent-Length: {}\r\nupgrade: h2c\r\n\r\n{raw}", raw.len()),
        format!(
            "PUT / HTTP/1.1\ntransfer-encoding: chunked\n\n{:x} ;a\r\n{raw}\r\n0\r\nb: 1\r\n\r\n",
            raw.len()
        ),
    ] {
        assert_eq!(
            requests(Dialect::Go, &format!("{first}{raw}")).await,
            format!("{first}GET /%3C HTTP/1.1\r\n\r\n")
        );
    }
}

#[tokio::test]
async fn nothing_is_changed_after_an_upgrade_or_doubtful_framing() {
    let long = format!("a: {}", "x".repeat(1 << 17));
    for line in [
        "upgrade: websocket",
        "content-length: +1",
        "content-length",
        "transfer@encoding: chunked",
        "a : 1",
        &long,
    ] {
        let input = format!("GET / HTTP/1.1\r\n{line}\r\n\r\nGET /< HTTP/1.1\r\n\r\nrest");
        assert!(requests(Dialect::Nginx, &input).await == input, "{line:.40}");
    }
}

#[tokio::test]
async fn response_heads_are_repaired_in_a_stream_and_in_a_buffer() {
    let input =
        "HTTP/1.1 100 C\n\nHTTP/2.0  200OK\nHTTP/1.1 200 OK\nA\nb: \x011\nTransfer-Encoding: identity\n\nc\n";
    let want = b"HTTP/1.1 100 C\n\nHTTP/1.1 200 OK\r\nA:\r\nb:  1\r\n\nc\n";
    assert_eq!(read(|stream| Tolerant::response(stream, 1 << 10), input.as_bytes()).await, want);
    let mut buffer = input.as_bytes().to_vec();
    assert_eq!(repair_response(&mut buffer[..30].to_vec()), Repair::Incomplete);
    assert_eq!((repair_response(&mut buffer), &buffer[..]), (Repair::Done, &want[..]));
    assert_eq!(repair_response(&mut buffer), Repair::Impossible);
}

#[tokio::test]
async fn an_http2_path_is_restored_also_from_the_dynamic_table() {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let input = [
        PREFACE.to_vec(),
        frame(4, 0, 0, &[]),
        // The path and then the authority enter the table, in a padded frame with a continuation.
        frame(1, 0x09, 1, b"\x01\x82\x86\x44\x04/p"),
        frame(9, 0x04, 1, b"?>\xe9\x41\x01a"),
        frame(1, 0x05, 3, b"\x82\x86\xbf\xbe"),
        // `/<` in the Huffman code.
        frame(1, 0x05, 5, b"\x82\x86\x04\x83\x63\xff\xe7\xbe"),
        frame(1, 0x05, 7, b"\x82\x86\x84\xbe"),
    ];
    let (mut client, server) = duplex(1 << 16);
    client.write_all(&input.concat()).await.unwrap();
    let (seen, mut requests) = tokio::sync::mpsc::channel(4);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        restore_target(&mut request);
        assert!(request.headers().is_empty());
        let raw = request.extensions().get::<RawTarget>().map(|raw| raw.spell(request.uri()));
        seen.try_send(format!("{} {}", request.uri(), raw.unwrap_or_default().escape_ascii())).unwrap();
        std::future::ready(Ok::<_, Infallible>(hyper::Response::new(String::new())))
    });
    let stream = TokioIo::new(Tolerant::server(server, Dialect::Go, 1 << 10));
    tokio::spawn(
        hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service),
    );
    let indexed = "http://a/?%3E%E9 /?>\\xe9";
    for want in [indexed, indexed, "http://a/%3C /<", "http://a/ "] {
        assert_eq!(requests.recv().await.unwrap(), want);
    }
}

#[tokio::test]
async fn client_that_is_still_sending_receives_the_response() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(async move {
        let mut stream = Tolerant::http1_server(listener.accept().await.unwrap().0);
        stream.read_exact(&mut [0; 100]).await.unwrap();
        stream.write_all(b"too large").await.unwrap();
        stream.shutdown().await.unwrap();
    });
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(b"PUT / HTTP/1.1\r\ncontent-length: 16777216\r\n\r\n").await.unwrap();
    for _ in 0..256 {
        client.write_all(&[b' '; 1 << 16]).await.unwrap();
    }
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert_eq!(answer, "too large");
    drop(client);
    server.await.unwrap();
}
