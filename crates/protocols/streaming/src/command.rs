//! Exec and attach over SPDY: one stream each for errors, stdin, stdout, stderr and terminal resizes.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::backend::{Backend, Command, Streams, TerminalSize};
use crate::closing::DisconnectPolicy;
use crate::output::output;
use crate::spdy::{Connection, Stream};
use crate::{Error, status};

/// The client must have opened its streams within this time, as in upstream.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// Queued terminal resizes. Only the last matters, so older ones are dropped when the queue is full.
pub(crate) const SIZES_MAX: usize = 16;
/// How long the remaining output is written to a slow client: upstream's idle connection timeout. A user may stay on
/// one page of `kubectl exec pod -- cat log | less` for hours.
pub(crate) const LINGER: Duration = Duration::from_secs(4 * 60 * 60);

/// The protocol versions supported over SPDY.
pub(crate) const PROTOCOLS: &[&str] =
    &["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];

/// Whether this is an exec or an attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Exec,
    Attach,
}

/// Runs the command on the backend. Error messages match upstream's.
pub(crate) async fn run(
    backend: &dyn Backend,
    kind: Kind,
    command: &Command,
    streams: Streams,
) -> Result<i32, Error> {
    let (outcome, what) = match kind {
        Kind::Exec => (backend.exec(command, streams).await, "executing command in"),
        Kind::Attach => (backend.attach(command, streams).await.map(|()| 0), "attaching to"),
    };
    outcome.map_err(|e| Error::Backend(format!("error {what} container: {e}")))
}

/// A size on the wire. Go's decoder ignores case, and the JavaScript client relies on that.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Size {
    #[serde(alias = "Width")]
    width: u16,
    #[serde(alias = "Height")]
    height: u16,
}

/// Parses a message of the resize stream. Of several sizes, the last counts.
pub(crate) fn parse_size(bytes: &[u8]) -> Option<TerminalSize> {
    let size =
        serde_json::Deserializer::from_slice(bytes).into_iter::<Size>().map_while(Result::ok).last()?;
    Some(TerminalSize { width: size.width, height: size.height })
}

#[derive(Default)]
struct CommandStreams {
    error: Option<Stream>,
    stdin: Option<Stream>,
    stdout: Option<Stream>,
    stderr: Option<Stream>,
    resize: Option<Stream>,
}

async fn open_streams(
    connection: &mut Connection,
    command: &Command,
    wants_resize: bool,
) -> Result<CommandStreams, Error> {
    let mut opened = CommandStreams::default();
    loop {
        let complete = opened.error.is_some()
            && opened.stdin.is_some() == command.stdin
            && opened.stdout.is_some() == command.stdout
            && opened.stderr.is_some() == command.stderr
            && opened.resize.is_some() == wants_resize;
        if complete {
            return Ok(opened);
        }
        let mut stream = connection
            .accept()
            .await
            .ok_or_else(|| Error::protocol("the client disconnected before it opened its streams"))?;
        let slot = match stream.headers.get("streamType") {
            Some("error") => &mut opened.error,
            Some("stdin") if command.stdin => &mut opened.stdin,
            Some("stdout") if command.stdout => &mut opened.stdout,
            Some("stderr") if command.stderr => &mut opened.stderr,
            Some("resize") if wants_resize => &mut opened.resize,
            _ => {
                stream.writer.reset().await?;
                continue;
            }
        };
        if slot.replace(stream).is_some() {
            return Err(Error::protocol("a stream was opened twice"));
        }
    }
}

/// Completes when the client disconnects. Any further streams that it opens are ignored.
async fn left(connection: &mut Connection) {
    while let Some(mut stream) = connection.accept().await {
        let _ = stream.writer.reset().await;
    }
}

/// Serves an exec or attach, which fails at [`stopping`](crate::stopping).
pub(crate) async fn serve(
    mut connection: Connection,
    backend: Arc<dyn Backend>,
    kind: Kind,
    command: Command,
    protocol: &str,
    stopping: &CancellationToken,
) -> Result<(), Error> {
    let version_3 = !matches!(protocol, "v2.channel.k8s.io" | "channel.k8s.io");
    let wants_resize = command.tty && version_3;
    let opened = tokio::time::timeout(STREAMS_TIMEOUT, open_streams(&mut connection, &command, wants_resize))
        .await
        .map_err(|_| Error::Timeout("the client did not open its streams"))??;
    let CommandStreams { error, stdin, stdout, stderr, resize } = opened;
    let mut error = error.ok_or_else(|| Error::protocol("no error stream"))?.writer;
    let (sizes, resizes) = mpsc::channel(SIZES_MAX);
    let mut tasks = tokio::task::JoinSet::new();
    let mut closing = DisconnectPolicy::new(kind, &command);
    let streams = Streams {
        stdin: stdin.map(|stream| closing.stdin(stream.reader)),
        stdout: stdout.map(|stream| output(stream.writer)),
        stderr: stderr.map(|stream| output(stream.writer)),
        resize: resizes,
    };
    if let Some(mut stream) = resize {
        tasks.spawn(async move {
            while let Some(bytes) = stream.reader.next().await {
                if let Some(size) = parse_size(&bytes) {
                    let _ = sizes.try_send(size);
                }
            }
        });
    }
    let status_of = |outcome: Result<i32, Error>| match protocol {
        "v4.channel.k8s.io" => status::of_exit(&outcome).to_string(),
        _ => status::text_of_exit(&outcome),
    };
    let abandoned = async {
        left(&mut connection).await;
        // The client is still there if a stopping server has half-closed for it.
        error.finish_now(status_of(Err(Error::Interrupted)).as_bytes());
        connection.abandon();
        closing.wait().await;
    };
    // A command that ends because its input was cut short has not succeeded.
    let outcome = tokio::select! {
        biased;
        () = abandoned => return Ok(()),
        () = stopping.cancelled() => Err(Error::Interrupted),
        outcome = run(&*backend, kind, &command, streams) => outcome,
    };
    let last = status_of(outcome);
    if !last.is_empty() {
        error.write(last.as_bytes()).await?;
    }
    error.finish().await?;
    drop(error);
    tasks.shutdown().await;
    connection.close().await;
    Ok(())
}
