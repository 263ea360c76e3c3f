//! How an exec or attach ends when its client closes first.
//!
//! The close overtakes input that still waits in buffers, so it does not cancel the backend at once. The backend
//! first gets that input and an EOF. Its output is discarded meanwhile, because a closed pipe would kill a command
//! such as `tar -xv` with SIGPIPE before it has read everything.
//!
//! Deliberate difference: upstream never hangs up on a command whose client is gone. Here its pipes or its terminal
//! are closed after a grace period, so that abandoned shells and `tail -f` do not pile up.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{sleep, timeout};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

use crate::backend::{Command, Input};
use crate::command::{Kind, LINGER};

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

    /// The backend's stdin, which reads the client's input in place.
    pub(crate) fn stdin(&mut self, pieces: impl Stream<Item = Bytes> + Send + Unpin + 'static) -> Input {
        let dropped = self.stdin_dropped.insert(CancellationToken::new()).clone().drop_guard();
        Box::new(StreamReader::new(pieces.map(move |piece| {
            let _with_the_reader = &dropped;
            Ok::<_, std::io::Error>(piece)
        })))
    }

    /// Completes when the backend may be cancelled. To be awaited once the client has left.
    pub(crate) async fn wait(self) {
        if let Some(dropped) = self.stdin_dropped {
            let _ = timeout(LINGER, dropped.cancelled()).await;
        }
        sleep(self.grace).await;
    }
}

/// Reads and drops bytes until EOF, an error or [`DISCARD_BYTES_MAX`].
pub(crate) async fn discard(from: impl AsyncRead + Unpin) {
    let _ = tokio::io::copy(&mut from.take(DISCARD_BYTES_MAX), &mut tokio::io::sink()).await;
}
