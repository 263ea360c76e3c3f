//! Copies bytes in both directions, to proxy a client's connection to the next server.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::buffer::{ReadBuffer, write_records};
use crate::closing::{DISCARD_BYTES_MAX, discard};
use crate::command::LINGER;

/// Once one side has ended, the other is closed after it has been silent for this long. Upstream closes it at once,
/// but closing a socket whose peer still sends, if only pings, resets it and loses the bytes that the peer has not
/// read yet.
const SILENCE: Duration = Duration::from_secs(10 * 60);

/// Copies bytes until both sides have closed, or one has and the other does not follow.
pub async fn pipe(client: impl AsyncRead + AsyncWrite + Send, server: impl AsyncRead + AsyncWrite + Send) {
    pipe_until(client, server, &CancellationToken::new()).await;
}

/// As [`pipe`]. At `stopping`, the server sees the end of the client's bytes, and can still answer.
pub(crate) async fn pipe_until(
    client: impl AsyncRead + AsyncWrite + Send,
    server: impl AsyncRead + AsyncWrite + Send,
    stopping: &CancellationToken,
) {
    let (mut from_client, to_client) = tokio::io::split(client);
    let (from_server, mut to_server) = tokio::io::split(server);
    let one_ended = CancellationToken::new();
    let inbound = async {
        let is_stopping = tokio::select! {
            () = carry(&mut from_client, &mut to_server, &one_ended) => false,
            () = stopping.cancelled() => true,
        };
        if is_stopping {
            let _ = to_server.shutdown().await;
            discard(&mut from_client).await;
        }
    };
    let both = async {
        tokio::join!(inbound, carry(from_server, to_client, &one_ended));
    };
    tokio::select! {
        () = both => {}
        () = after(&one_ended, LINGER) => {}
    }
}

/// Closes a connection whose session has ended, without losing what the client has yet to read.
pub(crate) async fn linger(client: impl AsyncRead + AsyncWrite + Send) {
    let (closed, _) = tokio::io::duplex(1);
    pipe(client, closed).await;
}

/// Completes `delay` after the token is cancelled, or after the first poll if it already is.
pub(crate) async fn after(token: &CancellationToken, delay: Duration) {
    token.cancelled().await;
    sleep(delay).await;
}

/// Copies until EOF and passes that on. If the receiver stops reading, the input is discarded, since a reset caused by
/// unread bytes would destroy what the receiver still sends.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    one_ended: &CancellationToken,
) {
    let mut buffer = ReadBuffer::for_relay();
    let mut discarded = 0;
    loop {
        let bytes = tokio::select! {
            biased;
            read = buffer.read(&mut from), if discarded < DISCARD_BYTES_MAX => read.unwrap_or_default(),
            () = after(one_ended, SILENCE) => break,
        };
        if bytes.is_empty() {
            break;
        }
        if discarded > 0 || write_records(&mut to, bytes).await.is_err() {
            discarded += bytes.len() as u64;
            one_ended.cancel();
        }
    }
    one_ended.cancel();
    let _ = to.shutdown().await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::Instant;

    use super::*;

    /// A command that reads little of its input and writes much:
    /// `yes | kubectl exec -i pod -- head -c 1000000 /dev/zero`.
    #[tokio::test(start_paused = true)]
    async fn output_is_delivered_in_full_although_input_is_unread() {
        let (near, client) = duplex(1000);
        let (server, mut far) = duplex(1000);
        let piped = tokio::spawn(pipe(client, server));
        let (mut answers, mut questions) = tokio::io::split(near);
        let asking = tokio::spawn(async move { while questions.write_all(&[b'y'; 100]).await.is_ok() {} });
        let answering = tokio::spawn(async move { far.write_all(&[b'a'; 100_000]).await });
        let mut seen = Vec::new();
        answers.read_to_end(&mut seen).await.unwrap();
        assert_eq!(seen.len(), 100_000);
        answering.await.unwrap().unwrap();
        drop(answers);
        asking.abort();
        piped.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn half_close_is_forwarded_and_the_pipe_ends_after_the_idle_timeout() {
        for client_first in [true, false] {
            let (mut near, client) = duplex(1000);
            let (server, mut far) = duplex(1000);
            let piped = tokio::spawn(pipe(client, server));
            let (first, second) = if client_first { (&mut near, &mut far) } else { (&mut far, &mut near) };
            first.write_all(b"all").await.unwrap();
            first.shutdown().await.unwrap();
            let mut text = String::new();
            second.read_to_string(&mut text).await.unwrap();
            assert_eq!(text, "all");
            second.write_all(b"answer").await.unwrap();
            // It stays open otherwise.
            let begin = Instant::now();
            piped.await.unwrap();
            assert_eq!(begin.elapsed(), SILENCE);
            first.read_to_string(&mut text).await.unwrap();
            assert_eq!(text, "allanswer");
        }
    }

    /// `kubectl exec pod -- cat log | less` sends pings while the output waits in socket buffers. Closing the
    /// connection would answer the next ping with a TCP reset, which discards that output.
    #[tokio::test(start_paused = true)]
    async fn half_closed_pipe_stays_open_while_the_client_sends() {
        let (mut near, client) = duplex(1000);
        let (server, far) = duplex(1000);
        let piped = tokio::spawn(pipe(client, server));
        drop(far);
        for _ in 0..120 {
            tokio::time::sleep(Duration::from_secs(30)).await;
            near.write_all(b"ping").await.unwrap();
        }
        drop(near);
        piped.await.unwrap();
    }
}
