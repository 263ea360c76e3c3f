//! The fast path for the most common requests: an HTTP/1.1 GET or HEAD that a rule forwards unchanged. A body size
//! limit, a connect or send timeout, and a read timeout of a minute or more keep a rule on it.
//!
//! hyper parses headers into maps and passes them through queues on both the client and the backend side, which costs
//! several times the kernel's work per request. The fast path copies the head from one buffer to the other. At the
//! first request of any other form, the connection and its buffered bytes go to hyper for good, and
//! [`proxy`](crate::proxy) handles it. Both paths share backend selection, connection pooling, metrics and responses.
//!
//! Retries are also the same: on another backend if the request reached none, and once if a backend closed the
//! connection or its node went silent.

mod answer;
mod body;
mod buffer;
mod chunks;
mod request;
mod watch;

use crate::concurrency_limits::ConnectionPermit;
use crate::http_server::HEAD_TIMEOUT;
use crate::outcome;
use crate::proxy::Proxy;
use crate::proxy::errors::{BACKEND_TIMED_OUT, BAD_RESPONSE, ErrorResponse, NO_SERVER, UNREACHABLE};
use crate::proxy::timeouts::SILENCE_MAX;
use crate::stream::Stream;
use crate::upstream::server::{IDLE_TIME_MAX, Protocol, Server};
use crate::upstream::stream::BackendStream;
use answer::{ParsedResponse, ResponseHead};
use body::Body;
use buffer::Buffer;
use http::StatusCode;
use isopod_http_connection::{Repair, repair_response};
use isopod_ingress_core::forwarding::Client;
use request::{ParsedRequest, SimpleRequest, parse_request};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use watch::Watch;

/// Largest request head that the fast path handles.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Largest response head, as in [`connection`](crate::connection).
const ANSWER_BYTES_MAX: usize = 128 * 1024;

/// As much of the HTTP/2 connection preface as it takes to fail as an HTTP/1 request.
pub(crate) const HTTP2_PREFACE_START: &[u8] = b"PRI * HTTP/2";

/// The client has disconnected, or its connection is no longer usable.
struct ClientGone;

impl From<io::Error> for ClientGone {
    fn from(_: io::Error) -> Self {
        Self
    }
}

/// Why an attempt got no response from a backend.
enum AttemptError {
    /// The backend was unreachable.
    Unsent,
    /// The backend closed the connection or sent an invalid response. `is_kept`: the connection was a reused one.
    Broken {
        is_kept: bool,
    },
    /// The backend timed out.
    Late,
    ClientGone,
}

/// The part of a backend's response that has been received.
struct BackendResponse {
    answer: ResponseHead,
    /// The head that the client gets.
    head: Buffer,
    /// What was read after it.
    input: Buffer,
    stream: BackendStream,
}

/// A client's connection.
struct Session<'a> {
    proxy: &'a Proxy,
    client: &'a Client,
    announcement: Vec<u8>,
    guest: &'a Arc<ConnectionPermit>,
    stream: Stream,
    input: Buffer,
    watch: Watch,
}

