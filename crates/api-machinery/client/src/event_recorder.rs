//! Records Events as upstream's components do: fire and forget.
//!
//! Recording never blocks or fails. Events go through a bounded queue to a task that correlates them and writes several
//! concurrently; when the queue is full, they are dropped and counted. Large bursts are delayed, so that the work they
//! describe takes priority. Each namespace has a share of the queue and of the concurrent writes.

mod backlog;
mod pace;
mod queued;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use isopod_api::kind::BuiltInKind;
use isopod_api::view::core::{Event, EventSource, ObjectReference};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Time, View};
use isopod_backoff::Backoff;
use isopod_metrics::Target;
use jiff::Timestamp;
use kube::api::{Patch, PatchParams, PostParams};
use kube::core::Request;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::debug;

use crate::api::path_of;
use crate::clock::{Clock, SystemClock};
use crate::event_correlator::{Correlator, Verdict};
use backlog::Backlog;
use pace::Pace;
use queued::{Occurrence, Queued};

/// Concurrent writes: enough for the API server's event throughput, and few compared with its other load. One
/// namespace gets half, since its writes are retried for a minute while it exceeds its rate limit.
const WRITES_MAX: usize = 16;
/// Upstream's number of tries when the API server cannot be reached.
const TRIES_MAX: u32 = 12;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The API server's limit on the message of an event with an `eventTime`; other events have none.
const MESSAGE_BYTES_MAX: usize = 1024;
/// How long [`flush`] waits at most: for the end of a burst, and then for a second or two of writes.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(3);
const FLUSH_POLL: Duration = Duration::from_millis(50);

/// The backlogs of all recorders of the process.
static BACKLOGS: Mutex<Vec<Weak<Mutex<Backlog>>>> = Mutex::new(Vec::new());

/// Gives the queued events of all recorders some time to be written. Call it before a stop.
pub async fn flush() {
    let has_queued =
        || BACKLOGS.lock().iter().filter_map(Weak::upgrade).any(|backlog| backlog.lock().count() > 0);
    let end = Instant::now() + FLUSH_TIME_MAX;
    while has_queued() && Instant::now() < end {
        tokio::time::sleep(FLUSH_POLL).await;
    }
}

isopod_metrics::metrics! {
    shared;
    DROPPED: IntCounter = Unrated("isopod_events_dropped_total", "Events dropped because the queue was full.");
}

/// The two types of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    /// Nothing to worry about.
    Normal,
    /// Something may need attention.
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// Builds the reference to an object for an event.
pub fn object_reference<K: BuiltInKind>(object: &K) -> ObjectReference {
    let meta = object.meta();
    ObjectReference::default()
        .with(ObjectReference::API_VERSION, K::GROUP_VERSION)
        .with(ObjectReference::KIND, K::KIND_NAME)
        .with_or_omit(ObjectReference::NAME, meta.name())
        .with_or_omit(ObjectReference::NAMESPACE, meta.namespace())
        .with_or_omit(ObjectReference::UID, meta.uid())
        .with_or_omit(ObjectReference::RESOURCE_VERSION, meta.resource_version())
}

/// Records a component's Events; clones share the queue.
#[derive(Debug, Clone)]
pub struct EventRecorder {
    backlog: Arc<Mutex<Backlog>>,
    /// Wakes the task that writes, which ends when this is closed and the backlog is empty.
    wake: mpsc::Sender<()>,
    target: Target,
}

impl EventRecorder {
    /// A recorder for `component` (for instance `kubelet`) on `host` (empty where upstream leaves it so). Must be
    /// called within a tokio runtime; its task ends with the last clone.
    pub fn new(client: crate::Client, component: &str, host: &str) -> Self {
        let (wake, woken) = mpsc::channel(1);
        let backlog = Arc::new(Mutex::new(Backlog::default()));
        let mut backlogs = BACKLOGS.lock();
        backlogs.retain(|other| other.strong_count() > 0);
        backlogs.push(Arc::downgrade(&backlog));
        let source = Source { component: component.to_owned(), host: host.to_owned() };
        tokio::spawn(write_events(client, source, backlog.clone(), woken));
        Self { backlog, wake, target: Target::ControllerManager }
    }

