//! Relays the same bytes of a backend through the fast path and the general path, and compares what the client gets.

use super::in_memory::{INPUT_BYTES_MAX, Setup};
use super::pipe::Backend;
use http::HeaderValue;
use httparse::Status;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The response to every request but the first.
const NEXT: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nnext";
/// How long the backend keeps an idle connection, on the paused clock.
const BACKEND_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Headers that each path writes by its own rules.
const NOT_COMPARED: [&str; 6] =
    ["connection", "content-length", "date", "host", "trailer", "transfer-encoding"];

/// A response, as the client got it.
#[derive(Debug, PartialEq)]
struct Received {
    status: u16,
    /// In the order of their names.
    headers: Vec<(String, HeaderValue)>,
    /// `None` if the connection ended within it.
    body: Option<Vec<u8>>,
}

/// Responds to the first request with `first`.
fn scripted(first: &[u8]) -> Backend {
    let first = Arc::new(Mutex::new(Some(first.to_vec())));
    Box::new(move |_, mut stream| {
        let first = first.clone();
        Box::pin(async move {
            let mut request = Vec::with_capacity(1024);
            while let Ok(Ok(1..)) = timeout(BACKEND_IDLE_TIMEOUT, stream.read_buf(&mut request)).await {
                if request.ends_with(b"\r\n\r\n") {
                    request.clear();
                    let response = first.lock().take().unwrap_or_else(|| NEXT.to_vec());
                    let _ = stream.write_all(&response).await;
                }
            }
        })
    })
}

fn take_chunks(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Status::Complete((line, size)) = httparse::parse_chunk_size(rest).expect("a chunk size") else {
            return None;
        };
        let size = usize::try_from(size).ok()?;
        let chunk = rest.split_off(..line + size + 2)?;
        body.extend_from_slice(chunk[line..].strip_suffix(b"\r\n").expect("the end of a chunk"));
        if size == 0 {
            return Some(body);
        }
    }
}

/// Reads one response as a strict client would. `None` if there is no complete head.
fn take_response(rest: &mut &[u8], is_head: bool) -> Option<Received> {
    let mut fields = [httparse::EMPTY_HEADER; 128];
    let mut response = httparse::Response::new(&mut fields);
    let input = *rest;
    let Status::Complete(length) = response.parse(input).expect("a response") else { return None };
    *rest = &input[length..];
    let status = response.code?;
    let values = |name: &str| -> Vec<&[u8]> {
        response
            .headers
            .iter()
            .filter(|field| field.name.eq_ignore_ascii_case(name))
            .map(|field| field.value)
            .collect()
    };
    let body = match (&values("content-length")[..], &values("transfer-encoding")[..]) {
        _ if is_head || matches!(status, 204 | 304) => Some(Vec::new()),
        ([length], []) => {
            let length: usize = String::from_utf8_lossy(length).parse().expect("a length");
            rest.split_off(..length).map(<[u8]>::to_vec)
        }
        ([], [b"chunked"]) => take_chunks(rest),
        _ => panic!("the response has not exactly one length: {}", input.escape_ascii()),
    };
    let compared =
        response.headers.iter().filter(|field| !NOT_COMPARED.contains(&&*field.name.to_lowercase()));
    let mut headers: Vec<_> = compared
        .map(|field| {
            (field.name.to_lowercase(), HeaderValue::from_bytes(field.value).expect("a header value"))
        })
        .collect();
    headers.sort_by(|one, other| one.0.cmp(&other.0));
    Some(Received { status, headers, body })
}

/// What the client gets for a backend's response. Checks that the next response on the connection is intact.
fn relay(setup: Setup<'_>, is_head: bool, response: &[u8]) -> Option<Received> {
    let (method, rest) = (if is_head { "HEAD" } else { "GET" }, "/ HTTP/1.1\r\nhost: a.com\r\n");
    let requests = format!("{method} {rest}\r\nGET {rest}connection: close\r\n\r\n");
    let output = setup.exchange(requests.as_bytes(), scripted(response));
    let mut rest = &output[..];
    let first = take_response(&mut rest, is_head)?;
    if first.body.is_some() {
        let next = Received { status: 200, headers: Vec::new(), body: Some(b"next".to_vec()) };
        assert_eq!(take_response(&mut rest, false), Some(next), "{}", output.escape_ascii());
        assert!(rest.is_empty(), "{}", output.escape_ascii());
    }
    Some(first)
}

