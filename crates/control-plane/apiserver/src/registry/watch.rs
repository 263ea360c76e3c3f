//! Watches: initial events, changes, bookmarks, and their encodings.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use isopod_api::codec::proto::frame::{self, Envelope};
use isopod_api::status::Status;
use isopod_api::{Value, json};
use rand::Rng as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::{Registry, Resource};
use crate::body::{Body, BoxError};
use crate::cache::resource::FilteredEvent;
use crate::cache::{Change, Entry, Feed, Filter};
use crate::context::Ctx;
use crate::limits;
use crate::negotiate::{self, Accept, Media, Target};
use crate::options::ListOptions;
use crate::respond::{self, HandlerResult};
use crate::table;

/// Annotation of the bookmark that ends the initial events of a streamed list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// Bookmarks are sent this long before a watch times out, so that the client can resume cheaply.
const LAST_BOOKMARK: Duration = Duration::from_secs(2);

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
        let mut accept = respond::accept_of(&ctx, resource)?;
        if accept.media == Media::Yaml {
            accept.media = Media::Json;
        }
        let cache = &resource.stored.cache;
        let encoder = Encoder {
            ctx,
            resource: Arc::clone(resource),
            accept,
            envelope: respond::envelope(resource),
            has_sent_columns: Cell::new(false),
            started: Instant::now(),
        };
        let (mut initial, mut start) = (Vec::new(), Vec::new());
        let from_scratch =
            options.send_initial_events.unwrap_or(options.resource_version.is_none_or(|v| v == 0));
        let is_list = options.send_initial_events == Some(true) && options.bookmarks;
        let (watch, mut seen) = if from_scratch {
            let at_least = if options.resource_version == Some(0) { Some(0) } else { None };
            let at_least = at_least.or(options.resource_version);
            let snapshot = self.snapshot(resource, at_least).await?;
            snapshot.check_complete(&filter, resource.stored.namespaced)?;
            let watch = cache.watch(filter.clone(), snapshot.revision);
            let prefix = filter.key_prefix();
            for entry in snapshot.objects.with_prefix(&prefix) {
                if !filter.matches(entry, &resource.stored.form) {
                    continue;
                }
                // Do any real encoding now, while the request has a seat and its own task.
                match encoder.stored(entry) {
                    Some(_) => initial.push(Arc::clone(entry)),
                    None => encoder.entry(&mut start, Change::Added, entry),
                }
            }
            if is_list {
                encoder.bookmark(&mut start, snapshot.revision, true);
            }
            (watch, snapshot.revision)
        } else {
            cache.ensure(resource.stored.store()).await?;
            let after = match options.resource_version {
                Some(revision) if revision > 0 => revision,
                _ => self.snapshot(resource, None).await?.revision,
            };
            let mut watch = cache.watch(filter.clone(), after);
            if watch.is_err() && cache.recall(resource.stored.store(), after).await {
                watch = cache.watch(filter.clone(), after);
            }
            (watch, after)
        };
        let watch = match watch {
            Ok(watch) => watch,
            Err(status) => {
                let mut bytes = Vec::new();
                encoder.error(&mut bytes, &status);
                return Ok(encoder.response(Body::full(bytes)));
            }
        };
        for (change, event) in &watch.backlog {
            encoder.event(&mut start, *change, event);
            seen = event.revision;
        }
        let life = options.timeout_seconds.map_or_else(
            || timeout_min.mul_f64(1.0 + rand::rng().random_range(0.0..1.0)),
            Duration::from_secs,
        );
        let stream = Stream {
            initial: initial.into_iter(),
            start,
            is_list,
            events: watch.events,
            feed: Arc::clone(&resource.stored.feed),
            deadline: Instant::now() + life,
            bookmarks: options.bookmarks,
            timer: Box::pin(sleep(if options.bookmarks { next_bookmark(life) } else { life })),
            shutdown: Box::pin(shutdown.cancelled_owned()),
            seen,
            encoder: encoder.clone(),
        };
        let body = futures::stream::unfold(stream, Stream::next);
        Ok(encoder.response(Body::stream(body)))
    }
}

fn next_bookmark(left: Duration) -> Duration {
    if left > limits::BOOKMARK_INTERVAL + LAST_BOOKMARK {
        limits::BOOKMARK_INTERVAL
    } else {
        left.saturating_sub(LAST_BOOKMARK)
    }
}

/// A watch being served.
struct Stream {
    /// The initial objects, copied as the client reads them.
    initial: std::vec::IntoIter<Arc<Entry>>,
    /// The pre-encoded events that follow them.
    start: Vec<u8>,
    /// Whether those contain the bookmark that ends a streaming list.
    is_list: bool,
    events: mpsc::Receiver<FilteredEvent>,
    feed: Arc<Feed>,
    deadline: Instant,
    /// Whether the client allows bookmarks.
    bookmarks: bool,
    /// Fires at the next bookmark or the deadline. Like the next field it is reused, since creating it for each event
    /// would cost more than the event.
    timer: Pin<Box<Sleep>>,
    shutdown: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The newest revision sent to the client.
    seen: i64,
    encoder: Encoder,
}

