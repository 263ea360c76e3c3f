//! `isopod logs --follow`: the lines of a workload's containers as they are written, through restarts and rollouts.
//!
//! As with `tail -f`, a heading is printed whenever the source changes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::core::{ContainerStatus, Pod};
use isopod_cli::output::write_bytes;
use isopod_diagnosis::logs::LogOptions;
use isopod_diagnosis::text::printable;
use isopod_diagnosis::{Error, Reader, Resource, Subject};
use jiff::Timestamp;

use super::logs::{warn, within};
use super::pods;

/// The pause between two searches for new containers.
const INTERVAL: Duration = Duration::from_secs(1);
/// A longer line is printed in parts.
const LINE_BYTES_MAX: usize = 1 << 20;

/// One run of a container: the pod's UID, the container's name and its ID.
type RunId = (String, String, String);

#[derive(Clone, Copy)]
enum Progress {
    Streaming,
    /// The stream has ended after the line with this time. It goes on if the container still runs.
    Ended(Option<Timestamp>),
    Done,
}

struct Output {
    has_timestamps: bool,
    heading: RefCell<String>,
}

impl Output {
    /// Returns whether the reader of the output is still there.
    fn print(&self, heading: &str, line: &[u8]) -> bool {
        let is_new = self.heading.replace(heading.to_owned()) != heading;
        (!is_new || write_bytes(heading.as_bytes()))
            && write_bytes(line)
            && (line.ends_with(b"\n") || write_bytes(b"\n"))
    }
}

/// A line's time, and the text after it.
fn split_time(line: &[u8]) -> Option<(Timestamp, &[u8])> {
    let at = line.iter().position(|byte| *byte == b' ')?;
    Some((std::str::from_utf8(&line[..at]).ok()?.parse().ok()?, &line[at + 1..]))
}

/// Prints the lines after `options.since`, which it advances. Returns false if the output is closed.
async fn copy(
    reader: &Reader,
    pod: &Subject,
    container: &str,
    options: &mut LogOptions,
    output: &Output,
) -> Result<bool, Error> {
    let heading = printable(&format!("==> pod {}, container {container} <==", pod.name)) + "\n";
    let mut stream = within(reader.stream_log(pod, None, container, *options)).await?;
    let (printed, mut pending) = (options.since, Vec::new());
    loop {
        let chunk = stream.chunk().await?;
        pending.extend(chunk.iter().flatten());
        let complete = match pending.iter().rposition(|byte| *byte == b'\n') {
            Some(end) if chunk.is_some() => end + 1,
            None if chunk.is_some() && pending.len() < LINE_BYTES_MAX => 0,
            _ => pending.len(),
        };
        for line in pending[..complete].split_inclusive(|byte| *byte == b'\n') {
            let (time, text) = split_time(line).unzip();
            if time.is_some() && time <= printed {
                continue;
            }
            options.since = options.since.max(time);
            if !output.print(&heading, text.filter(|_| !output.has_timestamps).unwrap_or(line)) {
                return Ok(false);
            }
        }
        pending.drain(..complete);
        if chunk.is_none() {
            return Ok(true);
        }
    }
}

/// The ID of the run that a container's log is of.
fn run_of(status: &ContainerStatus) -> Option<&str> {
    let has_run = !status.state().waiting().is_set() || status.last_state().terminated().is_set();
    has_run.then(|| status.container_id())
}

/// Whether a pod or a Job will write nothing more.
async fn has_ended(reader: &Reader, workload: &Subject, pods: &[Value]) -> bool {
    let are_over = pods.iter().all(|pod| isopod_rules::pod::is_terminal(Pod::of(pod)));
    if !are_over || !Resource::JOBS.has(workload) {
        return are_over && Resource::PODS.has(workload);
    }
    let is_final =
        |one: &Value| one["status"] == "True" && (one["type"] == "Complete" || one["type"] == "Failed");
    let job = within(reader.get(&Resource::JOBS, &workload.namespace, &workload.name)).await;
    job.is_ok_and(|job| {
        job.is_none_or(|job| job["status"]["conditions"].as_array().into_iter().flatten().any(is_final))
    })
}

/// Runs until a pod or a Job has ended, or the output is closed. The tail of `options` applies to what runs already.
pub(super) async fn follow(reader: &Reader, workload: &Subject, only: Option<&str>, mut options: LogOptions) {
    let output = &Output { has_timestamps: options.has_timestamps, heading: RefCell::default() };
    (options.follows, options.has_timestamps) = (true, true);
    let (mut runs, mut streams) = (BTreeMap::<RunId, Progress>::new(), FuturesUnordered::new());
    let mut last_error = None;
    loop {
        let found = within(pods::of(reader, workload)).await;
        if let Some(error) = found.as_ref().err().filter(|error| last_error.as_ref() != Some(*error)) {
            warn(&format!("cannot find the pods, trying again: {error}"));
        }
        last_error = found.as_ref().err().cloned();
        for pod in found.iter().flatten() {
            let (metadata, status) = (pod.metadata(), Pod::of(pod).status());
            let all = super::logs::container_statuses(status);
            for container in all.filter(|one| only.is_none_or(|name| name == one.name())) {
                let Some(id) = run_of(container) else { continue };
                let id = (metadata.uid().to_owned(), container.name().to_owned(), id.to_owned());
                let mut options = match runs.get(&id) {
                    None => options,
                    Some(Progress::Ended(since)) => LogOptions {
                        since: *since,
                        tail_lines: options.tail_lines.filter(|_| since.is_none()),
                        ..options
                    },
                    Some(Progress::Streaming | Progress::Done) => continue,
                };
                runs.insert(id.clone(), Progress::Streaming);
                let (pod, is_last) = (
                    Resource::PODS.subject(&workload.namespace, metadata.name()),
                    !container.state().running().is_set(),
                );
                streams.push(async move {
                    let is_resumed = options.since.is_some();
                    let copied = copy(reader, &pod, &id.1, &mut options, output).await;
                    let is_refused = matches!(copied, Err(Error::Forbidden(_)));
                    if let Some(error) =
                        copied.as_ref().err().filter(|_| is_refused || is_last && !is_resumed)
                    {
                        warn(&format!("cannot read the log of pod {}: {error}", pod.name));
                    }
                    // With a tail, nothing before this moment was asked for.
                    let since = options.since.or(options.tail_lines.map(|_| Timestamp::now()));
                    (
                        id,
                        if is_last || is_refused { Progress::Done } else { Progress::Ended(since) },
                        copied != Ok(false),
                    )
                });
            }
        }
        options.tail_lines = None;
        if let Ok(pods) = &found {
            runs.retain(|(uid, ..), _| pods.iter().any(|pod| pod.metadata().uid() == uid));
            if streams.is_empty() && has_ended(reader, workload, pods).await {
                return;
            }
        }
        let mut pause = std::pin::pin!(tokio::time::sleep(INTERVAL));
        loop {
            tokio::select! {
                Some((id, progress, is_read)) = streams.next() => match is_read {
                    true => drop(runs.insert(id, progress)),
                    false => return,
                },
                () = &mut pause => break,
            }
        }
    }
}
