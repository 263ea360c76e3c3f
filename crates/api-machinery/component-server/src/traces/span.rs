//! Tracers, spans and the current span of a task.
//!
//! A span is in one of three states: off (no tracer), unsampled (its context is propagated, so that other processes do
//! not sample a part of the trace), or recorded.

use std::fmt::{self, Display};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::Either;
use http::HeaderMap;
use isopod_client::Clock;
use tokio::sync::mpsc;

use crate::traces::config::Config;
use crate::traces::context::SpanContext;
use crate::traces::export;
use crate::traces::otlp::{self, KeyValue, Kind, bounded};

/// The most events of one span, as in OpenTelemetry's SDK. A write repeats its events at each conflict.
const EVENTS_MAX: usize = 128;

tokio::task_local! {
    static CURRENT: Option<Parent>;
}

/// Starts the traces of one component. The default one is off.
#[derive(Clone, Default)]
pub struct Tracer(Option<Arc<Recorder>>);

struct Recorder {
    rate_per_million: u32,
    clock: Arc<dyn Clock>,
    finished: mpsc::Sender<otlp::Span>,
}

/// What a span passes to its children.
#[derive(Clone)]
struct Parent {
    recorder: Arc<Recorder>,
    context: SpanContext,
    /// The events of a recorded span.
    events: Option<Arc<Mutex<Vec<otlp::Event>>>>,
}

/// An operation in a trace, which ends when this is dropped. The default one is off.
#[derive(Default)]
pub struct Span(Option<Box<Active>>);

struct Active {
    own: Parent,
    /// `None` if the trace is not sampled.
    record: Option<otlp::Span>,
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_on() { "Tracer(on)" } else { "Tracer(off)" })
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Span").field(&self.0.as_ref().map(|active| &active.own.context)).finish()
    }
}

impl Tracer {
    /// Starts exporting, if there is a configuration. `resource` describes the component, beginning with
    /// `service.name`.
    pub fn start(config: Option<&Config>, resource: &[(&str, &str)], clock: &Arc<dyn Clock>) -> Tracer {
        let Some(config) = config else { return Tracer::default() };
        let attributes = resource.iter().map(|(key, value)| KeyValue::text(key, value)).collect();
        let finished = export::start(config, otlp::Resource { attributes });
        Tracer::new(config.rate_per_million(), Arc::clone(clock), finished)
    }

    pub(crate) fn new(
        rate_per_million: u32,
        clock: Arc<dyn Clock>,
        finished: mpsc::Sender<otlp::Span>,
    ) -> Tracer {
        Tracer(Some(Arc::new(Recorder { rate_per_million, clock, finished })))
    }

    /// Whether tracing is configured.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a trace, which is sampled at the configured rate.
    pub fn root(&self, kind: Kind, name: impl Display) -> Span {
        let Some(recorder) = &self.0 else { return Span::default() };
        let context = SpanContext::root(rand::random::<u128>().max(1), span_id(), recorder.rate_per_million);
        Span::start(Parent { recorder: Arc::clone(recorder), context, events: None }, None, kind, &name)
    }

    /// Continues the trace of another process, which has decided whether it is sampled.
    pub(crate) fn below(&self, context: SpanContext, kind: Kind, name: &dyn Display) -> Span {
        let Some(recorder) = &self.0 else { return Span::default() };
        Parent { recorder: Arc::clone(recorder), context, events: None }.child(kind, name)
    }
}

fn span_id() -> u64 {
    rand::random::<u64>().max(1)
}

impl Recorder {
    fn now_nanos(&self) -> u64 {
        self.clock.now().as_nanosecond().try_into().unwrap_or(0)
    }
}

impl Parent {
    fn event(&self, name: &'static str) {
        if let Some(Ok(mut events)) = self.events.as_ref().map(|events| events.lock())
            && events.len() < EVENTS_MAX
        {
            events.push(otlp::Event { time_unix_nano: self.recorder.now_nanos(), name: name.to_owned() });
        }
    }

    fn child(&self, kind: Kind, name: &dyn Display) -> Span {
        let mut own = self.clone();
        own.context.span_id = span_id();
        Span::start(own, Some(self.context.span_id), kind, name)
    }
}

impl Span {
    fn start(mut own: Parent, parent_id: Option<u64>, kind: Kind, name: &dyn Display) -> Span {
        own.events = own.context.sampled.then(Arc::default);
        let context = &own.context;
        let state = context.state.as_ref().and_then(|state| state.to_str().ok());
        let record = context.sampled.then(|| otlp::Span {
            trace_id: context.trace_id.to_be_bytes().to_vec(),
            span_id: context.span_id.to_be_bytes().to_vec(),
            trace_state: state.filter(|s| s.len() <= otlp::TEXT_BYTES_MAX).unwrap_or_default().to_owned(),
            parent_span_id: parent_id.map(|id| id.to_be_bytes().to_vec()).unwrap_or_default(),
            name: bounded(&name.to_string()),
            kind: kind.into(),
            start_time_unix_nano: own.recorder.now_nanos(),
            ..otlp::Span::default()
        });
        Span(Some(Box::new(Active { own, record })))
    }

    /// Starts a child of the current span. It is off if there is none.
    pub fn nested(kind: Kind, name: impl Display) -> Span {
        let child = CURRENT.try_with(|current| current.as_ref().map(|parent| parent.child(kind, &name)));
        child.ok().flatten().unwrap_or_default()
    }

    /// Adds an event to the current span, if there is one.
    pub fn current_event(name: &'static str) {
        let _ = CURRENT.try_with(|current| current.as_ref().map(|parent| parent.event(name)));
    }

    /// Adds an event.
    pub fn event(&self, name: &'static str) {
        if let Some(active) = &self.0 {
            active.own.event(name);
        }
    }

