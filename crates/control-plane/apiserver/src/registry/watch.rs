//! Watches: initial events, changes, bookmarks, and their encodings.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use isopod_api::codec::ordered;
use isopod_api::codec::proto::frame::{self, Envelope};
use isopod_api::release::Gate;
use isopod_api::shared::{MARKER, SharedObject, SharedQueue};
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::meta::{ObjectMeta, Table};
use isopod_api::{Value, json};
use isopod_component_server::traces::{Kind, Span};
use rand::Rng as _;
use tokio::task::coop;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use super::bookmarks::{LAST_BOOKMARK, Phase};
use super::{Registry, Resource};
use crate::audit::PeerAddress;
use crate::body::{Body, BoxError};
use crate::cache::ordered::Ordered;
use crate::cache::resource::{Events, FilteredEvent};
use crate::cache::{Change, Entry, Feed, Filter, Snapshot};
use crate::context::Ctx;
use crate::flow::streaming;
use crate::metrics::observation::Observation;
use crate::negotiate::{self, Accept, Media, Target};
use crate::options::ListOptions;
use crate::respond::{self, HandlerResult};
use crate::table::{self, RowObject};
use crate::websocket::{self, Source};

/// Annotation of the bookmark that ends the initial events of a streamed list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// The size of a chunk, unless one event is larger. A watcher that stops reading leaves a few chunks in memory.
const CHUNK_BYTES: usize = 16 << 10;
/// The events of a chunk whose objects are shared, and take no bytes in it.
const SHARED_PER_CHUNK: usize = 64;
/// Initial events beyond which a watch keeps its seats while they are sent: what one seat stands for in a list.
const INITIAL_EVENTS_UNSEATED_MAX: usize = 100;

impl Registry {
    /// Serves a watch, until `shutdown` at the latest. Unless the client names a timeout, it lasts between
    /// `timeout_min` and twice that.
    pub async fn watch(
        &self,
        ctx: Arc<Ctx>,
        resource: &Arc<Resource>,
        filter: Filter,
        options: ListOptions,
        timeout_min: Duration,
        shutdown: CancellationToken,
    ) -> HandlerResult {
        let accept = negotiate::watch(&ctx.parts.headers, resource.form.definition().is_some())?;
        let source = Source::Watch(accept.media);
        let cache = &resource.stored.cache;
        let encoder = Encoder {
            resource: Arc::clone(resource),
            envelope: respond::envelope(resource),
            row_object: RowObject::of(&ctx, &accept.target)?,
            accept,
            has_sent_columns: Cell::new(false),
            started: (ctx.now, Instant::now()),
        };
        let mut response = websocket::accept(&ctx, source, encoder.response())?;
        let _span = Span::nested(Kind::Internal, "cacher.Watch");
        let from_scratch =
            options.send_initial_events.unwrap_or(options.resource_version.is_none_or(|v| v == 0));
        let (events, seen, objects) = if from_scratch {
            let snapshot = self.snapshot(resource, options.resource_version).await?;
            snapshot.check_complete(&filter, resource.stored.namespaced)?;
            let events = cache.subscribe(filter.clone(), snapshot.revision);
            (events, snapshot.revision, Some(matching(resource, snapshot, &filter)))
        } else {
            resource.stored.fill_cache().await?;
            let after = match options.resource_version {
                Some(revision) if revision > 0 => revision,
                _ => self.snapshot(resource, None).await?.revision,
            };
            let mut events = cache.subscribe(filter.clone(), after);
            if events.is_err() && cache.recall(resource.stored.store(), after).await {
                events = cache.subscribe(filter, after);
            }
            (events, after, None)
        };
        let mut events = match events {
            Ok(events) => events,
            Err(status) => {
                let mut bytes = Vec::new();
                encoder.error(&mut bytes, &status);
                return Ok(response.map(|_| Body::full(bytes)));
            }
        };
        let handover = respond::handover(&ctx, &encoder.accept, resource);
        if handover.is_some() {
            cache.share_with(&mut events);
        }
        let is_list = options.send_initial_events == Some(true) && options.bookmarks;
        let is_compressed = is_list
            && encoder.accept.gzip
            && response.status() != http::StatusCode::SWITCHING_PROTOCOLS
            && Gate::WatchListCompression.is_on();
        let initial = objects.map(|objects| {
            let is_long = objects.len() > INITIAL_EVENTS_UNSEATED_MAX;
            events.start_with(objects);
            InitialEvents {
                is_list,
                observation: ctx.observation.clone(),
                _production: is_long.then(|| streaming::producing(&mut response)),
            }
        });
        let life = options.timeout_seconds.map_or_else(
            || timeout_min.mul_f64(1.0 + rand::rng().random_range(0.0..1.0)),
            Duration::from_secs,
        );
        let now = Instant::now();
        let phase = Phase::of(self.started, ctx.parts.extensions.get::<PeerAddress>().map(|peer| peer.0));
        let stream = Stream {
            phase,
            initial,
            events,
            feed: Arc::clone(&resource.stored.feed),
            deadline: now + life,
            bookmarks: if options.bookmarks { Bookmarks::Periodic } else { Bookmarks::None },
            timer: Box::pin(sleep_until(if options.bookmarks {
                phase.next_bookmark(now, life)
            } else {
                now + life
            })),
            shutdown: Box::pin(shutdown.cancelled_owned()),
            seen,
            encoder,
            handover,
        };
        if is_compressed {
            return Ok(respond::compressed_events(response, stream));
        }
        Ok(response.map(|_| Body::stream(stream)))
    }
}

