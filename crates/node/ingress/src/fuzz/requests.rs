//! Sends the same bytes through the fast path and the general path, and compares what the backends get.

use super::in_memory::{CLIENT, INPUT_BYTES_MAX, Setup};
use super::pipe::Backend;
use crate::direct::HTTP2_PREFACE_START;
use http::{HeaderValue, Request, Response};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use isopod_http_connection::Tolerant;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

/// A complete request, as a backend got it.
#[derive(Debug, PartialEq)]
pub(super) struct Received {
    backend: SocketAddr,
    /// The method and the target.
    start: String,
    /// In the order of their names.
    pub(super) headers: Vec<(String, HeaderValue)>,
    pub(super) body: Vec<u8>,
    pub(super) has_trailers: bool,
}

/// What became of the requests of a connection, up to the first that was refused. Whether the connection goes on after
/// that depends on how much of its body had arrived.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) served: Vec<Received>,
    refusal: Option<u16>,
}

async fn receive(backend: SocketAddr, request: Request<Incoming>) -> hyper::Result<Received> {
    let (head, mut incoming) = request.into_parts();
    let mut headers: Vec<_> =
        head.headers.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
    headers.sort_by(|one, other| one.0.cmp(&other.0));
    let (mut body, mut has_trailers) = (Vec::new(), false);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut incoming).poll_frame(context)).await {
        match frame?.into_data() {
            Ok(data) => body.extend_from_slice(&data),
            Err(_) => has_trailers = true,
        }
    }
    Ok(Received { backend, start: format!("{} {}", head.method, head.uri), headers, body, has_trailers })
}

/// Responds with an empty 200 to each complete request.
fn recorder(log: Arc<Mutex<Vec<Received>>>) -> Backend {
    Box::new(move |address, stream| {
        let log = log.clone();
        let service = service_fn(move |request| {
            let log = log.clone();
            async move {
                let received = receive(address, request).await?;
                log.lock().push(received);
                hyper::Result::Ok(Response::new(String::new()))
            }
        });
        let connection = http1::Builder::new()
            .max_headers(128)
            .serve_connection(TokioIo::new(Tolerant::http1_server(stream)), service);
        Box::pin(async move {
            let _ = connection.await;
        })
    })
}

/// Sends requests, and checks what holds on either path.
pub(super) fn send(setup: Setup<'_>, input: &[u8]) -> Outcome {
    let log = Arc::new(Mutex::new(Vec::new()));
    let output = setup.exchange(input, recorder(log.clone()));
    let mut served = std::mem::take(&mut *log.lock());
    served.iter().for_each(|request| check_headers(request, setup.is_trusted));
    let (mut rest, mut count, mut refusal) = (&output[..], 0, None);
    while !rest.is_empty() && refusal.is_none() {
        let mut fields = [httparse::EMPTY_HEADER; 8];
        let mut response = httparse::Response::new(&mut fields);
        let Ok(httparse::Status::Complete(length)) = response.parse(rest) else {
            panic!("the client got no HTTP/1 response: {}", rest.escape_ascii());
        };
        rest = &rest[length..];
        match response.code {
            Some(100) => {}
            Some(200) => count += 1,
            other => refusal = other,
        }
    }
    assert!(
        served.len() == count || served.len() > count && refusal.is_some(),
        "{count} responses: {served:#?}"
    );
    served.truncate(count);
    // Generated ones are random.
    for (_, id) in
        served.iter_mut().flat_map(|request| &mut request.headers).filter(|(name, _)| name == "x-request-id")
    {
        if id.len() == 32 {
            *id = HeaderValue::from_static("generated");
        }
    }
    Outcome { served, refusal }
}

fn check_headers(request: &Received, is_trusted: bool) {
    let values = |variable: &str| -> Vec<&HeaderValue> {
        let as_variable = |name: &str| name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        request
            .headers
            .iter()
            .filter(|(name, _)| as_variable(name) == variable)
            .map(|(_, value)| value)
            .collect()
    };
    for once in ["host", "x_forwarded_for", "x_forwarded_host", "x_forwarded_proto", "x_real_ip", "x_scheme"]
    {
        assert_eq!(values(once).len(), 1, "{once}: {request:#?}");
    }
    assert!(values("content_length").len() + values("transfer_encoding").len() <= 1, "{request:#?}");
    assert!(values("proxy").is_empty() && !request.has_trailers, "{request:#?}");
    if !is_trusted {
        assert_eq!(values("x_forwarded_for")[0].as_bytes(), CLIENT.to_string().as_bytes());
        assert!(values("forwarded").is_empty(), "{request:#?}");
    }
}

