//! Request bodies that are buffered, or answered before they are read.

use super::site::{backend, header, ingress, listener, post_chunked, service, status, with_ingresses};
use super::{head, ok, plain};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// More than the buffers of two sockets hold.
const LARGE: usize = 16 << 20;

/// Sends a whole request before it reads the response, as most clients do.
async fn put(client: &mut BufReader<TcpStream>, lines: &str) -> String {
    client
        .write_all(format!("PUT / HTTP/1.1\r\n{lines}\r\ncontent-length: {LARGE}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    client.write_all(&vec![b'x'; LARGE]).await.unwrap();
    head(client).await.unwrap()
}

#[tokio::test]
async fn a_client_that_is_still_sending_gets_the_response_of_the_proxy() {
    let proxy = plain(&[]).await;
    for (lines, want) in [
        ("host: b.com\r\nconnection: close", "404"),
        ("host: b.com\r\nexpect: 100-continue", "404"),
        ("host: a.com", "503"),
        ("host : a.com", "400"),
    ] {
        let mut client = BufReader::new(TcpStream::connect(proxy.at).await.unwrap());
        assert_eq!(status(&put(&mut client, lines).await), want, "{lines}");
    }
}

#[tokio::test]
async fn an_early_response_of_the_backend_arrives_and_the_connection_goes_on() {
    let listener = listener().await;
    let proxy = plain(&[listener.local_addr().unwrap()]).await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            head(&mut stream).await.unwrap();
            // Closing with unread data resets the connection.
            stream.read_exact(&mut [0; 1]).await.unwrap();
            stream.write_all(b"HTTP/1.1 403 No\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    });
    let mut client = BufReader::new(TcpStream::connect(proxy.at).await.unwrap());
    for _ in 0..3 {
        assert_eq!(status(&put(&mut client, "host: a.com").await), "403");
    }
}

#[tokio::test]
async fn an_http2_upload_gets_an_early_response() {
    let (proxy, file) = (plain(&[]).await, tempfile::NamedTempFile::new().unwrap());
    file.as_file().set_len(LARGE as u64).unwrap();
    let (url, path) = (format!("http://{}/a", proxy.at), file.path().to_str().unwrap());
    let arguments =
        ["--http2-prior-knowledge", "-T", path, "-o", "/dev/null", "-w", "%{http_code} %{exitcode}", &url];
    assert_eq!(super::curl(&arguments).await, "404 0");
}

#[tokio::test]
async fn an_ingress_gives_a_chunked_body_a_length_unless_it_is_huge_or_buffering_is_off() {
    let megabyte = "x".repeat(1 << 20);
    for (buffering, chunks, length) in [("", 2, Some("2097152")), ("on", 33, None), ("off", 1, None)] {
        let (at, mut seen) = backend(|_| ok("")).await;
        let ingress = ingress("web", "/", &[("proxy-request-buffering", buffering)]);
        let proxy = with_ingresses(&[ingress], vec![service("web", &[at])]).await;
        assert_eq!(status(&post_chunked(&proxy, &vec![megabyte.as_str(); chunks]).await), "200");
        let request = seen.try_recv().unwrap();
        assert_eq!(
            (header(&request, "content-length"), super::site::body(&request).len()),
            (length, chunks << 20)
        );
    }
}