/// The objects of a snapshot that match a filter.
fn matching(resource: &Resource, snapshot: Snapshot, filter: &Filter) -> Ordered<Entry> {
    if filter.is_plain() && filter.namespace.is_empty() {
        return snapshot.objects;
    }
    let (candidates, prefix) = (snapshot.candidates(filter, resource.stored.namespaced), filter.key_prefix());
    let matches =
        candidates.with_prefix(&prefix).filter(|entry| filter.matches(entry, &resource.stored.form));
    Ordered::from_sorted(matches.cloned().collect())
}

/// What a watch needs until its initial events are sent.
struct InitialEvents {
    /// Whether they end with the bookmark of a streaming list.
    is_list: bool,
    observation: Option<Arc<Observation>>,
    _production: Option<DropGuard>,
}

/// The bookmarks that a watch has yet to send.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bookmarks {
    Periodic,
    /// One at the deadline, if the filter has skipped events since the last. A busy resource fills its ring within
    /// [`LAST_BOOKMARK`], and the client could not resume.
    Closing,
    None,
}

/// A watch being served. Objects and events are encoded as the client reads them.
struct Stream {
    initial: Option<InitialEvents>,
    events: Events,
    feed: Arc<Feed>,
    deadline: Instant,
    bookmarks: Bookmarks,
    phase: Phase,
    /// Fires at the next bookmark or the deadline. Like the next field it is reused, since creating it for each event
    /// would cost more than the event.
    timer: Pin<Box<Sleep>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The newest revision sent to the client.
    seen: i64,
    encoder: Encoder,
    /// Where a client in this process takes the objects of events from.
    handover: Option<SharedQueue>,
}

impl futures::Stream for Stream {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let budget = ready!(coop::poll_proceed(context));
        let chunk = ready!(self.get_mut().poll_chunk(context));
        budget.made_progress();
        Poll::Ready(chunk.map(|chunk| Ok(chunk.into())))
    }
}

