//! An exec over SPDY fails when a server on its way stops, since its client takes a mere close for success.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{Empty, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use isopod_streaming::spdy::Frame;
use isopod_streaming::{
    Backend, BackendFuture, Command, OpenStreams, PendingUpgrade, PortStream, STOP_GRACE, Session,
    StreamingServer, Streams,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::support::{Spdy, spdy_on, syn};

/// Prints a line, and succeeds at the end of its input.
struct Job;

impl Backend for Job {
    fn exec<'a>(&'a self, _: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
        Box::pin(async move {
            let (mut stdin, mut stdout) = (streams.stdin.unwrap(), streams.stdout.unwrap());
            stdout.write_all(b"started").await?;
            stdin.read_to_end(&mut Vec::new()).await?;
            tokio::time::sleep(STOP_GRACE / 10).await;
            Ok(0)
        })
    }

    fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
        unreachable!("nothing is attached")
    }

    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
        unreachable!("nothing is forwarded")
    }
}

/// Passes a request on to a runtime in another process.
async fn proxy(
    runtime: &StreamingServer,
    request: http::Request<()>,
    client: PendingUpgrade,
) -> http::Response<Bytes> {
    let handshake = hyper::client::conn::http1::handshake::<_, Empty<Bytes>>(TokioIo::new(runtime.dial()));
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let mut response = sender.send_request(request.map(|()| Empty::new())).await.unwrap();
    client.pipe_to(&mut response);
    response.map(|_| Bytes::new())
}

/// A running exec through a server that stops at `shutdown`.
async fn start(is_proxied: bool, open: &OpenStreams, shutdown: &CancellationToken) -> Spdy {
    let runtime = StreamingServer::new(Arc::new(Job), "http://runtime");
    let url =
        runtime.url(Session::Exec(Command { stdin: true, stdout: true, ..Command::default() })).unwrap();
    let (guard, shutdown) = (open.guard(), shutdown.clone());
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        let client = PendingUpgrade::take(&mut request).holding(guard.clone()).until(shutdown.clone());
        let (runtime, request) = (runtime.clone(), request.map(drop));
        async move {
            let response = match is_proxied {
                true => proxy(&runtime, request, client).await,
                false => runtime.respond(&request, client),
            };
            Ok::<_, Infallible>(response.map(Full::new))
        }
    });
    let (near, far) = tokio::io::duplex(10_000);
    let builder = hyper::server::conn::http1::Builder::new();
    tokio::spawn(builder.serve_connection(TokioIo::new(far), service).with_upgrades());
    let (mut reader, mut writer) = spdy_on(near, &url, "v4.channel.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
        writer.write(&syn(id, &[("streamType", kind)])).await.unwrap();
    }
    while !matches!(reader.next().await.unwrap().unwrap(), Frame::Data { id: 5, .. }) {}
    (reader, writer)
}

#[tokio::test(start_paused = true)]
async fn the_client_gets_a_failure_and_the_server_waits_only_until_it_has_closed() {
    for is_proxied in [false, true] {
        let (open, shutdown) = (OpenStreams::default(), CancellationToken::new());
        let (mut reader, writer) = start(is_proxied, &open, &shutdown).await;
        let began = Instant::now();
        shutdown.cancel();
        let mut status = String::new();
        while let Some(frame) = reader.next().await.unwrap() {
            if let Frame::Data { id: 1, bytes, .. } = frame {
                status.push_str(&String::from_utf8_lossy(&bytes));
            }
        }
        assert!(status.contains("\"Failure\"") && status.contains("is stopping"), "{is_proxied}: {status}");
        drop((reader, writer));
        open.closed().await;
        assert!(began.elapsed() < STOP_GRACE, "{is_proxied}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_close_delays_the_stop_by_the_grace_period() {
    for is_proxied in [false, true] {
        let (open, shutdown) = (OpenStreams::default(), CancellationToken::new());
        let (_reader, mut writer) = start(is_proxied, &open, &shutdown).await;
        let began = Instant::now();
        shutdown.cancel();
        open.closed().await;
        assert!((STOP_GRACE..2 * STOP_GRACE).contains(&began.elapsed()), "{is_proxied}");
        tokio::time::sleep(STOP_GRACE).await;
        assert!(writer.write(&Frame::Ping(1)).await.is_err(), "{is_proxied}");
    }
}
