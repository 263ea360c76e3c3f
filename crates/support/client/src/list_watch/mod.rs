//! Lists and then watches a resource, as one endless stream of events. client-go calls this a reflector.
//!
//! A broken watch resumes from its last resource version, and relists if that version has expired. Failures are retried
//! with exponential back-off.
//!
//! [`ListWatch`] yields raw JSON, so that it is compiled once rather than per kind; [`Watch`] decodes typed objects.

mod read;

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::{AsyncBufRead, AsyncBufReadExt};
use isopod_api::codec::outline;
use isopod_backoff::Backoff;
use kube::Resource;
use kube::api::{ListParams, WatchParams};
use kube::core::{Request, Status};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::failure_log::FailureLog;

pub use read::Document;
pub(crate) use read::read;

/// Objects per page of a list.
const PAGE_SIZE: u32 = 500;
/// How long the API server is asked to keep a watch open, in seconds; client-go asks for five to ten minutes.
const WATCH_S: u32 = 290;
/// How long after the watch timeout the client closes a connection that the server left open.
const GRACE: Duration = Duration::from_secs(5);
/// The initial and maximum backoff. The initial one is short because, at startup, an API server in the same process is
/// ready within tens of milliseconds.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A watch that ends sooner counts as a failure, so that it is not reopened in a tight loop.
const SHORT: Duration = Duration::from_secs(1);

/// A failed list or watch. The next call retries.
pub type Error = Box<kube::Error>;

/// A list or watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<T> {
    /// A list begins. Objects that it does not contain were deleted.
    Listing,
    /// An object of the list.
    Listed(T),
    /// The list is complete.
    Complete,
    /// An object is new or has changed.
    Changed(T),
    /// An object is gone; this was its last state.
    Deleted(T),
}

impl Event<Document> {
    /// Decodes the event's object.
    ///
    /// # Errors
    /// When the JSON does not decode as `K`.
    pub(crate) fn parse<K: DeserializeOwned>(&self) -> serde_json::Result<Event<K>> {
        // Decode from text, as the client does for responses: another deserializer would instantiate all the code
        // again.
        let parse = |document: &Document| read::read(document.text());
        Ok(match self {
            Event::Listing => Event::Listing,
            Event::Complete => Event::Complete,
            Event::Listed(document) => Event::Listed(parse(document)?),
            Event::Changed(document) => Event::Changed(parse(document)?),
            Event::Deleted(document) => Event::Deleted(parse(document)?),
        })
    }
}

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

/// An open watch.
struct Open {
    /// The last resource version received.
    version: String,
    lines: Pin<Box<dyn AsyncBufRead + Send>>,
    /// The incomplete next line.
    line: Vec<u8>,
    opened: Instant,
}

/// List and watch of one resource.
pub struct ListWatch {
    client: kube::Client,
    resource: Request,
    selectors: Selectors,
    state: State,
    /// Events that were received but not yet returned.
    events: VecDeque<Event<Document>>,
    backoff: Backoff,
    /// When to retry after a failure.
    resume: Option<Instant>,
    failures: FailureLog,
    is_metadata_only: bool,
}

#[derive(Deserialize)]
struct ListMeta {
    #[serde(default, rename = "resourceVersion")]
    resource_version: Option<String>,
    #[serde(default, rename = "continue")]
    token: Option<String>,
}

#[derive(Deserialize)]
struct Page<'t> {
    metadata: ListMeta,
    #[serde(borrow, default)]
    items: Option<Vec<&'t RawValue>>,
}

/// One page of a list.
struct ListBody {
    metadata: ListMeta,
    items: Vec<Document>,
}

impl ListBody {
    fn of(text: &str) -> Result<Self, Error> {
        let Page { metadata, items } = parse(text)?;
        let items = items.into_iter().flatten().map(|item| Document::of(item.get()).0);
        Ok(Self { metadata, items: items.collect() })
    }
}

/// An event of a watch.
struct Line<'t> {
    kind: String,
    object: &'t str,
}

impl<'t> Line<'t> {
    fn of(line: &'t [u8]) -> Result<Self, Error> {
        let text = str::from_utf8(line).map_err(malformed)?;
        let field =
            |name| outline::field(text, name).ok_or_else(|| malformed(format!("watch event has no {name}")));
        Ok(Line { kind: parse(field("type")?)?, object: field("object")? })
    }
}