    /// Counts dropped events in the metrics of `target` instead of the controller manager's.
    #[must_use]
    pub fn of(self, target: Target) -> Self {
        Self { target, ..self }
    }

    /// Records that something happened to `object`.
    pub fn event(&self, object: ObjectReference, type_: EventType, reason: &str, message: impl Into<String>) {
        self.annotated(object, None, type_, reason, message, None);
    }

    /// Like [`Self::event`], with the action that the `events.k8s.io` API requires.
    pub fn action(
        &self,
        object: ObjectReference,
        type_: EventType,
        reason: &str,
        action: &str,
        message: impl Into<String>,
    ) {
        self.annotated(object, None, type_, reason, message, Some(action));
    }

    /// A `Normal` event like [`Self::action`], with a second object that is involved.
    pub fn related(
        &self,
        object: ObjectReference,
        related: ObjectReference,
        reason: &str,
        action: &str,
        message: String,
    ) {
        self.record(Occurrence {
            object,
            related: Some(related),
            annotations: None,
            type_: EventType::Normal,
            reason: reason.to_owned(),
            action: Some(action.to_owned()),
            message,
            at: SystemClock.now(),
        });
    }

    /// As [`Self::event`], with annotations and an action.
    pub fn annotated(
        &self,
        object: ObjectReference,
        annotations: Option<BTreeMap<String, String>>,
        type_: EventType,
        reason: &str,
        message: impl Into<String>,
        action: Option<&str>,
    ) {
        self.record(Occurrence {
            object,
            related: None,
            annotations,
            type_,
            reason: reason.to_owned(),
            action: action.map(str::to_owned),
            message: message.into(),
            at: SystemClock.now(),
        });
    }

    fn record(&self, mut event: Occurrence) {
        if event.action.is_some() {
            event.message = truncated(event.message);
        }
        let (namespace, event) = (namespace_of(&event.object).to_owned(), Queued::from(event));
        if self.backlog.lock().push(namespace, event) {
            // If the channel is full, the task wakes anyway.
            let _ = self.wake.try_send(());
        } else {
            DROPPED.of(self.target).inc();
        }
    }
}

/// The namespace of the Events about an object.
fn namespace_of(object: &ObjectReference) -> &str {
    if object.namespace().is_empty() { "default" } else { object.namespace() }
}

/// The name of an Event about an object.
fn event_name(object: &ObjectReference, now: Timestamp) -> String {
    format!("{}.{:x}", object.name(), now.as_nanosecond())
}

/// The component that reports events.
struct Source {
    component: String,
    host: String,
}

impl Source {
    fn event(&self, occurrence: Occurrence) -> Event {
        let Occurrence { object, related, annotations, type_, reason, action, message, at: now } = occurrence;
        let mut event = Event::named(namespace_of(&object), &event_name(&object, now));
        event.metadata_mut().set(ObjectMeta::ANNOTATIONS, annotations);
        event
            .source_mut()
            .set(EventSource::COMPONENT, &self.component)
            .set_or_omit(EventSource::HOST, &self.host);
        event
            .with(Event::COUNT, 1)
            .with(Event::EVENT_TIME, action.is_some().then(|| Time::with_microseconds(now)))
            .with(Event::FIRST_TIMESTAMP, now)
            .with(Event::LAST_TIMESTAMP, now)
            .with(Event::INVOLVED_OBJECT, object)
            .with(Event::RELATED, related)
            .with(Event::MESSAGE, message)
            .with(Event::REASON, reason)
            .with(Event::REPORTING_COMPONENT, &self.component)
            .with(Event::REPORTING_INSTANCE, self.instance(action.is_some()))
            .with(Event::ACTION, action)
            .with(Event::TYPE, type_.as_str())
    }

    /// The newer API requires an instance, the older one allows none.
    fn instance(&self, required: bool) -> &str {
        if self.host.is_empty() && required { &self.component } else { &self.host }
    }
}

