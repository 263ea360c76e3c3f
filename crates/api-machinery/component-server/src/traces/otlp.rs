//! The messages of the OpenTelemetry protocol (`opentelemetry.proto.collector.trace.v1`), with the fields that are sent.

/// The method that takes an [`ExportRequest`].
pub const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// `STATUS_CODE_ERROR`.
pub const STATUS_ERROR: i32 = 2;

/// `SpanKind`: how an operation relates to other processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// Not stated.
    Unspecified = 0,
    /// It stays within the component.
    Internal = 1,
    /// It serves a request.
    Server = 2,
    /// It makes a request.
    Client = 3,
}

/// `ExportTraceServiceRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ExportRequest {
    /// The spans of each source.
    #[prost(message, repeated, tag = "1")]
    pub resource_spans: Vec<ResourceSpans>,
}

/// The spans of one component.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResourceSpans {
    /// The component.
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    /// Its spans.
    #[prost(message, repeated, tag = "2")]
    pub scope_spans: Vec<ScopeSpans>,
}

/// A source of spans.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Resource {
    /// `service.name` and the like.
    #[prost(message, repeated, tag = "1")]
    pub attributes: Vec<KeyValue>,
}

/// The spans of one instrumentation library.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ScopeSpans {
    /// The library.
    #[prost(message, optional, tag = "1")]
    pub scope: Option<Scope>,
    /// Its spans.
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<Span>,
}

/// `InstrumentationScope`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Scope {
    /// The library's name.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// One finished operation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Span {
    /// 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    /// 8 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
    /// The `tracestate` header.
    #[prost(string, tag = "3")]
    pub trace_state: String,
    /// Empty for the first span of a trace.
    #[prost(bytes = "vec", tag = "4")]
    pub parent_span_id: Vec<u8>,
    /// The class of the operation.
    #[prost(string, tag = "5")]
    pub name: String,
    /// A [`Kind`].
    #[prost(enumeration = "Kind", tag = "6")]
    pub kind: i32,
    /// When it started.
    #[prost(fixed64, tag = "7")]
    pub start_time_unix_nano: u64,
    /// When it ended.
    #[prost(fixed64, tag = "8")]
    pub end_time_unix_nano: u64,
    /// Its details.
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<KeyValue>,
    /// What happened during it.
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<Event>,
    /// Related spans of other traces.
    #[prost(message, repeated, tag = "13")]
    pub links: Vec<Link>,
    /// Set if it failed.
    #[prost(message, optional, tag = "15")]
    pub status: Option<Status>,
}

/// A point in time within a span.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Event {
    /// When it happened.
    #[prost(fixed64, tag = "1")]
    pub time_unix_nano: u64,
    /// What happened.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// A reference to a span of another trace.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Link {
    /// 16 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    /// 8 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
}

/// The outcome of an operation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Status {
    /// What failed.
    #[prost(string, tag = "2")]
    pub message: String,
    /// [`STATUS_ERROR`] for a failure.
    #[prost(int32, tag = "3")]
    pub code: i32,
}

/// An attribute.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    /// Its name.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Its value.
    #[prost(message, optional, tag = "2")]
    pub value: Option<AnyValue>,
}

/// The value of an attribute. One field is set.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AnyValue {
    /// A text.
    #[prost(string, optional, tag = "1")]
    pub string_value: Option<String>,
    /// An integer.
    #[prost(int64, optional, tag = "3")]
    pub int_value: Option<i64>,
}

/// Clients choose some names and values, so this bounds the queue's memory and keeps a batch below the 4 MiB that
/// collectors accept.
pub(crate) const TEXT_BYTES_MAX: usize = 512;

/// Shortens a text to the size that is exported.
pub(crate) fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

impl KeyValue {
    pub(crate) fn text(key: &str, value: &str) -> KeyValue {
        let value = AnyValue { string_value: Some(bounded(value)), int_value: None };
        KeyValue { key: key.to_owned(), value: Some(value) }
    }

    pub(crate) fn integer(key: &str, value: i64) -> KeyValue {
        KeyValue { key: key.to_owned(), value: Some(AnyValue { string_value: None, int_value: Some(value) }) }
    }
}
