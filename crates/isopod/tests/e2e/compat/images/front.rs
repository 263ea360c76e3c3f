//! A front for a real registry, which changes its responses as odd registries and proxies do.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use anyhow::{Context, Result, ensure};

/// Where the real registry listens, in the test's network namespace.
pub(super) const REGISTRY: &str = "127.0.0.1:5000";

#[derive(Clone)]
pub(super) struct Request {
    pub(super) method: String,
    pub(super) target: String,
    /// The header lines.
    pub(super) head: String,
    pub(super) body: String,
}

pub(super) struct Response {
    status: u16,
    headers: Vec<String>,
    pub(super) body: Vec<u8>,
}

impl Request {
    pub(super) fn header(&self, wanted: &str) -> &str {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map_or("", |(_, value)| value)
    }

    /// What the real registry responds to a GET for the same target.
    pub(super) fn forward(&self) -> Response {
        let exchange = || {
            let (mut stream, mut bytes) = (TcpStream::connect(REGISTRY).ok()?, Vec::new());
            let request = format!("GET {} HTTP/1.0\r\nAccept: {}\r\n\r\n", self.target, super::MANIFEST);
            stream.write_all(request.as_bytes()).ok()?;
            stream.read_to_end(&mut bytes).ok()?;
            let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
            let head = str::from_utf8(&bytes[..end]).ok()?;
            let headers = head.lines().skip(1).map(str::to_owned).collect();
            Some(Response {
                status: head.get(9..12)?.parse().ok()?,
                headers,
                body: bytes[end + 4..].to_vec(),
            })
        };
        exchange().unwrap_or_else(|| Response::new(502, ""))
    }
}

impl Response {
    pub(super) fn new(status: u16, body: &str) -> Self {
        Self { status, headers: Vec::new(), body: Vec::new() }.with_body(body.into())
    }

    pub(super) fn with(mut self, line: &str) -> Self {
        self.headers.push(line.to_owned());
        self
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.headers.retain(|line| !line.starts_with(name));
        self
    }

    pub(super) fn with_body(self, body: Vec<u8>) -> Self {
        let length = format!("Content-Length: {}", body.len());
        Self { body, ..self }.without("Content-Length").with(&length)
    }
}

/// Serves one request on each connection, until the process ends. Returns the address.
pub(super) fn serve(ip: &str, respond: impl Fn(&Request) -> Response + Send + 'static) -> Result<String> {
    let listener = TcpListener::bind((ip, 0))?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The client reports what goes wrong here.
            let _ = answer(stream, &respond);
        }
    });
    Ok(address)
}

fn answer(mut stream: TcpStream, respond: &impl Fn(&Request) -> Response) -> Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    // containerd tries TLS first.
    if reader.fill_buf()?.first() == Some(&0x16) {
        return Ok(stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")?);
    }
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the request is incomplete");
    }
    let word = |nth| head.split(' ').nth(nth).map(str::to_owned).context("no request line");
    let (method, target) = (word(0)?, word(1)?);
    let mut request = Request { method, target, head, body: String::new() };
    let length = request.header("content-length").parse().unwrap_or(0);
    reader.take(length).read_to_string(&mut request.body)?;
    let Response { status, headers, body } = respond(&request).with("Connection: close");
    let head = format!("HTTP/1.1 {status} Status\r\n{}\r\n\r\n", headers.join("\r\n"));
    let body = if request.method == "HEAD" { &[][..] } else { &body };
    Ok(stream.write_all(&[head.as_bytes(), body].concat())?)
}