/// Cuts at a character boundary.
fn truncated(mut message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX {
        let end = (0..=MESSAGE_BYTES_MAX - 3).rev().find(|end| message.is_char_boundary(*end)).unwrap_or(0);
        message.truncate(end);
        message.push_str("...");
    }
    message
}

/// A completed write.
struct CompletedWrite {
    /// The name of the Event.
    name: String,
    namespace: String,
    /// The replacement, if the Event to update no longer existed.
    successor: Option<Event>,
}

/// Writes events concurrently. Invariant: writes to one Event are sequential and in order.
struct Writer {
    client: crate::Client,
    correlator: Correlator,
    flights: FuturesUnordered<BoxFuture<'static, CompletedWrite>>,
    /// The Events being written, by name, each with its next pending state. Only the newest is kept, since it
    /// supersedes earlier ones.
    behind: HashMap<String, Option<Event>>,
    /// The namespace of each write in flight.
    namespaces: Vec<String>,
}

async fn write_events(
    client: crate::Client,
    source: Source,
    backlog: Arc<Mutex<Backlog>>,
    mut woken: mpsc::Receiver<()>,
) {
    let mut writer = Writer {
        client,
        correlator: Correlator::default(),
        flights: FuturesUnordered::new(),
        behind: HashMap::new(),
        namespaces: Vec::new(),
    };
    let mut open = true;
    let (mut pace, mut taken) = (Pace::new(Instant::now()), 0);
    loop {
        let arrived = taken + backlog.lock().count();
        let early = pace.wait(arrived, Instant::now());
        let has_room = writer.flights.len() < WRITES_MAX;
        let may_take = has_room && early.is_zero();
        let (event, waiting) = {
            let mut backlog = backlog.lock();
            let event = if may_take { backlog.pop(|namespace| writer.may_write(namespace)) } else { None };
            (event, backlog.count())
        };
        if let Some(event) = event {
            taken += 1;
            let event = Occurrence::from(event);
            // The spam filter judges by when an event happened, however long it has waited.
            let at = event.at;
            if writer.take(source.event(event), at) {
                pace.wrote(Instant::now());
            }
            // Events that the filter drops are not paced.
            tokio::task::consume_budget().await;
            continue;
        }
        if !open && waiting == 0 && writer.flights.is_empty() {
            return;
        }
        tokio::select! {
            signal = woken.recv(), if open && may_take => open = signal.is_some(),
            Some(landed) = writer.flights.next() => writer.finish_write(landed),
            () = tokio::time::sleep(early), if has_room && !early.is_zero() => {}
        }
    }
}

impl Writer {
    /// Whether a namespace has fewer writes in flight than remain free.
    fn may_write(&self, namespace: &str) -> bool {
        let held = self.namespaces.iter().filter(|other| *other == namespace).count();
        held + self.namespaces.len() < WRITES_MAX
    }

    /// Returns whether the event passed the spam filter.
    fn take(&mut self, event: Event, now: Timestamp) -> bool {
        match self.correlator.correlate(event, now) {
            Verdict::Drop => return false,
            Verdict::Create(event) => self.write(event, false),
            Verdict::Update(event) => match self.behind.get_mut(event.metadata().name()) {
                Some(next) => *next = Some(event),
                None => self.write(event, true),
            },
        }
        true
    }

    fn write(&mut self, event: Event, is_there: bool) {
        let name = event.metadata().name().to_owned();
        self.behind.insert(name.clone(), None);
        let (client, namespace) = (self.client.clone(), event.metadata().namespace().to_owned());
        self.namespaces.push(namespace.clone());
        self.flights.push(Box::pin(async move {
            let successor = if is_there {
                update(&client, event).await
            } else {
                create(&client, &event).await;
                None
            };
            CompletedWrite { name, namespace, successor }
        }));
    }

