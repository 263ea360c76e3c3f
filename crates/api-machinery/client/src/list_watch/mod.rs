//! Lists and then watches a resource, as one endless stream of events. client-go calls this a reflector.
//!
//! A broken watch resumes from its last resource version, and relists if that version has expired. Failures are retried
//! with exponential back-off.
//!
//! Unlike client-go, a watch that has lost its connection first checks that the server has reached that version. After a
//! restore of an older store it has not, and would accept the watch and stay silent.
//!
//! [`ListWatch`] yields undecoded objects, so that it is compiled once rather than per kind; [`Watch`] decodes typed objects.

mod document;
mod event;
mod freshness;
mod response;
mod typed;

use std::collections::VecDeque;
use std::time::Duration;

use isopod_api::shared::SharedQueue;
use isopod_backoff::Backoff;
use kube::api::{ListParams, WatchParams};
use kube::core::Request;
use tokio::time::Instant;

use crate::api_error::has_code;
use crate::failure_log::{FailureLog, is_connection_failure};
use crate::recovery::{Remedy, Requests};
use freshness::{Monitor, is_older};
use response::{ListBody, Open, unversioned};

#[cfg(test)]
pub(crate) use document::DECODED;
pub use document::Document;
pub(crate) use document::{Encoding, Part, read};
pub use event::Event;
pub use freshness::Freshness;
pub use typed::Watch;

/// Objects per page of a list.
const PAGE_SIZE: u32 = 500;
/// How long the API server is asked to keep a watch open, in seconds; client-go asks for five to ten minutes.
const WATCH_S: u32 = 290;
/// How long after the watch timeout the client closes a connection that the server left open.
const GRACE: Duration = Duration::from_secs(5);
/// How long a watch may be silent before it is resumed on a new connection. Bookmarks come once a minute.
const SILENCE_MAX: Duration = Duration::from_secs(90);
/// The longest back-off that is left after a [`Remedy`]. All nodes of a cluster may request one at the same time.
const REMEDY_SPREAD: Duration = Duration::from_secs(5);
/// The initial and maximum backoff. The initial one is short because, at startup, an API server in the same process is
/// ready within tens of milliseconds.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A watch that ends sooner counts as a failure, so that it is not reopened in a tight loop.
const WATCH_DURATION_MIN: Duration = Duration::from_secs(1);

/// A failed list or watch. The next call retries.
pub type Error = Box<kube::Error>;

/// Which objects are watched; empty selectors match all.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selectors {
    pub(crate) labels: Option<String>,
    pub(crate) fields: Option<String>,
}

enum State {
    /// No list has started.
    Unlisted,
    /// The list continues at this token.
    Listing(String),
    /// Everything up to this resource version was delivered.
    Listed(String),
    Watching(Open),
}

/// List and watch of one resource.
pub struct ListWatch {
    client: crate::Client,
    resource: Request,
    selectors: Selectors,
    state: State,
    /// When the first page of the latest list was requested.
    list_requested: Instant,
    /// Events that were received but not yet returned.
    events: VecDeque<Event<Document>>,
    backoff: Backoff,
    /// When to retry after a failure.
    resume: Option<Instant>,
    failures: FailureLog,
    is_metadata_only: bool,
    /// Whether a connection has failed since the server was last known to have reached the resource version.
    is_unverified: bool,
    requests: Requests,
    monitor: Option<Monitor>,
}

/// Fails a request that takes longer than `limit`.
async fn within<T>(limit: Duration, request: impl Future<Output = kube::Result<T>>) -> Result<T, Error> {
    let late = |_| Err(kube::Error::Service("no response from the API server".into()));
    tokio::time::timeout(limit, request).await.unwrap_or_else(late).map_err(Box::new)
}

/// Lets an API server in this process share the objects of a request.
fn with_handover(
    request: Result<http::Request<Vec<u8>>, kube::core::request::Error>,
) -> Result<(http::Request<Vec<u8>>, SharedQueue), Error> {
    let mut request = request.map_err(|error| Box::new(kube::Error::BuildRequest(error)))?;
    let handover = SharedQueue::default();
    request.extensions_mut().insert(handover.clone());
    Ok((request, handover))
}

/// Whether the API server reports that the resource version has expired.
fn is_gone(error: &kube::Error) -> bool {
    has_code(error, 410)
}

impl ListWatch {
    /// Lists and watches the collection at a path such as `/api/v1/pods`.
    pub(crate) fn new(client: crate::Client, path: String, selectors: Selectors) -> Self {
        Self {
            client,
            resource: Request::new(path),
            selectors,
            state: State::Unlisted,
            list_requested: Instant::now(),
            events: VecDeque::new(),
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            resume: None,
            failures: FailureLog::default(),
            is_metadata_only: false,
            is_unverified: false,
            requests: Requests::of_process(),
            monitor: None,
        }
    }