/// Serves a client's requests. Returns the connection at the first request that hyper has to handle. `stop` must be
/// this connection's own.
pub(crate) async fn serve(
    proxy: &Proxy,
    stream: Stream,
    client: &Client,
    guest: &Arc<ConnectionPermit>,
    stop: &CancellationToken,
) -> Option<Stream> {
    let mut session = Session {
        proxy,
        client,
        announcement: client.announcement(),
        guest,
        stream,
        input: Buffer::default(),
        watch: Watch::new(stop),
    };
    let mut has_served = false;
    loop {
        match session.next().await {
            Ok(true) => has_served = true,
            // hyper would take the connection for a new one, and switch to HTTP/2.
            Ok(false) if has_served && session.input.0.starts_with(HTTP2_PREFACE_START) => return None,
            Ok(false) => return Some(session.stream.after(std::mem::take(&mut session.input.0))),
            Err(ClientGone) => return None,
        }
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    // TLS may still buffer what was written.
    stream.flush().await
}

impl Session<'_> {
    /// Reads a request and responds to it. Returns false if it does not qualify for the fast path.
    async fn next(&mut self) -> Result<bool, ClientGone> {
        if self.input.0.is_empty() {
            self.read_request().await?;
        }
        let mut output = Buffer::new();
        let plain = loop {
            let judged = {
                let routing = self.proxy.routing.load();
                parse_request(&self.input.0, &routing, self.client, &self.announcement, &mut output.0)
            };
            match judged {
                ParsedRequest::Simple(plain) => break plain,
                ParsedRequest::Partial if self.input.0.len() < HEAD_BYTES_MAX => self.read_request().await?,
                ParsedRequest::Partial | ParsedRequest::Other => return Ok(false),
            }
        };
        let place = self.guest.begin_plain(plain.bytes).filter(|place| place.charge(&plain.balancer.share));
        let Some(_place) = place else { return Ok(false) };
        self.input.consume(plain.bytes);
        self.answer(&plain, &mut output).await?;
        if plain.is_last || self.watch.is_stopped() {
            let _ = self.stream.shutdown().await;
            return Err(ClientGone);
        }
        Ok(true)
    }

    /// Reads more of a request. Closes the connection on an idle timeout, or between requests at shutdown.
    async fn read_request(&mut self) -> Result<(), ClientGone> {
        let read = poll_fn(|context| {
            let read = self.input.poll_read(&mut self.stream, HEAD_BYTES_MAX, context);
            let is_left = read.is_pending()
                && (self.watch.is_silent(HEAD_TIMEOUT, context)
                    || self.input.0.is_empty() && self.watch.is_stopped());
            if is_left { Poll::Ready(Ok(0)) } else { read }
        });
        if read.await? == 0 {
            let _ = self.stream.shutdown().await;
            return Err(ClientGone);
        }
        self.watch.moved();
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientGone> {
        Ok(send(&mut self.stream, bytes).await?)
    }

    /// Tries backends in turn, and relays the response to the client.
    async fn answer(&mut self, plain: &SimpleRequest, request: &mut Buffer) -> Result<(), ClientGone> {
        let active = plain.balancer.count_request();
        plain.balancer.resolve().await;
        if active.is_some() {
            // The wait for a pod is no silence of the backend.
            self.watch.moved();
        }
        let mut tried = Vec::new();
        let mut broke_off = 0;
        let (status, text): ErrorResponse = loop {
            let next = plain.balancer.next(&tried).filter(|_| broke_off < 2);
            let Some(server) = next else {
                break match (broke_off, tried.is_empty()) {
                    (0, true) => NO_SERVER,
                    (0, false) => UNREACHABLE,
                    _ => BAD_RESPONSE,
                };
            };
            let attempt = tokio::select! {
                biased;
                attempt = self.send_to_backend(&server, plain, &request.0) => attempt,
                () = server.silenced() => Err(AttemptError::Broken { is_kept: false }),
            };
            match attempt {
                Ok(answered) => {
                    let status = StatusCode::from_u16(answered.answer.status).unwrap_or_default();
                    let is_loop = || outcome::redirects_to_itself(&request.0, &answered.head.0) == Some(true);
                    let ending = outcome::of_response(status, &server, is_loop);
                    plain.record_response(status, Some(ending));
                    // Free the buffer, since the response may stream for a long time.
                    *request = Buffer::default();
                    return self
                        .pass(answered, &server, plain.timeouts.read, || plain.record_cut(status, ending))
                        .await;
                }
                Err(AttemptError::ClientGone) => {
                    plain.record_abandoned();
                    return Err(ClientGone);
                }
                Err(AttemptError::Late) => break BACKEND_TIMED_OUT,
                Err(AttemptError::Unsent) => tried.push(server.address),
                Err(AttemptError::Broken { is_kept }) => {
                    broke_off += 1;
                    // On a reused connection, a healthy backend may just have closed it as idle.
                    if !is_kept {
                        tried.push(server.address);
                    }
                }
            }
        };
        plain.record_response(status, outcome::of_error((status, text), Some(&plain.balancer)));
        let is_last = plain.is_last || self.watch.ends_with_response();
        answer::write_proxy_response(status, text, plain.is_head, is_last, &mut request.0);
        self.write(&request.0).await
    }

    /// Sends a request to one backend and waits for the response head.
    async fn send_to_backend(
        &mut self,
        server: &Server,
        plain: &SimpleRequest,
        request: &[u8],
    ) -> Result<BackendResponse, AttemptError> {
        let (mut stream, is_kept) = loop {
            let (mut stream, is_kept) = match server.take(IDLE_TIME_MAX) {
                Some(stream) => (stream, true),
                None => (
                    server
                        .connect(Protocol::Http1, plain.timeouts.connect)
                        .await
                        .ok_or(AttemptError::Unsent)?,
                    false,
                ),
            };
            match send(&mut stream, request).await {
                Ok(()) => break (stream, is_kept),
                // The backend closed the pooled connection.
                Err(_) if is_kept => {}
                Err(_) => return Err(AttemptError::Broken { is_kept }),
            }
        };
        let mut input = Buffer::default();
        loop {
            let read = self.read_answer(&mut stream, &mut input, true, plain.timeouts.read).await?;
            if read == 0 {
                return Err(AttemptError::Broken { is_kept: is_kept && input.0.is_empty() });
            }
            outcome::fault_in(&input.0).into_iter().for_each(|fault| server.note_fault(fault));
            let mut head = Buffer::new();
            loop {
                let is_last = plain.is_last || self.watch.ends_with_response();
                match answer::parse(&input.0, plain.is_head, is_last, &mut head.0) {
                    ParsedResponse::Head(answer) => {
                        input.consume(answer.bytes);
                        return Ok(BackendResponse { answer, head, input, stream });
                    }
                    ParsedResponse::Interim(bytes) => input.consume(bytes),
                    ParsedResponse::Partial if input.0.len() < ANSWER_BYTES_MAX => break,
                    ParsedResponse::Partial | ParsedResponse::Broken => match repair_response(&mut input.0) {
                        Repair::Done => {}
                        Repair::Incomplete if input.0.len() < ANSWER_BYTES_MAX => break,
                        _ => return Err(AttemptError::Broken { is_kept: false }),
                    },
                }
            }
        }
    }

    /// Reads more of a response; 0 at EOF. Meanwhile notices a client disconnect and buffers pipelined requests.
    async fn read_answer(
        &mut self,
        server: &mut BackendStream,
        answer: &mut Buffer,
        is_awaited: bool,
        read_timeout: Option<Duration>,
    ) -> Result<usize, AttemptError> {
        // By default, only the head is awaited with a timeout.
        let (max, default) =
            if is_awaited { (ANSWER_BYTES_MAX, SILENCE_MAX) } else { (buffer::BYTES, Duration::MAX) };
        let limit = read_timeout.unwrap_or(default);
        let read = poll_fn(|context: &mut Context<'_>| {
            if let Poll::Ready(read) = answer.poll_read(server, max, context) {
                // Within a body, a read error must not pass for EOF.
                return Poll::Ready(read.or(if is_awaited {
                    Ok(0)
                } else {
                    Err(AttemptError::Broken { is_kept: false })
                }));
            }
            while self.input.0.len() < HEAD_BYTES_MAX {
                match self.input.poll_read(&mut self.stream, HEAD_BYTES_MAX, context) {
                    Poll::Pending => break,
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(Err(AttemptError::ClientGone)),
                }
            }
            if self.watch.is_silent(limit, context) {
                return Poll::Ready(Err(AttemptError::Late));
            }
            Poll::Pending
        });
        let read = read.await?;
        self.watch.moved();
        Ok(read)
    }

    /// Relays a response: first the head with the body bytes already read, then the rest as it arrives.
    async fn pass(
        &mut self,
        answered: BackendResponse,
        server: &Server,
        read_timeout: Option<Duration>,
        record_cut: impl Fn(),
    ) -> Result<(), ClientGone> {
        let BackendResponse { answer, head: mut output, mut input, mut stream } = answered;
        let mut body = Body::new(answer.body);
        loop {
            let taken = body.take(&mut input.0, &mut output.0);
            // If the body is malformed, the client gets the valid part and then a premature close.
            self.write(&output.0).await?;
            // Free the buffer, since the rest may take a long time.
            drop(output);
            taken.map_err(|_| ClientGone)?;
            if body.is_done() {
                break;
            }
            let read = self.read_answer(&mut stream, &mut input, false, read_timeout).await;
            output = Buffer::new();
            match read {
                Ok(0) if !body.end(&mut output.0) => {}
                Ok(_) => continue,
                Err(AttemptError::Broken { .. }) => {}
                Err(_) => return Err(ClientGone),
            }
            record_cut();
            return Err(ClientGone);
        }
        if answer.is_kept && input.0.is_empty() {
            server.keep(stream);
        }
        Ok(())
    }
}
