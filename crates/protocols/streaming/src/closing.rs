//! How an exec or attach ends when its client closes first.
//!
//! The close overtakes input that still waits in buffers, so it does not cancel the backend at once. The backend
//! first gets that input and an EOF. Its output is discarded meanwhile, because a closed pipe would kill a command
//! such as `tar -xv` with SIGPIPE before it has read everything.
//!
//! Deliberate difference: upstream never hangs up on a command whose client is gone. Here its pipes or its terminal
//! are closed after a grace period, so that abandoned shells and `tail -f` do not pile up.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream, ReadBuf};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::backend::{Command, Input};
use crate::command::{Kind, LINGER, PIPE_BYTES};

/// Maximum bytes read and discarded after a peer is gone: well above the echo of all in-flight input, but a bound for a
/// writer such as `yes`.
pub(crate) const DISCARD_BYTES_MAX: u64 = 256 << 20;
/// Time for a command to process the input that is left in its pipe.
const PIPE_GRACE: Duration = Duration::from_secs(60);
/// Time for any other command to start, and to read what was typed.
const HANGUP_GRACE: Duration = Duration::from_secs(2);

/// Decides how long a backend keeps running after its client has left.
pub(crate) struct DisconnectPolicy {
    /// Cancelled when the backend drops its stdin.
    stdin_dropped: Option<CancellationToken>,
    grace: Duration,
}

impl DisconnectPolicy {
    pub(crate) fn new(kind: Kind, command: &Command) -> Self {
        let grace = match kind {
            // The container's streams stay open without the session.
            Kind::Attach => Duration::ZERO,
            Kind::Exec if command.stdin && !command.tty => PIPE_GRACE,
            Kind::Exec => HANGUP_GRACE,
        };
        Self { stdin_dropped: None, grace }
    }

    /// Creates the pipe for stdin: the end to write the client's input to, and the backend's end.
    pub(crate) fn stdin(&mut self) -> (DuplexStream, Input) {
        let (ours, pipe) = tokio::io::duplex(PIPE_BYTES);
        let dropped = self.stdin_dropped.insert(CancellationToken::new()).clone();
        (ours, Box::new(Stdin { pipe, _dropped: dropped.drop_guard() }))
    }

    /// Completes when the backend may be cancelled. To be awaited once the client has left.
    pub(crate) async fn wait(self) {
        if let Some(dropped) = self.stdin_dropped {
            let _ = timeout(LINGER, dropped.cancelled()).await;
        }
        sleep(self.grace).await;
    }
}

struct Stdin {
    pipe: DuplexStream,
    _dropped: DropGuard,
}

impl AsyncRead for Stdin {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(context, buffer)
    }
}

/// Reads and drops bytes until EOF, an error or [`DISCARD_BYTES_MAX`].
pub(crate) async fn discard(from: impl AsyncRead + Unpin) {
    let _ = tokio::io::copy(&mut from.take(DISCARD_BYTES_MAX), &mut tokio::io::sink()).await;
}