fn parse<'t, T: Deserialize<'t>>(text: &'t str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| Box::new(kube::Error::SerdeError(error)))
}

fn malformed(why: impl std::fmt::Display) -> Error {
    Box::new(kube::Error::SerdeError(serde::de::Error::custom(why)))
}

fn unversioned() -> Error {
    malformed("the API server returned no resourceVersion")
}

/// Whether the API server reports that the resource version has expired.
fn is_gone(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 410)
}

impl ListWatch {
    /// Lists and watches the collection at a path such as `/api/v1/pods`.
    pub(crate) fn new(client: kube::Client, path: String, selectors: Selectors) -> Self {
        Self {
            client,
            resource: Request::new(path),
            selectors,
            state: State::Unlisted,
            events: VecDeque::new(),
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            resume: None,
            failures: FailureLog::default(),
            is_metadata_only: false,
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
                return Ok(event);
            }
            if let Some(resume) = self.resume {
                tokio::time::sleep_until(resume).await;
                self.resume = None;
            }
            if let Err(error) = self.step().await {
                self.failed(&error);
                return Err(error);
            }
        }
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
        self.slow_down();
    }

    fn slow_down(&mut self) {
        self.resume = Some(Instant::now() + jittered(self.backoff.next_delay()));
    }

    async fn step(&mut self) -> Result<(), Error> {
        match &mut self.state {
            State::Unlisted => self.list(None).await,
            State::Listing(token) => {
                let token = Some(token.clone());
                self.list(token).await
            }
            State::Listed(version) => {
                let version = version.clone();
                self.open(version).await
            }
            State::Watching(open) => {
                let read = tokio::time::timeout_at(open.deadline(), open.read()).await;
                // The watch timeout is the only way to detect a dead connection.
                match read.unwrap_or(Ok(false)) {
                    Ok(true) => self.take_line(),
                    Ok(false) => {
                        if !self.end_watch() {
                            self.slow_down();
                        }
                        Ok(())
                    }
                    Err(error) => {
                        self.end_watch();
                        Err(error)
                    }
                }
            }
        }
    }

    /// Closes the watch, to resume at its last resource version. Returns whether it lasted long enough to reset the
    /// backoff. A successful list does not reset it, since it may return the same unusable object again.
    fn end_watch(&mut self) -> bool {
        let State::Watching(open) = &mut self.state else { return true };
        let lasted = open.opened.elapsed() >= SHORT;
        self.state = State::Listed(std::mem::take(&mut open.version));
        if lasted {
            self.backoff.reset();
            self.failures.reset();
        }
        lasted
    }

    async fn list(&mut self, token: Option<String>) -> Result<(), Error> {
        let first = token.is_none();
        let params = ListParams {
            label_selector: self.selectors.labels.clone(),
            field_selector: self.selectors.fields.clone(),
            limit: Some(PAGE_SIZE),
            continue_token: token,
            ..ListParams::default()
        };
        let request =
            self.resource.list(&params).map_err(|error| Box::new(kube::Error::BuildRequest(error)))?;
        let page =
            self.client.request_text(request).await.map_err(Box::new).and_then(|text| ListBody::of(&text));
        // A failed list restarts from the beginning, since its continue token may have expired.
        let ListBody { metadata, items } = page.inspect_err(|_| self.state = State::Unlisted)?;
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        self.state = match (given(metadata.token), given(metadata.resource_version)) {
            (Some(token), _) => State::Listing(token),
            (None, Some(version)) => State::Listed(version),
            (None, None) => {
                self.state = State::Unlisted;
                return Err(unversioned());
            }
        };
        self.events.extend(first.then_some(Event::Listing));
        self.events.extend(items.into_iter().map(Event::Listed));
        if matches!(self.state, State::Listed(_)) {
            self.events.push_back(Event::Complete);
        }
        Ok(())
    }

    async fn open(&mut self, version: String) -> Result<(), Error> {
        let params = WatchParams {
            label_selector: self.selectors.labels.clone(),
            field_selector: self.selectors.fields.clone(),
            timeout: Some(WATCH_S),
            bookmarks: true,
            ..WatchParams::default()
        };
        let request = self.resource.watch(&params, &version);
        let request = request.map_err(|error| Box::new(kube::Error::BuildRequest(error)))?;
        match self.client.request_stream(request).await {
            Ok(lines) => {
                self.failures.connected();
                let lines = Box::pin(lines);
                self.state =
                    State::Watching(Open { version, lines, line: Vec::new(), opened: Instant::now() });
                Ok(())
            }
            Err(error) => {
                if is_gone(&error) {
                    self.state = State::Unlisted;
                }
                Err(Box::new(error))
            }
        }
    }

    /// Processes a complete line.
    fn take_line(&mut self) -> Result<(), Error> {
        let State::Watching(open) = &mut self.state else { return Ok(()) };
        let line = std::mem::take(&mut open.line);
        match Line::of(&line).and_then(|line| open.event(line)) {
            Ok(event) => {
                self.events.extend(event);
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

impl Open {
    fn deadline(&self) -> Instant {
        self.opened + Duration::from_secs(u64::from(WATCH_S)) + GRACE
    }

    /// Reads up to the end of a line; false at the end of the watch.
    async fn read(&mut self) -> Result<bool, Error> {
        let read = self.lines.read_until(b'\n', &mut self.line).await;
        read.map_err(|error| Box::new(kube::Error::ReadEvents(error)))?;
        // A line cut off by a broken connection is sent again.
        Ok(self.line.ends_with(b"\n"))
    }

    fn event(&mut self, line: Line<'_>) -> Result<Option<Event<Document>>, Error> {
        if line.kind == "ERROR" {
            let status: Status = parse(line.object)?;
            return Err(Box::new(kube::Error::Api(Box::new(status))));
        }
        let (object, version) = Document::of(line.object);
        self.version = version.filter(|version| !version.is_empty()).ok_or_else(unversioned)?;
        Ok(match line.kind.as_str() {
            "ADDED" | "MODIFIED" => Some(Event::Changed(object)),
            "DELETED" => Some(Event::Deleted(object)),
            // A bookmark carries only the resource version.
            _ => None,
        })
    }
}

/// List and watch of typed objects.
pub struct Watch<K> {
    documents: ListWatch,
    /// The single watched object, if the current list has returned it.
    listed: Option<K>,
}

impl<K: Resource<DynamicType = ()> + DeserializeOwned> Watch<K> {
    /// All objects of the kind.
    pub fn all(client: kube::Client) -> Self {
        Self::new(client, None, Selectors::default())
    }

    /// The object with this name, in this namespace if the kind is namespaced.
    pub fn object(client: kube::Client, namespace: Option<&str>, name: &str) -> Self {
        let fields = Some(format!("metadata.name={name}"));
        Self::new(client, namespace, Selectors { fields, ..Selectors::default() })
    }

    fn new(client: kube::Client, namespace: Option<&str>, selectors: Selectors) -> Self {
        let documents = ListWatch::new(client, K::url_path(&(), namespace), selectors);
        Self { documents, listed: None }
    }

    /// Returns the next event. Cancel safe.
    ///
    /// # Errors
    /// When a list or watch fails, or an object cannot be decoded. The next call retries after a back-off.
    pub async fn next(&mut self) -> Result<Event<K>, Error> {
        let event = self.documents.next().await?;
        event.parse().map_err(|error| {
            let error = Box::new(kube::Error::SerdeError(error));
            self.documents.restart(&error);
            error
        })
    }

    /// The next state of the one object that is watched; `None` when there is none.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn state(&mut self) -> Result<Option<K>, Error> {
        loop {
            match self.next().await? {
                Event::Listing => self.listed = None,
                Event::Listed(object) => self.listed = Some(object),
                Event::Complete => return Ok(self.listed.take()),
                Event::Changed(object) => return Ok(Some(object)),
                Event::Deleted(_) => return Ok(None),
            }
        }
    }

    /// Waits until the watched object satisfies `wanted`, retrying on errors.
    pub async fn until(&mut self, wanted: impl Fn(&K) -> bool) -> K {
        loop {
            if let Ok(Some(object)) = self.state().await
                && wanted(&object)
            {
                return object;
            }
        }
    }
}

/// Adds ±20 % jitter, so that clients do not retry in step.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.8..1.2))
}

#[cfg(test)]
mod tests;