    /// Keeps confirming to `freshness` that the watch is current.
    pub(crate) fn monitored(self, freshness: Freshness) -> Self {
        let backoff = Backoff::new(RETRY_MIN, freshness::RETRY_MAX);
        Self { monitor: Some(Monitor::new(freshness)), backoff, ..self }
    }

    /// How long the server is asked to keep a watch open, in seconds.
    fn timeout_s(&self) -> u32 {
        if self.monitor.is_some() { freshness::WATCH_S } else { WATCH_S }
    }

    fn confirm(&mut self) {
        if let Some(monitor) = &mut self.monitor {
            monitor.confirm();
        }
    }

    /// Reduces each object to its type and its metadata without annotations, so that the rest is not parsed or kept.
    pub(crate) fn metadata_only(self) -> Self {
        Self { is_metadata_only: true, ..self }
    }

    /// Returns the next event. Cancel safe.
    ///
    /// # Errors
    /// When a list or watch fails. The next call retries after a back-off.
    pub async fn next(&mut self) -> Result<Event<Document>, Error> {
        loop {
            if let Some(mut event) = self.events.pop_front() {
                if self.is_metadata_only
                    && let Event::Listed(object) | Event::Changed(object) | Event::Deleted(object) =
                        &mut event
                {
                    object.keep_metadata();
                }
                // Only now, since the caller may reject an object of the list.
                if matches!(event, Event::Complete) {
                    self.confirm();
                }
                return Ok(event);
            }
            if let Some(resume) = self.resume {
                tokio::select! {
                    () = tokio::time::sleep_until(resume) => self.resume = None,
                    remedy = self.requests.next() => self.follow(remedy),
                }
                continue;
            }
            if let Err(error) = self.step().await {
                self.failed(&error);
                return Err(error);
            }
        }
    }

    /// Right after [`Event::Complete`]: when that list was requested, and its resource version.
    pub(crate) fn completed_list(&self) -> (Instant, Option<u64>) {
        let version = if let State::Listed(version) = &self.state { version.parse().ok() } else { None };
        (self.list_requested, version)
    }

    /// Relists after a back-off, because a received object was unusable.
    pub(crate) fn restart(&mut self, error: &kube::Error) {
        self.events.clear();
        self.end_watch();
        self.state = State::Unlisted;
        self.failed(error);
    }

    fn failed(&mut self, error: &kube::Error) {
        self.failures.failed("list and watch", &self.resource.url_path, error);
        self.is_unverified |= is_connection_failure(error);
        if let Some(monitor) = &self.monitor {
            monitor.failed(error);
        }
        self.slow_down();
    }

    fn follow(&mut self, remedy: Remedy) {
        if remedy != Remedy::Retry {
            self.end_watch();
        }
        if remedy == Remedy::Relist {
            self.state = State::Unlisted;
        }
        let soon = Instant::now() + REMEDY_SPREAD.mul_f64(rand::random());
        self.resume = self.resume.map(|resume| resume.min(soon));
    }

    fn slow_down(&mut self) {
        self.resume = Some(Instant::now() + jittered(self.backoff.next_delay()));
    }

    async fn step(&mut self) -> Result<(), Error> {
        let timeout = Duration::from_secs(self.timeout_s().into());
        match &mut self.state {
            State::Unlisted => self.list(None).await,
            State::Listing(token) => {
                let token = Some(token.clone());
                self.list(token).await
            }
            State::Listed(version) => {
                let version = version.clone();
                match &self.monitor {
                    Some(monitor) if self.is_unverified || monitor.needs_list() => self.list(None).await,
                    None if self.is_unverified => self.verify(&version).await,
                    _ => self.open(version, timeout).await,
                }
            }
            State::Watching(open) => {
                let read = tokio::select! {
                    biased;
                    remedy = self.requests.next() => Err(remedy),
                    read = tokio::time::timeout_at(open.deadline(timeout), open.read()) => Ok(read),
                };
                let is_on_time = open.opened.elapsed() + GRACE >= timeout;
                match read {
                    Ok(Ok(Ok(true))) => return self.take_line(),
                    Ok(Ok(Ok(false))) => self.ended(is_on_time),
                    Ok(Ok(Err(error))) => {
                        self.end_watch();
                        return Err(error);
                    }
                    Ok(Err(_overdue)) => self.abandon(),
                    Err(remedy) => self.follow(remedy),
                }
                Ok(())
            }
        }
    }

    /// The server has ended the watch.
    fn ended(&mut self, is_on_time: bool) {
        if is_on_time {
            self.confirm();
        }
        if !self.end_watch() {
            self.slow_down();
        }
    }