impl Stream {
    /// The next chunk: all available events, up to a size limit.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Vec<u8>>> {
        let mut out = Vec::new();
        if self.initial.is_some() {
            self.write_initial(&mut out);
            if !out.is_empty() {
                return Poll::Ready(Some(out));
            }
        }
        loop {
            if let Poll::Ready(event) = self.events.poll_recv(context) {
                // Without more events the cache has dropped this watcher: the stream ends and the client resumes from
                // the last revision it has seen.
                let Some(event) = event else { return Poll::Ready(None) };
                self.write_events(&mut out, event);
                return Poll::Ready(Some(out));
            }
            if self.shutdown.as_mut().poll(context).is_ready() {
                return Poll::Ready(None);
            }
            ready!(self.timer.as_mut().poll(context));
            let cache = &self.encoder.resource.stored.cache;
            match self.bookmarks {
                Bookmarks::Periodic => {}
                Bookmarks::Closing if cache.revision() > self.seen => {}
                Bookmarks::Closing | Bookmarks::None => return Poll::Ready(None),
            }
            // All events up to the feed's progress have been queued by the time it is read.
            let reached = cache.reached(self.feed.progress());
            if self.events.is_current() {
                self.write_bookmark(&mut out, reached);
                return Poll::Ready(Some(out));
            }
        }
    }

    fn write_initial(&mut self, out: &mut Vec<u8>) {
        while let Some(entry) = self.events.next_initial() {
            let before = out.len();
            self.encoder.entry(out, Change::Added, &entry);
            if 2 * out.len() - before > CHUNK_BYTES {
                return;
            }
            out.reserve_exact(CHUNK_BYTES - out.len());
        }
        if let Some(initial) = self.initial.take()
            && initial.is_list
            && !self.events.is_evicted()
        {
            self.encoder.bookmark(out, self.seen, true);
            initial.observation.into_iter().for_each(|observation| observation.listed());
        }
    }

    fn write_events(&mut self, out: &mut Vec<u8>, first: FilteredEvent) {
        self.take(out, first);
        // The queued events are probably about as large as this one.
        let event_bytes = out.len();
        out.reserve_exact((self.events.queued() * event_bytes).min(CHUNK_BYTES.saturating_sub(event_bytes)));
        let mut room = if self.handover.is_some() { 1..SHARED_PER_CHUNK } else { 1..usize::MAX };
        while out.len() + event_bytes <= CHUNK_BYTES
            && room.next().is_some()
            && let Some(event) = self.events.try_recv()
        {
            self.take(out, event);
        }
    }

    fn write_bookmark(&mut self, out: &mut Vec<u8>, reached: i64) {
        self.seen = self.seen.max(reached);
        self.encoder.bookmark(out, self.seen, false);
        let now = Instant::now();
        let left = self.deadline.saturating_duration_since(now);
        let (bookmarks, next) = match self.bookmarks {
            Bookmarks::Periodic if left > LAST_BOOKMARK => {
                (Bookmarks::Periodic, self.phase.next_bookmark(now, left))
            }
            Bookmarks::Periodic => (Bookmarks::Closing, self.deadline),
            Bookmarks::Closing | Bookmarks::None => (Bookmarks::None, self.deadline),
        };
        self.bookmarks = bookmarks;
        self.timer.as_mut().reset(next);
    }

    fn take(&mut self, out: &mut Vec<u8>, (change, event): FilteredEvent) {
        let value = self.handover.as_ref().and_then(|_| self.events.take_value(&event));
        match (&self.handover, &event.now) {
            (Some(handover), Some(entry)) if change != Change::Deleted => {
                handover.push(SharedObject { cached: entry.clone(), value });
                out.extend_from_slice(MARKER);
            }
            _ => self.encoder.event(out, change, &event),
        }
        self.seen = self.seen.max(event.revision);
    }
}

/// Turns changes into frames of the watch's media type.
struct Encoder {
    resource: Arc<Resource>,
    accept: Accept,
    envelope: Envelope,
    row_object: RowObject,
    /// Only the first Table of a watch has column definitions.
    has_sent_columns: Cell<bool>,
    /// When the watch began; the ages in table rows advance from then on.
    started: (jiff::Timestamp, Instant),
}

impl Encoder {
    fn response(&self) -> http::Response<Body> {
        respond::with_body(200, negotiate::watch_content_type(self.accept.media), Body::empty())
    }

    fn is_stored(&self, media: Media) -> bool {
        respond::is_stored(&self.accept, &self.resource, media)
    }