    fn finish_write(&mut self, landed: CompletedWrite) {
        if let Some(index) = self.namespaces.iter().position(|namespace| *namespace == landed.namespace) {
            self.namespaces.swap_remove(index);
        }
        let mut next = self.behind.remove(&landed.name).flatten();
        if let Some(successor) = landed.successor {
            if let Some(next) = &mut next {
                next.metadata_mut().set(ObjectMeta::NAME, successor.metadata().name());
            }
            self.correlator.recreated(next.as_ref().unwrap_or(&successor), SystemClock.now());
        }
        if let Some(next) = next {
            self.write(next, true);
        }
    }
}

/// Sends a write, with retries. The response body is ignored.
async fn send(
    client: &crate::Client,
    event: &Event,
    request: impl Fn(&Request) -> Result<http::Request<Vec<u8>>, kube::core::request::Error>,
) -> Result<(), kube::Error> {
    let events = Request::new(path_of::<Event>(Some(event.metadata().namespace())));
    with_retries(|| async {
        let request = request(&events).map_err(kube::Error::BuildRequest)?;
        client.request_text(request).await.map(drop)
    })
    .await
}

async fn create(client: &crate::Client, event: &Event) {
    let write = |events: &Request| {
        let body = serde_json::to_vec(event).map_err(kube::core::request::Error::SerializeBody)?;
        events.create(&PostParams::default(), body)
    };
    if let Err(error) = send(client, event, write).await {
        debug!(reason = event.reason(), error = &error as &dyn std::error::Error, "failed to record event");
    }
}

/// Increments an Event's count. Returns the replacement if the Event no longer existed.
async fn update(client: &crate::Client, mut event: Event) -> Option<Event> {
    let name = event.metadata().name();
    let patch = Patch::Merge(isopod_api::json!({
        "count": event.count(),
        "lastTimestamp": event.last_timestamp(),
        "message": event.message(),
    }));
    match send(client, &event, |events| events.patch(name, &PatchParams::default(), &patch)).await {
        Ok(()) => None,
        Err(kube::Error::Api(status)) if status.code == 404 => {
            // The Event has expired. Its name contains a timestamp, so the replacement needs a new name.
            let name = event_name(event.involved_object(), SystemClock.now());
            event.metadata_mut().set(ObjectMeta::NAME, name);
            create(client, &event).await;
            Some(event)
        }
        Err(error) => {
            debug!(
                reason = event.reason(),
                error = &error as &dyn std::error::Error,
                "failed to update event"
            );
            None
        }
    }
}