/// The first byte is whether the client is a trusted proxy, and the size of the pieces.
pub(super) fn run(data: &[u8]) {
    let [form, input @ ..] = data else { return };
    if input.len() > INPUT_BYTES_MAX || input.starts_with(HTTP2_PREFACE_START) {
        return;
    }
    let whole = Setup { is_trusted: form & 0x80 != 0, ..Setup::default() };
    let split = Setup { piece_bytes: usize::from(form & 0x7f) + 1, ..whole };
    let general = send(Setup { fast_path: false, ..whole }, input);
    for setup in [whole, split] {
        let fast = send(setup, input);
        assert_eq!(fast.served, general.served);
        // hyper rejects an incomplete head only if the error is in its first read.
        if fast.refusal.is_some() && general.refusal.is_some() {
            assert_eq!(fast.refusal, general.refusal);
        }
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let get = "GET /b/x?y=%20 HTTP/1.1\r\nHost: a.com\r\nAccept: */*\r\nCookie: a=1\r\n\r\n";
    let requests = [
        "HEAD /c HTTP/1.1\r\nhost: A.com.:80\r\nconnection: keep-alive\r\nkeep-alive: 5\r\nx: 1\r\nx:\t2 \r\n\r\n",
        "GET /?v=3 HTTP/1.1\r\nhost: g.com\r\nx-v: 2\r\nproxy-connection: x\r\nconnection: close\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.com\r\nX-Forwarded-For: 198.51.100.1\r\nX-Forwarded-Proto: https\r\n\
         Proxy: x\r\nForwarded: for=x\r\nX-Scheme: x\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: g.com\r\nx_real_ip: x\r\nx.v: 2\r\ntransfer_encoding: chunked\r\n\r\n",
        "\r\nGET //b/%2e/ HTTP/1.1\nhost: a.com\ncookie: a=1\ncookie: b=2\n\n",
        "GET http://g.com/?v=3 HTTP/1.0\r\nconnection: keep-alive, x-v\r\nx-v: 2\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.com\r\ncontent-length: 4\r\nexpect: 100-continue\r\n\r\nGET ",
        "GET / HTTP/1.1\r\nhost: a.com\r\ntransfer-encoding: chunked\r\ntrailer: proxy\r\n\r\n\
         3;x\r\nabc\r\n0\r\nproxy: x\r\n\r\n",
        "POST /b HTTP/1.1\r\nhost: a.com\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.com\r\nconnection: upgrade\r\nupgrade: websocket\r\nte: trailers\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\nclose: 1\r\n\r\n",
        "GET  /`?a=\"<\"  HTTP/1.2\r\nhost: a.com\r\nNoColon\r\na@b: 1\r\nX-Request-ID:\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ];
    let seed = |(request, form): (&str, u8)| {
        [&[form][..], get.as_bytes(), request.as_bytes(), get.as_bytes()].concat()
    };
    requests.into_iter().zip([6, 0x7f, 0x90, 0x28].into_iter().cycle()).map(seed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &str = "GET / HTTP/1.1\r\nhost: a.com\r\n\r\n";

    #[test]
    fn an_http1_connection_does_not_switch_to_http2() {
        let input = format!("{GET}PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let output = Setup::default().exchange(input.as_bytes(), recorder(Arc::default()));
        assert!(
            output.starts_with(b"HTTP/1.1 200") && output.ends_with(b"\r\n\r\n"),
            "{}",
            output.escape_ascii()
        );
    }

    #[test]
    fn the_chunked_body_of_a_get_reaches_the_backend() {
        let chunked = GET.replace("\r\n\r\n", "\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n");
        let served = send(Setup::default(), format!("{chunked}{GET}").as_bytes()).served;
        assert_eq!(served.iter().map(|request| &request.body[..]).collect::<Vec<_>>(), [&b"abc"[..], b""]);
    }
}