    /// Starts a child within the component.
    pub fn child(&self, name: &str) -> Span {
        self.0.as_ref().map_or_else(Span::default, |active| active.own.child(Kind::Internal, &name))
    }

    /// Makes this the current span while `work` runs. Tasks that `work` spawns do not inherit it.
    ///
    /// A span that is off hides the current one, so a component that is called in-process adds nothing to its caller's
    /// traces.
    pub fn scope<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        match &self.0 {
            None if CURRENT.try_with(|_| ()).is_err() => Either::Left(work),
            active => Either::Right(CURRENT.scope(active.as_ref().map(|active| active.own.clone()), work)),
        }
    }

    /// Whether there is a context to propagate.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the span will be exported.
    pub fn is_recorded(&self) -> bool {
        self.0.as_ref().is_some_and(|active| active.record.is_some())
    }

    /// Makes this span the parent of the spans of a request's receiver.
    pub fn inject(&self, headers: &mut HeaderMap) {
        if let Some(active) = &self.0 {
            active.own.context.inject(headers);
        }
    }

    fn record(&mut self) -> Option<&mut otlp::Span> {
        self.0.as_mut()?.record.as_mut()
    }

    /// Adds an attribute, which is formatted only if the span is recorded.
    pub fn text(&mut self, key: &str, value: impl Display) -> &mut Span {
        if let Some(record) = self.record() {
            record.attributes.push(KeyValue::text(key, &value.to_string()));
        }
        self
    }

    /// Adds a numeric attribute.
    pub fn integer(&mut self, key: &str, value: i64) -> &mut Span {
        if let Some(record) = self.record() {
            record.attributes.push(KeyValue::integer(key, value));
        }
        self
    }

    /// Marks the operation as failed.
    pub fn fail(&mut self, message: impl Display) {
        if let Some(record) = self.record() {
            let message = bounded(&message.to_string());
            record.status = Some(otlp::Status { message, code: otlp::STATUS_ERROR });
        }
    }

    /// Moves the start back, for an operation that began before it was known whether to sample it.
    pub fn backdate(&mut self, by: Duration) {
        if let Some(record) = self.record() {
            let nanos = by.as_nanos().try_into().unwrap_or(u64::MAX);
            record.start_time_unix_nano = record.start_time_unix_nano.saturating_sub(nanos);
        }
    }

    pub(crate) fn link(&mut self, to: &SpanContext) {
        if let Some(record) = self.record() {
            let (trace_id, span_id) = (to.trace_id.to_be_bytes().to_vec(), to.span_id.to_be_bytes().to_vec());
            record.links.push(otlp::Link { trace_id, span_id });
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        let Some(mut record) = self.record.take() else { return };
        if let Some(Ok(mut events)) = self.own.events.as_ref().map(|events| events.lock()) {
            record.events = std::mem::take(&mut *events);
        }
        let recorder = &self.own.recorder;
        // The wall clock may have been set back.
        record.end_time_unix_nano = recorder.now_nanos().max(record.start_time_unix_nano);
        if recorder.finished.try_send(record).is_err() {
            tracing::debug!("trace export queue is full, dropping a span");
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_client::SystemClock;

    use super::*;
    use crate::traces::config::MILLION;

    #[tokio::test]
    async fn spans_nest_under_the_current_span_and_drop_when_the_queue_is_full() {
        let (sender, mut finished) = mpsc::channel(2);
        let tracer = Tracer::new(MILLION, Arc::new(SystemClock), sender);
        let root = tracer.root(Kind::Internal, "root");
        root.scope(async { Span::nested(Kind::Client, "call").fail("é".repeat(1000)) }).await;
        assert!(!Span::nested(Kind::Client, "outside").is_on());
        let callee = async { Span::default().scope(async { Span::nested(Kind::Client, "hidden") }).await };
        assert!(!root.scope(callee).await.is_on());
        drop(root);
        drop(tracer.root(Kind::Internal, "dropped"));
        let (call, root) = (finished.try_recv().unwrap(), finished.try_recv().unwrap());
        assert_eq!((&call.trace_id, &call.parent_span_id), (&root.trace_id, &root.span_id));
        assert!(root.parent_span_id.is_empty() && root.end_time_unix_nano >= root.start_time_unix_nano);
        assert_eq!(call.status.unwrap().message.len(), otlp::TEXT_BYTES_MAX);
        assert!(finished.try_recv().is_err());
    }

    #[tokio::test]
    async fn events_belong_to_their_span_and_are_bounded() {
        let (sender, mut finished) = mpsc::channel(2);
        let root = Tracer::new(MILLION, Arc::new(SystemClock), sender).root(Kind::Internal, "root");
        root.scope(async {
            Span::current_event("first");
            let child = Span::nested(Kind::Internal, "child");
            (0..=EVENTS_MAX).for_each(|_| child.event("retry"));
        })
        .await;
        Span::current_event("outside");
        root.event("last");
        drop(root);
        assert_eq!(finished.try_recv().unwrap().events.len(), EVENTS_MAX);
        let names: Vec<_> = finished.try_recv().unwrap().events.into_iter().map(|event| event.name).collect();
        assert_eq!(names, ["first", "last"]);
    }

    #[test]
    fn an_unsampled_span_is_propagated_and_not_exported() {
        let (sender, mut finished) = mpsc::channel(2);
        let mut headers = HeaderMap::new();
        Tracer::default().root(Kind::Internal, "off").inject(&mut headers);
        assert!(headers.is_empty());
        let tracer = Tracer::new(0, Arc::new(SystemClock), sender);
        tracer.root(Kind::Internal, "root").child("child").inject(&mut headers);
        assert!(!SpanContext::extract(&headers).unwrap().sampled);
        assert!(finished.try_recv().is_err());
    }
}