/// Retries while the API server is unreachable or overloaded; other errors are final.
async fn with_retries<T, F>(mut call: impl FnMut() -> F) -> Result<T, kube::Error>
where
    F: Future<Output = Result<T, kube::Error>>,
{
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut tries = 0;
    loop {
        tries += 1;
        match call().await {
            Err(kube::Error::Api(status)) if status.code < 500 && status.code != 429 => {
                return Err(kube::Error::Api(status));
            }
            Err(_) if tries < TRIES_MAX => tokio::time::sleep(backoff.next_delay()).await,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    /// The requests in flight, their peak, and the log of requests.
    type Requests = (usize, usize, Vec<(http::Method, i64)>);

    /// A slow API server.
    fn slow_server(seen: &Arc<Mutex<Requests>>) -> crate::Client {
        let seen = seen.clone();
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let seen = seen.clone();
            async move {
                let method = request.method().clone();
                let body = request.into_body().collect().await?.to_bytes();
                let event: isopod_api::Value = serde_json::from_slice(&body)?;
                {
                    let mut seen = seen.lock();
                    seen.0 += 1;
                    seen.1 = seen.1.max(seen.0);
                    seen.2.push((method, event["count"].as_i64().unwrap_or_default()));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
                seen.lock().0 -= 1;
                Ok::<_, tower::BoxError>(http::Response::new(http_body_util::Full::new(body)))
            }
        });
        crate::in_process(service, isopod_api::identity::UserInfo::authenticated("tester", &[]))
    }

    fn about(name: &str) -> ObjectReference {
        ObjectReference::default().with(ObjectReference::NAME, name)
    }

    /// The requests after all writes have finished. The paused clock advances when all tasks are idle.
    async fn written(seen: &Arc<Mutex<Requests>>) -> Requests {
        tokio::time::sleep(Duration::from_secs(60)).await;
        seen.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn events_of_different_objects_are_written_concurrently() {
        let seen = Arc::default();
        let recorder = EventRecorder::new(slow_server(&seen), "tester", "");
        for n in 0..100 {
            recorder.event(about(&format!("pod-{n}")), EventType::Normal, "Scheduled", "assigned");
        }
        let (_, at_once, requests) = written(&seen).await;
        assert_eq!((at_once, requests.len()), (WRITES_MAX / 2, 100));
    }

    #[tokio::test(start_paused = true)]
    async fn a_flush_waits_for_the_events_of_a_burst() {
        let seen = Arc::default();
        let recorder = EventRecorder::new(slow_server(&seen), "tester", "");
        for n in 0..400 {
            recorder.event(about(&format!("pod-{n}")), EventType::Normal, "Scheduled", "assigned");
        }
        flush().await;
        assert_eq!(seen.lock().2.len(), 400);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_limited_namespace_does_not_delay_the_events_of_another() {
        let written = Arc::new(Mutex::new(0_usize));
        let counted = written.clone();
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_limited = request.uri().path().contains("/busy/");
            *counted.lock() += usize::from(!is_limited);
            let mut response = http::Response::new(http_body_util::Full::new(bytes::Bytes::new()));
            if is_limited {
                *response.status_mut() = http::StatusCode::TOO_MANY_REQUESTS;
            }
            std::future::ready(Ok::<_, tower::BoxError>(response))
        });
        let client = crate::in_process(service, isopod_api::identity::UserInfo::authenticated("tester", &[]));
        let recorder = EventRecorder::new(client, "tester", "");
        for namespace in ["busy", "quiet"] {
            for n in 0..50 {
                let object = about(&format!("pod-{n}")).with(ObjectReference::NAMESPACE, namespace);
                recorder.event(object, EventType::Normal, "Scheduled", "assigned");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(*written.lock(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn large_event_burst_is_rate_limited_until_it_ends_and_loses_nothing() {
        let seen = Arc::default();
        let recorder = EventRecorder::new(slow_server(&seen), "tester", "");
        for n in 0..5_000 {
            recorder.event(about(&format!("pod-{n}")), EventType::Normal, "Scheduled", "assigned");
        }
        let written_after = async |seconds| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            seen.lock().2.len()
        };
        let counts = [written_after(1).await, written_after(1).await];
        assert!(counts[0] <= 51 && counts[1] > 500, "{counts:?}");
        assert_eq!(written(&seen).await.2.len(), 5_000);
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_during_a_write_are_coalesced_into_one_patch() {
        let seen = Arc::default();
        let recorder = EventRecorder::new(slow_server(&seen), "tester", "");
        for _ in 0..20 {
            recorder.event(about("pod"), EventType::Warning, "FailedScheduling", "no nodes");
        }
        let (_, at_once, requests) = written(&seen).await;
        assert_eq!((at_once, requests), (1, vec![(http::Method::POST, 1), (http::Method::PATCH, 20)]));
    }

    #[test]
    fn long_messages_are_cut_between_characters() {
        let message = truncated("é".repeat(600));
        assert!(message.len() <= MESSAGE_BYTES_MAX && message.ends_with("é..."));
        assert_eq!(truncated("short".into()), "short");
    }

    #[test]
    fn only_an_event_with_an_action_has_its_message_cut() {
        let (wake, _woken) = mpsc::channel(1);
        let recorder = EventRecorder { backlog: Arc::default(), wake, target: Target::ControllerManager };
        let length = |action| {
            recorder.annotated(about("p"), None, EventType::Warning, "Failed", "x".repeat(2000), action);
            let event = recorder.backlog.lock().pop(|_| true);
            Occurrence::from(event.unwrap()).message.len()
        };
        assert_eq!((length(None), length(Some("Binding"))), (2000, MESSAGE_BYTES_MAX));
    }
}