    fn event(&self, out: &mut Vec<u8>, change: Change, event: &crate::cache::Event) {
        match (change, &event.now) {
            (Change::Deleted, _) if self.is_stored(Media::Json) => {
                self.raw(out, change.name(), &event.gone())
            }
            (Change::Deleted, _) if let Some(message) = event.gone_message() => {
                if self.is_stored(Media::Protobuf) {
                    self.envelope.event(out, change.name(), &message.bytes);
                } else {
                    self.value(out, change.name(), message.object());
                }
            }
            (Change::Deleted, _) => match serde_json::from_slice(&event.gone()) {
                Ok(object) => self.value(out, change.name(), object),
                Err(error) => tracing::error!(%error, "failed to encode deleted object for watch event"),
            },
            (_, Some(entry)) => self.entry(out, change, entry),
            (_, None) => {}
        }
    }

    fn entry(&self, out: &mut Vec<u8>, change: Change, entry: &Entry) {
        if self.is_stored(Media::Protobuf) {
            self.envelope.event(out, change.name(), &entry.proto(&self.resource.stored.form.schema));
        } else if self.is_stored(Media::Json) {
            self.raw(out, change.name(), &entry.json().bytes());
        } else {
            self.value(out, change.name(), entry.object());
        }
    }

    fn raw(&self, out: &mut Vec<u8>, name: &str, json: &[u8]) {
        out.reserve(json.len() + name.len() + 32);
        out.extend_from_slice(b"{\"type\":\"");
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\",\"object\":");
        out.extend_from_slice(json);
        out.extend_from_slice(b"}\n");
    }

    /// An object in the storage version.
    fn value(&self, out: &mut Vec<u8>, name: &str, object: Value) {
        let shown = match &self.accept.target {
            Target::Object => self.resource.to_version(object),
            Target::Metadata(version) => respond::partial_metadata(&object, version),
            Target::Table(version) => {
                let revision = object.metadata().field(ObjectMeta::RESOURCE_VERSION).clone();
                let now = self.started.0 + self.started.1.elapsed();
                let row = table::row(self.row_object, &self.resource, object, version, now);
                self.table(row, json!({"resourceVersion": revision}), version)
            }
        };
        self.frame(out, name, &shown);
    }

    fn table(&self, row: Value, metadata: Value, version: &str) -> Value {
        let mut table = table::table(&self.resource, vec![row], metadata, version);
        if self.has_sent_columns.replace(true) {
            table[Table::COLUMN_DEFINITIONS.name()] = Value::Null;
        }
        table
    }

    fn frame(&self, out: &mut Vec<u8>, name: &str, object: &Value) {
        if self.accept.media == Media::Protobuf {
            frame::event(out, name, &respond::encode_proto(object, &self.resource.form.schema));
        } else {
            self.raw(out, name, &ordered::to_json(object));
        }
    }

    fn bookmark(&self, out: &mut Vec<u8>, revision: i64, initial_end: bool) {
        let mut metadata = ObjectMeta::default().with(ObjectMeta::RESOURCE_VERSION, revision.to_string());
        if initial_end {
            metadata.annotations_mut().insert(INITIAL_EVENTS_END, "true");
        }
        let object = match &self.accept.target {
            Target::Metadata(version) => {
                json!({"kind": "PartialObjectMetadata", "metadata": metadata,
                    "apiVersion": isopod_api::object::api_version("meta.k8s.io", version)})
            }
            Target::Table(version) => {
                let row = json!({"cells": [], "object": {"kind": "PartialObjectMetadata",
                    "apiVersion": isopod_api::object::api_version("meta.k8s.io", version), "metadata": metadata}});
                self.table(row, json!({"resourceVersion": revision.to_string()}), version)
            }
            Target::Object => json!({"kind": self.resource.facts.kind,
                "apiVersion": self.resource.api_version(), "metadata": metadata}),
        };
        self.frame(out, "BOOKMARK", &object);
    }

    fn error(&self, out: &mut Vec<u8>, status: &Status) {
        self.frame(out, "ERROR", &status.to_value());
    }
}
