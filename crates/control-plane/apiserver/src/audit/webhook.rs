//! The audit webhook backend: posts `audit.k8s.io/v1` EventLists from a bounded queue. Requests never wait for it.
//!
//! Batches are sent one at a time, so events arrive in order. A batch is dropped after five failed attempts, and so are
//! events that arrive while the queue is full; both are counted in `apiserver_audit_error_total`.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use isopod_backoff::Exponential;
use tokio::sync::{mpsc, oneshot};

use super::ERRORS;
use crate::objects::Objects;
use crate::webhook::{Endpoint, KubeconfigError};

/// Bytes waiting to be sent, since an event with bodies may have megabytes.
const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A batch is sent early once it has this size.
const BATCH_BYTES: usize = 4 * 1024 * 1024;
/// The response is not used.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The time limit of one attempt, and the attempts per batch, as in upstream.
const POST_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPTS_MAX: u32 = 5;
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How long a flush waits for the webhook.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

/// The webhook and how events are batched for it.
#[derive(Debug, Clone)]
pub struct Config {
    endpoint: Arc<Endpoint>,
    /// The number of events that may wait; more are dropped.
    pub buffer_size: NonZeroUsize,
    /// The most events in one request.
    pub batch_size_max: NonZeroUsize,
    /// How long the first event of a batch waits for more; zero sends what is queued.
    pub batch_wait_max: Duration,
    /// The delay before the first retry, which then doubles.
    pub initial_backoff: Duration,
    /// The size above which an event is truncated.
    pub(super) event_bytes_max: Option<usize>,
    /// The size at which a batch takes no more events.
    batch_bytes: usize,
}

impl Config {
    /// Upstream's default for [`Config::buffer_size`].
    pub const BUFFER_SIZE: NonZeroUsize = NonZeroUsize::new(10_000).expect("not zero");
    /// Upstream's default for [`Config::batch_size_max`].
    pub const BATCH_SIZE_MAX: NonZeroUsize = NonZeroUsize::new(400).expect("not zero");

    /// The webhook in the current context of a kubeconfig, with upstream's defaults.
    ///
    /// # Errors
    /// If the kubeconfig is unusable.
    pub fn new(kubeconfig: &Path) -> Result<Config, KubeconfigError> {
        Ok(Config {
            endpoint: Arc::new(Endpoint::of_kubeconfig(kubeconfig)?),
            buffer_size: Self::BUFFER_SIZE,
            batch_size_max: Self::BATCH_SIZE_MAX,
            batch_wait_max: Duration::from_secs(30),
            initial_backoff: Duration::from_secs(10),
            event_bytes_max: None,
            batch_bytes: BATCH_BYTES,
        })
    }

    /// Truncates events to `event_bytes_max`, and keeps the events of one batch within `batch_bytes_max`.
    pub fn truncate(&mut self, event_bytes_max: usize, batch_bytes_max: usize) {
        self.event_bytes_max = Some(event_bytes_max);
        self.batch_bytes = BATCH_BYTES.min(batch_bytes_max.saturating_sub(event_bytes_max));
    }
}

enum Message {
    Event(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

/// The queue to the task that sends. Dropping it sends the rest and ends the task.
pub(super) struct Queue {
    messages: mpsc::Sender<Message>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Queue {
    /// Starts the task.
    pub(super) fn start(config: &Config, objects: &Arc<dyn Objects>) -> Queue {
        let (messages, receiver) = mpsc::channel(config.buffer_size.get().min(QUEUE_BYTES_MAX));
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        tokio::spawn(run(config.clone(), Arc::clone(objects), receiver, Arc::clone(&waiting_bytes)));
        // Export the counter from the start, even while it is zero.
        lost(0);
        Queue { messages, waiting_bytes }
    }

    /// Queues an event in JSON, or drops it if the queue is full.
    pub(super) fn push(&self, event: Vec<u8>) {
        let bytes = event.len();
        if self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) > QUEUE_BYTES_MAX
            || self.messages.try_send(Message::Event(event)).is_err()
        {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            lost(1);
        }
    }

    /// Waits, for a bounded time, until everything queued so far is sent or dropped.
    pub(super) async fn flush(&self) {
        let (done, is_done) = oneshot::channel();
        let flushed = async {
            if self.messages.send(Message::Flush(done)).await.is_ok() {
                let _ = is_done.await;
            }
        };
        if tokio::time::timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
            tracing::warn!("timed out sending the remaining events to the audit webhook");
        }
    }
}

fn lost(events: usize) {
    ERRORS.with_label_values(&["webhook"]).inc_by(events as u64);
}

async fn run(
    config: Config,
    objects: Arc<dyn Objects>,
    mut messages: mpsc::Receiver<Message>,
    waiting_bytes: Arc<AtomicUsize>,
) {
    while let Some(first) = messages.recv().await {
        let deadline = tokio::time::Instant::now() + config.batch_wait_max;
        let (mut batch, mut bytes, mut flush) = (Vec::new(), 0, None);
        let mut next = Some(first);
        while let Some(message) = next.take() {
            match message {
                Message::Event(event) => {
                    bytes += event.len();
                    batch.push(event);
                }
                Message::Flush(done) => flush = Some(done),
            }
            if flush.is_none() && batch.len() < config.batch_size_max.get() && bytes < config.batch_bytes {
                next = tokio::time::timeout_at(deadline, messages.recv()).await.ok().flatten();
            }
        }
        if !batch.is_empty() {
            send(&config, &*objects, &batch).await;
            waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        if let Some(done) = flush {
            let _ = done.send(());
        }
    }
}

async fn send(config: &Config, objects: &dyn Objects, batch: &[Vec<u8>]) {
    let head: &[u8] = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;
    let list = Bytes::from([head, batch.join(&b',').as_slice(), b"]}".as_slice()].concat());
    let delays = Exponential::new(config.initial_backoff, BACKOFF_MAX.max(config.initial_backoff));
    for attempt in 1..=ATTEMPTS_MAX {
        let deadline = Instant::now() + POST_TIMEOUT;
        match config.endpoint.exchange(objects, list.clone(), deadline, RESPONSE_BYTES_MAX).await {
            Ok(_) => return,
            Err(_) if attempt < ATTEMPTS_MAX => tokio::time::sleep(delays.delay(attempt - 1)).await,
            Err(failure) => {
                let (error, events) = (failure.for_logs(), batch.len());
                tracing::error!(error, events, "failed calling audit webhook, dropping events");
            }
        }
    }
    lost(batch.len());
}
