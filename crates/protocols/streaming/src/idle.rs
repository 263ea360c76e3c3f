//! Ends a session whose connection has carried nothing for four hours, as containerd's `stream_idle_timeout` does.
//!
//! A client's pings count as traffic, so kubectl's sessions last. The server's own pings and the replies to them do not.
//! The timer is not part of a read: a session whose command takes no input does not read, nor see its client leave.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until};

/// containerd's default.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);

/// A connection that records the time of its latest traffic.
pub(crate) struct Watched<S> {
    io: S,
    active_at: Arc<Mutex<Instant>>,
}

impl<S> Watched<S> {
    /// With a future that completes once the connection is idle.
    pub(crate) fn new(io: S) -> (Self, impl Future<Output = ()> + Send + use<S>) {
        let active_at = Arc::new(Mutex::new(Instant::now()));
        (Self { io, active_at: active_at.clone() }, until_idle(active_at))
    }

    fn note(&self, bytes: &[u8]) {
        // The server's empty WebSocket ping, and the masked pong (RFC 6455, section 5.5), travel alone when idle.
        if !matches!(bytes, [0x89, 0] | [0x8a, 0x80, _, _, _, _]) {
            *self.active_at.lock() = Instant::now();
        }
    }
}

/// The timer is moved only when it expires, so that traffic costs no update of it.
async fn until_idle(active_at: Arc<Mutex<Instant>>) {
    loop {
        let deadline = *active_at.lock() + IDLE_TIMEOUT;
        if deadline <= Instant::now() {
            return;
        }
        sleep_until(deadline).await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        ready!(Pin::new(&mut this.io).poll_read(context, buffer))?;
        this.note(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(Pin::new(&mut this.io).poll_write(context, bytes))?;
        this.note(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::{SinkExt, StreamExt};
    use tokio_tungstenite::tungstenite::Message;

    use super::*;
    use crate::{Backend, BackendFuture, Command, PortStream, Session, StreamingServer, Streams};

    const HOUR: Duration = Duration::from_secs(3600);

    /// Its commands print nothing and never exit.
    struct Silent;

    impl Backend for Silent {
        fn exec<'a>(&'a self, _: &'a Command, streams: Streams) -> BackendFuture<'a, i32> {
            Box::pin(async move {
                let _open = streams;
                std::future::pending().await
            })
        }

        fn attach<'a>(&'a self, _: &'a Command, _: Streams) -> BackendFuture<'a, ()> {
            Box::pin(std::future::pending())
        }

        fn connect<'a>(&'a self, _: &'a str, _: u16) -> BackendFuture<'a, Box<dyn PortStream>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_ends_four_hours_after_its_client_last_sent_something() {
        let server = StreamingServer::new(Arc::new(Silent), "ws://runtime");
        let (container, args) = ("c".to_owned(), vec!["sh".to_owned()]);
        let command = Command { container, args, tty: false, stdin: false, stdout: true, stderr: false };
        let url = server.url(Session::Exec(command)).unwrap();
        let (mut client, _) = tokio_tungstenite::client_async(url, server.dial()).await.unwrap();
        let began = Instant::now();
        for hours in [3, 3, 5] {
            client.send(Message::Ping(Vec::new().into())).await.unwrap();
            // Reading answers the server's pings.
            let read = async { while let Some(Ok(_)) = client.next().await {} };
            assert_eq!(tokio::time::timeout(hours * HOUR, read).await.is_ok(), hours == 5);
        }
        assert_eq!(began.elapsed().as_secs() / HOUR.as_secs(), 10);
    }
}