    /// Closes a watch that is silent or has outlived its timeout.
    fn abandon(&mut self) {
        self.end_watch();
        if self.monitor.is_some() {
            tracing::warn!(
                resource = self.resource.url_path,
                "watch stopped responding, reconnecting all watches"
            );
            self.state = State::Unlisted;
            self.requests.send(Remedy::Reconnect);
        }
    }

    /// Reads the server's resource version, and relists if that is older than `version`.
    async fn verify(&mut self, version: &str) -> Result<(), Error> {
        let current = self.page(1, None).await?.metadata.resource_version.unwrap_or_default();
        self.is_unverified = false;
        if is_older(&current, version) {
            tracing::warn!(
                resource = self.resource.url_path,
                version,
                current,
                "resource version went backwards, relisting"
            );
            self.state = State::Unlisted;
        }
        Ok(())
    }

    /// Closes the watch, to resume at its last resource version. Returns whether it lasted long enough to reset the
    /// backoff. A successful list does not reset it, since it may return the same unusable object again.
    fn end_watch(&mut self) -> bool {
        let State::Watching(open) = &mut self.state else { return true };
        let lasted = open.opened.elapsed() >= WATCH_DURATION_MIN;
        if let Some(monitor) = &mut self.monitor {
            monitor.watched(&open.version);
        }
        self.state = State::Listed(std::mem::take(&mut open.version));
        if lasted {
            self.backoff.reset();
            self.failures.reset();
        }
        lasted
    }

    /// One page of a consistent list.
    async fn page(&mut self, limit: u32, token: Option<String>) -> Result<ListBody, Error> {
        let params = ListParams {
            label_selector: self.selectors.labels.clone(),
            field_selector: self.selectors.fields.clone(),
            limit: Some(limit),
            continue_token: token,
            ..ListParams::default()
        };
        let (request, handover) = with_handover(self.resource.list(&params))?;
        let text = self.client.request_text(request);
        // Other collections may be of any size.
        let text =
            if self.monitor.is_some() { within(freshness::LIST_TIMEOUT, text).await? } else { text.await? };
        ListBody::of(&text, &handover)
    }

    async fn list(&mut self, token: Option<String>) -> Result<(), Error> {
        let first = token.is_none();
        if first {
            self.list_requested = Instant::now();
        }
        let page = self.page(PAGE_SIZE, token).await;
        // A failed list restarts from the beginning, since its continue token may have expired.
        let ListBody { metadata, items } = page.inspect_err(|_| self.state = State::Unlisted)?;
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        self.state = match (non_empty(metadata.token), non_empty(metadata.resource_version)) {
            (Some(token), _) => State::Listing(token),
            (None, Some(version)) => State::Listed(version),
            (None, None) => {
                self.state = State::Unlisted;
                return Err(unversioned());
            }
        };
        self.events.extend(first.then_some(Event::Listing));
        self.events.extend(items.into_iter().map(Event::Listed));
        if let State::Listed(version) = &self.state {
            self.events.push_back(Event::Complete);
            self.is_unverified = false;
            if self.monitor.as_mut().is_some_and(|monitor| monitor.listed(version)) {
                tracing::warn!(
                    resource = self.resource.url_path,
                    "resource version went backwards, relisting all watches"
                );
                self.requests.send(Remedy::Relist);
            }
        }
        Ok(())
    }

    async fn open(&mut self, version: String, timeout: Duration) -> Result<(), Error> {
        let params = WatchParams {
            label_selector: self.selectors.labels.clone(),
            field_selector: self.selectors.fields.clone(),
            timeout: Some(self.timeout_s()),
            bookmarks: true,
            ..WatchParams::default()
        };
        let (request, handover) = with_handover(self.resource.watch(&params, &version))?;
        match within(SILENCE_MAX.min(timeout + GRACE), self.client.request_stream(request)).await {
            Ok(lines) => {
                self.failures.connected();
                let lines = Box::pin(lines);
                let opened = Instant::now();
                self.state = State::Watching(Open {
                    version,
                    lines,
                    handover,
                    line: Vec::new(),
                    opened,
                    heard: opened,
                });
                Ok(())
            }
            Err(error) => {
                if is_gone(&error) {
                    self.state = State::Unlisted;
                }
                Err(error)
            }
        }
    }

    /// Processes a complete line.
    fn take_line(&mut self) -> Result<(), Error> {
        let State::Watching(open) = &mut self.state else { return Ok(()) };
        let line = std::mem::take(&mut open.line);
        open.heard = Instant::now();
        match open.event(&line) {
            Ok(event) => {
                self.events.extend(event);
                self.confirm();
                Ok(())
            }
            Err(error) => {
                self.end_watch();
                if is_gone(&error) {
                    self.state = State::Unlisted;
                }
                Err(error)
            }
        }
    }
}

/// Adds ±20 % jitter, so that clients do not retry in step.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.8..1.2))
}

#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod tests;