/// The first byte is whether the request is a HEAD, and the size of the pieces.
pub(super) fn run(data: &[u8]) {
    let [form, input @ ..] = data else { return };
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let is_head = form & 0x80 != 0;
    let split = Setup { piece_bytes: usize::from(form & 0x7f) + 1, ..Setup::default() };
    let fast = relay(Setup::default(), is_head, input).expect("the fast path sends a head");
    assert_eq!(relay(split, is_head, input).as_ref(), Some(&fast));
    // hyper does not send the head if the body fails before that.
    let general = relay(Setup { fast_path: false, ..split }, is_head, input);
    if let Some(general) = &general {
        assert_eq!((fast.status, &fast.headers), (general.status, &general.headers));
    }
    // The paths differ in which chunk extensions and trailers they reject. Neither passes them on.
    let is_chunked = input.windows(7).any(|word| word.eq_ignore_ascii_case(b"chunked"));
    let general = general.and_then(|general| general.body);
    if !is_chunked || fast.body.is_some() && general.is_some() {
        assert_eq!(fast.body, general);
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let responses = [
        "HTTP/1.1 200 OK\r\nContent-Length: 3\r\nSet-Cookie: a=1\r\nset-cookie: b=2\r\ndate: x\r\n\r\nabc",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x\r\n\r\n3;x=y\r\nabc\r\nA\r\n0123456789\r\n0\r\nx: y\r\n\r\n",
        "HTTP/1.1 404 \r\ncontent-length: 2\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
        "HTTP/1.0 200 OK\r\nconnection: keep-alive\r\ncontent-length: 1\r\ncontent-length: 1\r\n\r\na",
        "HTTP/1.1 500 X\nconnection: close, x-hop\nx-hop: 1\nkeep-alive: 5\nte: trailers\nupgrade: x\n\nuntil the end",
        "HTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\nHTTP/1.1 304 Not Modified\r\ncontent-length: 9\r\n\r\n",
        "HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na",
        "HTTP/2.0  200OK\r\nNoColon\r\na@b: 1\r\nc: \x01\r\r\ntransfer-encoding: identity\r\n\r\nabc",
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n",
    ];
    responses
        .iter()
        .flat_map(|response| [[4], [0x9f]].map(|form| [&form[..], response.as_bytes()].concat()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the status and the body that the client gets on both paths.
    fn check(response: &str, status: u16, body: Option<&str>) {
        for fast_path in [true, false] {
            let got = relay(Setup { fast_path, ..Setup::default() }, false, response.as_bytes()).unwrap();
            assert_eq!(got.status, status, "{response:?} {fast_path}");
            if let Some(body) = body {
                assert_eq!(got.body.as_deref(), Some(body.as_bytes()), "{response:?} {fast_path}");
            }
        }
    }

    #[test]
    fn chunked_encoding_overrides_the_content_length_of_a_response() {
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\ntransfer-encoding: chunked\r\n\r\n";
        check(&format!("{head}3\r\nabc\r\n0\r\n\r\n"), 200, Some("abc"));
    }

    #[test]
    fn a_response_with_an_ambiguous_length_is_refused() {
        for head in [
            "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntransfer-encoding: chunked",
            "HTTP/1.0 200 OK\r\ntransfer-encoding: chunked",
            "HTTP/1.1 200 OK\r\ncontent-length: 5, 5",
        ] {
            check(&format!("{head}\r\n\r\n0\r\n\r\n"), 502, None);
        }
    }

    #[test]
    fn a_response_to_head_may_repeat_its_length() {
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 1\r\n\r\n";
        let got = relay(Setup { fast_path: false, ..Setup::default() }, true, response);
        assert_eq!(got.map(|got| got.status), Some(200));
    }

    #[test]
    fn an_http10_backend_does_not_end_the_clients_connection() {
        check("HTTP/1.0 200 OK\r\n\r\nabc", 200, Some("abc"));
    }
}
