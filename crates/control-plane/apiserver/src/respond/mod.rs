//! Builds responses: statuses, objects and lists.

mod gzip;
mod list;
mod producer;

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use isopod_api::codec::proto::frame::Envelope;
use isopod_api::codec::{self, proto};
use isopod_api::object::api_version;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_traces::{Kind, Span};

use crate::body::Body;
use crate::cache::{Entry, Json};
use crate::context::Ctx;
use crate::negotiate::{self, Accept, Media, Target};
use crate::registry::Resource;
use crate::registry::storage::{ResponseFormat, WrittenObject};
use crate::table;

pub(crate) use gzip::compressed;
pub(crate) use list::list;

/// A response, or the error to send instead.
pub(crate) type HandlerResult = Result<Response<Body>, Status>;

/// A response with a body of one media type.
pub(crate) fn with_body(code: u16, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// A plain text response.
pub(crate) fn text(code: u16, text: impl Into<String>) -> Response<Body> {
    let mut response = with_body(code, "text/plain; charset=utf-8", Body::full(text.into()));
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

/// A JSON response.
pub(crate) fn json_value(code: u16, value: &Value) -> Response<Body> {
    with_body(code, "application/json", Body::full(value.to_json()))
}

/// A `Status` response in the accepted format, falling back to JSON.
pub(crate) fn status(headers: &http::HeaderMap, status: &Status) -> Response<Body> {
    status_value(headers, status, status.to_value())
}

/// The error for an expired continue token, with a new token that lists the rest at the latest revision.
pub(crate) fn expired_page(headers: &http::HeaderMap, token: &str) -> Response<Body> {
    let failure = Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list \
         without the continue parameter, or use the continue token in this response to retrieve the remainder of the \
         results. Continuing with the provided token results in an inconsistent list - objects that were created, \
         modified, or deleted between the time the first chunk was returned and now may show up in the list.",
    );
    let mut value = failure.to_value();
    value["metadata"]["continue"] = token.into();
    status_value(headers, &failure, value)
}

fn status_value(headers: &http::HeaderMap, status: &Status, value: Value) -> Response<Body> {
    let media = negotiate::objects(headers).map_or(Media::Json, |a| a.media);
    let body = match media {
        Media::Json => value.to_json(),
        Media::Yaml => codec::encode(&value, media, meta_schema("Status")),
        Media::Protobuf => proto::encode_as(meta_schema("Status"), "v1", "Status", &value),
    };
    let mut response = with_body(status.code, media.as_str(), Body::full(body));
    if status.retry_after_seconds > 0 {
        response.headers_mut().insert(header::RETRY_AFTER, status.retry_after_seconds.into());
    }
    response
}

/// Schema of a type of `meta/v1`.
pub(crate) fn meta_schema(kind: &str) -> &'static isopod_api::schema::Schema {
    let facts = isopod_api::facts::builtin();
    &facts.kind("meta.k8s.io", "v1", kind).expect("the kinds of meta/v1 are built in").schema
}

/// One object to be sent, in the storage version of its kind.
pub(crate) enum ResponseObject {
    /// From the cache.
    Entry(Arc<Entry>),
    /// Just written.
    Written(WrittenObject),
    /// Computed for this request.
    Value(Value),
}

impl ResponseObject {
    /// The object as a value.
    pub(crate) fn into_value(self) -> Value {
        match self {
            ResponseObject::Entry(entry) => entry.object(),
            ResponseObject::Written(written) => written.into_value(),
            ResponseObject::Value(value) => value,
        }
    }

    /// Its JSON, if there is one that is ready to send.
    fn json(&self) -> Option<&Json> {
        match self {
            ResponseObject::Entry(entry) => Some(&entry.json),
            ResponseObject::Written(WrittenObject::Json(json)) => Some(json),
            ResponseObject::Written(WrittenObject::Value(_)) | ResponseObject::Value(_) => None,
        }
    }
}

/// Negotiates the response format for objects.
pub(crate) fn accept(ctx: &Ctx) -> Result<Accept, Status> {
    Ok(indented(ctx, negotiate::objects(&ctx.parts.headers)?))
}

/// Negotiates the response format for the objects of a resource.
pub(crate) fn accept_of(ctx: &Ctx, resource: &Resource) -> Result<Accept, Status> {
    match resource.form.definition() {
        Some(_) => Ok(indented(ctx, negotiate::custom_objects(&ctx.parts.headers)?)),
        None => accept(ctx),
    }
}

/// Negotiates the response format where no Table exists.
pub(crate) fn accept_without_tables(ctx: &Ctx) -> Result<Accept, Status> {
    Ok(indented(ctx, negotiate::without_tables(&ctx.parts.headers)?))
}