impl Stream {
    /// The next chunk: all available events, up to a size limit.
    async fn next(mut self) -> Option<(Result<Bytes, BoxError>, Stream)> {
        let mut out = Vec::new();
        if let Some(first) = self.initial.next() {
            self.encoder.entry(&mut out, Change::Added, &first);
            while out.len() < limits::RESPONSE_CHUNK_BYTES
                && let Some(entry) = self.initial.next()
            {
                self.encoder.entry(&mut out, Change::Added, &entry);
            }
            if self.initial.len() == 0 {
                // Free the allocation, which would otherwise live as long as the watch.
                self.initial = Vec::new().into_iter();
            }
            return Some((Ok(out.into()), self));
        }
        if !self.start.is_empty() {
            if let Some(observation) = self.encoder.ctx.observation.as_ref().filter(|_| self.is_list) {
                observation.listed();
            }
            return Some((Ok(std::mem::take(&mut self.start).into()), self));
        }
        let seen = tokio::select! {
            biased;
            // Without more events the cache has dropped this watcher: the stream ends and the client resumes from the
            // last revision it has seen.
            seen = self.events.recv() => Some(seen?),
            () = &mut self.shutdown => return None,
            () = &mut self.timer => None,
        };
        let Some(seen) = seen else {
            if !self.bookmarks {
                return None;
            }
            // All events up to the feed's progress are already queued: drain them, then send the bookmark.
            let reached = self.encoder.resource.stored.cache.reached(self.feed.progress());
            while let Ok(seen) = self.events.try_recv() {
                self.take(&mut out, seen);
            }
            self.seen = self.seen.max(reached);
            self.encoder.bookmark(&mut out, self.seen, false);
            let left = self.deadline.saturating_duration_since(Instant::now());
            self.bookmarks = left > LAST_BOOKMARK;
            let next = if self.bookmarks { Instant::now() + next_bookmark(left) } else { self.deadline };
            self.timer.as_mut().reset(next);
            return Some((Ok(out.into()), self));
        };
        self.take(&mut out, seen);
        // The queued events are probably about as large as this one.
        out.reserve((self.events.len() * out.len()).min(limits::RESPONSE_CHUNK_BYTES));
        while out.len() < limits::RESPONSE_CHUNK_BYTES {
            let Ok(seen) = self.events.try_recv() else { break };
            self.take(&mut out, seen);
        }
        Some((Ok(out.into()), self))
    }

    fn take(&mut self, out: &mut Vec<u8>, (change, event): FilteredEvent) {
        self.encoder.event(out, change, &event);
        self.seen = self.seen.max(event.revision);
    }
}

/// Turns changes into frames of the watch's media type.
#[derive(Clone)]
struct Encoder {
    ctx: Arc<Ctx>,
    resource: Arc<Resource>,
    accept: Accept,
    envelope: Envelope,
    /// Only the first Table of a watch has column definitions.
    has_sent_columns: Cell<bool>,
    /// When the watch began; the ages in table rows advance from then on.
    started: Instant,
}

impl Encoder {
    fn response(&self, body: Body) -> http::Response<Body> {
        respond::with_body(200, negotiate::watch_content_type(self.accept.media), body)
    }

    fn is_stored(&self, media: Media) -> bool {
        respond::is_stored(&self.accept, &self.resource, media)
    }

    /// The cached encoding of an object, if it is in the format that the client wants.
    fn stored(&self, entry: &Entry) -> Option<Bytes> {
        if self.is_stored(Media::Protobuf) {
            return Some(entry.proto(&self.resource.stored.form.schema));
        }
        self.is_stored(Media::Json).then(|| entry.json.bytes())
    }

    fn event(&self, out: &mut Vec<u8>, change: Change, event: &crate::cache::Event) {
        match (change, &event.now) {
            (Change::Deleted, _) if self.is_stored(Media::Json) => {
                self.raw(out, change.name(), &event.gone())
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
        match (self.stored(entry).as_deref(), self.accept.media) {
            (Some(message), Media::Protobuf) => self.envelope.event(out, change.name(), message),
            (Some(json), _) => self.raw(out, change.name(), json),
            (None, _) => self.value(out, change.name(), entry.object()),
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
                let revision = object["metadata"]["resourceVersion"].clone();
                let now = self.ctx.now + self.started.elapsed();
                let row = table::row(&self.ctx, &self.resource, object, version, now);
                self.table(row, json!({"resourceVersion": revision}), version)
            }
        };
        self.frame(out, name, &shown);
    }

    fn table(&self, row: Value, metadata: Value, version: &str) -> Value {
        let mut table = table::table(&self.resource, vec![row], metadata, version);
        if self.has_sent_columns.replace(true) {
            table["columnDefinitions"] = Value::Null;
        }
        table
    }

    fn frame(&self, out: &mut Vec<u8>, name: &str, object: &Value) {
        if self.accept.media == Media::Protobuf {
            frame::event(out, name, &respond::encode_proto(object, &self.resource));
        } else {
            self.raw(out, name, &respond::encode_json(object, &self.resource));
        }
    }

    fn bookmark(&self, out: &mut Vec<u8>, revision: i64, initial_end: bool) {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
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
