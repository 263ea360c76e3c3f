//! Repeats one request with `h2load`, a client that costs only a few microseconds per request.
//!
//! A typical gRPC client uses as much CPU as the servers, so on a shared machine it would mostly measure itself.

use anyhow::{Context, Result, ensure};
use prost::Message;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Repeats a request with `clients` in flight, on as many connections as possible, and returns responses per second.
/// Responses are not checked, so send the request once beforehand.
pub(crate) async fn run(
    url: &str,
    method: &str,
    message: &impl Message,
    clients: usize,
    connections_max: usize,
    time: Duration,
) -> Result<f64> {
    let body = tempfile::NamedTempFile::new()?;
    let message = message.encode_to_vec();
    std::fs::write(body.path(), [&[0][..], &u32::try_from(message.len())?.to_be_bytes(), &message].concat())?;
    let connections = clients.min(connections_max);
    let mut command = Command::new("h2load");
    command
        .args(["--clients", &connections.to_string()])
        .args(["--max-concurrent-streams", &(clients / connections).to_string()])
        .args(["--duration", &time.as_secs().to_string(), "--warm-up-time", "0"])
        .args(["--header", "content-type: application/grpc", "--header", "te: trailers", "--data"])
        .arg(body.path())
        .arg(format!("{url}{method}"))
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let text = output.context("run h2load of Debian's package nghttp2-client")?.stdout;
    parse(&String::from_utf8_lossy(&text), time)
}

fn parse(text: &str, time: Duration) -> Result<f64> {
    let line = text.lines().find(|line| line.starts_with("requests:")).context("h2load ended early")?;
    let count = |what: &str| -> Result<f64> {
        let counts = line.trim_start_matches("requests:").split(',').map(str::trim);
        let count = counts.filter_map(|count| count.split_once(' ')).find(|(_, name)| *name == what);
        Ok(count.with_context(|| format!("h2load does not tell what has {what}"))?.0.parse()?)
    };
    ensure!(count("failed")? + count("errored")? == 0.0, "not all requests were answered: {line}");
    Ok(count("succeeded")? / time.as_secs_f64())
}