fn indented(ctx: &Ctx, mut accept: Accept) -> Accept {
    let agent = ctx.header(header::USER_AGENT);
    accept.pretty = match ctx.query.get("pretty") {
        "" => ["curl/", "Wget/", "Mozilla/"].iter().any(|a| agent.starts_with(a)),
        text => isopod_api::boolean::parse_bool(text) == Some(true),
    };
    accept
}

/// Whether the client wants whole objects in the storage version and this media type, so that cached bytes can be
/// copied.
pub(crate) fn is_stored(accept: &Accept, resource: &Resource, media: Media) -> bool {
    accept.media == media
        && accept.target == Target::Object
        && resource.is_storage_version()
        && !(media == Media::Json && is_compared_as_bytes(resource))
}

/// Whether Go clients compare the JSON of this kind byte by byte with their own.
fn is_compared_as_bytes(resource: &Resource) -> bool {
    &*resource.form.kind == "ControllerRevision"
}

/// Compact JSON.
pub(crate) fn encode_json(value: &Value, resource: &Resource) -> Vec<u8> {
    if is_compared_as_bytes(resource) { value.to_go_json() } else { value.to_json() }
}

/// The protobuf envelope to put around a cached object.
pub(crate) fn envelope(resource: &Resource) -> Envelope {
    Envelope::new(&resource.api_version(), &resource.form.kind)
}

/// Whether an object can be sent as its cached bytes in this media type, with nothing reading its fields.
fn is_copied(ctx: &Ctx, accept: &Accept, resource: &Resource, media: Media) -> bool {
    let audited = ctx.audit.as_ref().is_some_and(|record| record.wants_response() || record.lacks_name());
    is_stored(accept, resource, media) && !audited && !(media == Media::Json && accept.pretty)
}

/// The form in which [`object`] will need an object that is written.
pub(crate) fn response_format(ctx: &Ctx, resource: &Resource) -> ResponseFormat {
    let copied = accept_of(ctx, resource).is_ok_and(|accept| is_copied(ctx, &accept, resource, Media::Json));
    if copied { ResponseFormat::Json } else { ResponseFormat::Value }
}

/// An object in the form the client accepts.
pub(crate) fn object(ctx: &Ctx, resource: &Resource, code: u16, shown: ResponseObject) -> HandlerResult {
    let accept = accept_of(ctx, resource)?;
    Span::current_event("About to write a response");
    let mut span = Span::nested(Kind::Internal, "SerializeObject");
    span.text("mediaType", accept.media.as_str());
    let is_copied = |media| is_copied(ctx, &accept, resource, media);
    if let Some(json) = shown.json().filter(|_| is_copied(Media::Json)) {
        return Ok(with_body(code, "application/json", Body::full(json.bytes())));
    }
    if let (ResponseObject::Entry(entry), true) = (&shown, is_copied(Media::Protobuf)) {
        let document = envelope(resource).wrap(&entry.proto(&resource.stored.form.schema));
        return Ok(compressed(
            with_body(code, accept.media.as_str(), Body::empty()),
            document.into(),
            accept.gzip,
        ));
    }
    let value = resource.to_version(shown.into_value());
    ctx.audit_response(&value);
    let value = match &accept.target {
        Target::Object => value,
        Target::Table(version) => table::single(ctx, resource, value, version),
        Target::Metadata(version) => partial_metadata(&value, version),
    };
    Ok(value_response(code, &value, &accept, resource))
}

/// A value of the resource's kind (or what it was transformed to) in the media type accepted.
pub(crate) fn value_response(
    code: u16,
    value: &Value,
    accept: &Accept,
    resource: &Resource,
) -> Response<Body> {
    let bytes = encode(value, accept, resource);
    compressed(with_body(code, accept.media.as_str(), Body::Full(None)), bytes, accept.gzip)
}

/// Serializes a value; its schema is found by its own kind.
pub(crate) fn encode(value: &Value, accept: &Accept, resource: &Resource) -> Bytes {
    match accept.media {
        Media::Json if accept.pretty => serde_json::to_vec_pretty(value).expect("values serialise").into(),
        Media::Json => encode_json(value, resource).into(),
        Media::Yaml => codec::encode(value, Media::Yaml, &resource.form.schema).into(),
        Media::Protobuf => encode_proto(value, resource).into(),
    }
}

/// Protobuf with its envelope, whatever kind of the API the value is.
pub(crate) fn encode_proto(value: &Value, resource: &Resource) -> Vec<u8> {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let (group, version) = isopod_api::object::split_api_version(api_version);
    match isopod_api::facts::builtin().kind(group, version, kind) {
        Some(facts) => proto::encode_as(&facts.schema, api_version, kind, value),
        None => proto::encode_object(&resource.form.schema, value),
    }
}

/// Metadata alone.
pub(crate) fn partial_metadata(value: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": api_version("meta.k8s.io", version),
        "metadata": value.get("metadata").cloned().unwrap_or_else(|| json!({})),
    })
}
