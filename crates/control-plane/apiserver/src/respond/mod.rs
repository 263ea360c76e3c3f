//! Builds responses: statuses, objects and lists.

mod gzip;
mod list;
mod producer;

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use isopod_api::codec::proto::frame::Envelope;
use isopod_api::codec::{ordered, proto};
use isopod_api::object::api_version;
use isopod_api::schema::Schema;
use isopod_api::shared::{ResponseSlot, SharedQueue};
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::meta::{self, ListMeta};
use isopod_api::{Value, json, yaml};
use isopod_component_server::query::query_pairs;
use isopod_component_server::traces::{Kind, Span};

use crate::body::Body;
use crate::cache::{Entry, Json};
use crate::context::Ctx;
use crate::negotiate::{self, Accept, Media, Target};
use crate::registry::Resource;
use crate::registry::storage::{ResponseFormat, WrittenObject};
use crate::table::{self, RowObject};
use crate::type_meta;

pub(crate) use gzip::{compressed, compressed_events};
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

/// Compact JSON of a document that has no schema, with the keys of its objects in the given order.
pub(crate) fn json_in_order(value: &Value, keys: &[&str]) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| json_in_order(item, keys)).collect();
            format!("[{}]", items.join(","))
        }
        Value::Object(map) => {
            let mut members: Vec<_> = map.iter().collect();
            members.sort_by_key(|(key, _)| {
                keys.iter().position(|known| *known == key.as_str()).unwrap_or(keys.len())
            });
            let member = |(key, value): (&isopod_api::Text, &Value)| {
                format!("{}:{}", Value::String(key.clone()), json_in_order(value, keys))
            };
            format!("{{{}}}", members.into_iter().map(member).collect::<Vec<_>>().join(","))
        }
        scalar => scalar.to_string(),
    }
}

/// A built-in kind that is no object, such as a discovery document, in the format that the client accepts.
pub(crate) fn document(ctx: &Ctx, value: &Value) -> HandlerResult {
    let accept = indented(ctx, negotiate::document(&ctx.parts.headers)?);
    let response = with_body(200, accept.media.as_str(), Body::empty());
    Ok(compressed(response, encode_built_in(value, &accept), accept.gzip))
}

/// A `Status` response in the accepted format, falling back to indented JSON as upstream does.
pub(crate) fn status(headers: &http::HeaderMap, status: &Status) -> Response<Body> {
    status_for(headers, None, status)
}

/// The same for a request whose query may ask for indentation.
pub(crate) fn status_for(headers: &http::HeaderMap, query: Option<&str>, status: &Status) -> Response<Body> {
    status_value(headers, query, status, &status.to_value())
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
    meta::Status::of_mut(&mut value).metadata_mut().set(ListMeta::CONTINUE, token);
    status_value(headers, None, &failure, &value)
}

fn status_value(
    headers: &http::HeaderMap,
    query: Option<&str>,
    status: &Status,
    value: &Value,
) -> Response<Body> {
    let mut accept = negotiate::document(headers).unwrap_or(Accept { pretty: true, ..Accept::default() });
    let mut parameters = query_pairs(query.filter(|query| query.contains("pretty")).unwrap_or_default());
    let pretty = parameters.find(|(key, _)| key == "pretty").map(|(_, text)| text).unwrap_or_default();
    accept.pretty |= wants_indentation(headers, &pretty);
    let body = encode_built_in(value, &accept);
    let mut response = with_body(status.code, accept.media.as_str(), Body::full(body));
    if status.retry_after_seconds > 0 {
        response.headers_mut().insert(header::RETRY_AFTER, status.retry_after_seconds.into());
    }
    response
}

/// Schema of a type of `meta/v1`.
pub(crate) fn meta_schema(kind: &str) -> &'static Schema {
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
            ResponseObject::Entry(entry) => Some(entry.json()),
            ResponseObject::Written(WrittenObject::Json(json)) => Some(json),
            ResponseObject::Written(_) | ResponseObject::Value(_) => None,
        }
    }

    /// The same in protobuf, without envelope.
    fn message(&self, schema: &Schema) -> Option<Bytes> {
        match self {
            ResponseObject::Entry(entry) => Some(entry.proto(schema)),
            ResponseObject::Written(WrittenObject::Protobuf(message)) => Some(message.bytes.clone()),
            ResponseObject::Written(_) | ResponseObject::Value(_) => None,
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

/// Adds the indentation that the query or the user agent asks for.
pub(crate) fn indented(ctx: &Ctx, mut accept: Accept) -> Accept {
    accept.pretty |= wants_indentation(&ctx.parts.headers, ctx.query.get("pretty"));
    accept
}

/// `pretty` is the value of that query parameter; without one, programs whose output people read get indentation.
fn wants_indentation(headers: &http::HeaderMap, pretty: &str) -> bool {
    if !pretty.is_empty() {
        return isopod_api::boolean::parse_bool(pretty) == Some(true);
    }
    let agent = headers.get(header::USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default();
    ["curl", "Wget", "Mozilla/5.0"].iter().any(|name| agent.starts_with(name.as_bytes()))
}

/// Whether the client wants whole objects in the storage version and this media type, so that cached bytes can be
/// copied.
pub(crate) fn is_stored(accept: &Accept, resource: &Resource, media: Media) -> bool {
    accept.media == media
        && accept.target == Target::Object
        && resource.is_storage_version()
        && !(media == Media::Json && is_compared_as_bytes(resource))
}

/// The queue of a client in this process, if the objects that it asks for are those of the cache.
pub(crate) fn handover(ctx: &Ctx, accept: &Accept, resource: &Resource) -> Option<SharedQueue> {
    ctx.parts.extensions.get().filter(|_| is_stored(accept, resource, Media::Json)).cloned()
}

/// Where a client in this process takes the object of the response, if it asks for that whole and as JSON.
fn slot<'c>(ctx: &'c Ctx, accept: &Accept) -> Option<&'c ResponseSlot> {
    ctx.parts.extensions.get().filter(|_| accept.media == Media::Json && accept.target == Target::Object)
}

/// Whether Go clients compare the JSON of this kind byte by byte with their own.
fn is_compared_as_bytes(resource: &Resource) -> bool {
    &*resource.form.kind == "ControllerRevision"
}

/// The protobuf envelope to put around a cached object.
pub(crate) fn envelope(resource: &Resource) -> Envelope {
    Envelope::new(&resource.api_version(), &resource.form.kind)
}

/// Whether an object can be sent as its cached bytes in this media type, with nothing reading its fields.
fn is_copied(ctx: &Ctx, accept: &Accept, resource: &Resource, media: Media) -> bool {
    let audited = ctx.audit.as_ref().is_some_and(|record| record.wants_response());
    is_stored(accept, resource, media) && !audited && !(media == Media::Json && accept.pretty)
}

/// The form in which [`object`] will need an object that is written. Fails if no response is acceptable, which must be
/// known before the write.
pub(crate) fn response_format(ctx: &Ctx, resource: &Resource) -> Result<ResponseFormat, Status> {
    let accept = accept_of(ctx, resource)?;
    RowObject::of(ctx, &accept.target)?;
    Ok(if is_copied(ctx, &accept, resource, Media::Json) && slot(ctx, &accept).is_none() {
        ResponseFormat::Json
    } else if is_copied(ctx, &accept, resource, Media::Protobuf) {
        ResponseFormat::Protobuf
    } else {
        ResponseFormat::Value
    })
}

/// The name in the JSON of an object.
fn name_in(json: &[u8]) -> String {
    let mut fields = isopod_api::codec::outline::metadata(str::from_utf8(json).unwrap_or_default());
    let name = fields.find_map(|(field, value)| (field == ObjectMeta::NAME.name()).then_some(value));
    name.and_then(|name| serde_json::from_str(name).ok()).unwrap_or_default()
}

/// An object in the form the client accepts.
pub(crate) fn object(ctx: &Ctx, resource: &Resource, code: u16, shown: ResponseObject) -> HandlerResult {
    let accept = accept_of(ctx, resource)?;
    Span::current_event("About to write a response");
    let mut span = Span::nested(Kind::Internal, "SerializeObject");
    span.text("mediaType", accept.media.as_str());
    let is_copied = |media| is_copied(ctx, &accept, resource, media);
    if let Some(json) = is_copied(Media::Json).then(|| shown.json()).flatten() {
        let json = json.bytes();
        ctx.audit.iter().for_each(|record| record.response_name(|| name_in(&json)));
        return Ok(with_body(code, "application/json", Body::full([&json[..], b"\n"].concat())));
    }
    if let Some(message) =
        is_copied(Media::Protobuf).then(|| shown.message(&resource.stored.form.schema)).flatten()
    {
        if let (Some(record), ResponseObject::Written(WrittenObject::Protobuf(written))) =
            (&ctx.audit, &shown)
        {
            record.response_name(|| written.metadata_only().metadata().name().to_owned());
        }
        let document = envelope(resource).wrap(&message);
        return Ok(compressed(
            with_body(code, accept.media.as_str(), Body::empty()),
            document.into(),
            accept.gzip,
        ));
    }
    let value = resource.to_version(shown.into_value());
    ctx.audit_response(&value);
    if let Some(slot) = slot(ctx, &accept) {
        slot.put(value);
        return Ok(with_body(code, "application/json", Body::empty()));
    }
    let value = match &accept.target {
        Target::Object => value,
        Target::Table(version) => {
            table::single(RowObject::of(ctx, &accept.target)?, resource, value, version, ctx.now)
        }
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
    let bytes = encode(value, accept, &resource.form.schema);
    compressed(with_body(code, accept.media.as_str(), Body::Full(None)), bytes, accept.gzip)
}

/// Serializes a value of a built-in kind.
pub(crate) fn encode_built_in(value: &Value, accept: &Accept) -> Bytes {
    encode(value, accept, meta_schema("PartialObjectMetadata"))
}

/// Serializes a value by the schema of its kind, or by `fallback` if that is not built in.
fn encode(value: &Value, accept: &Accept, fallback: &Schema) -> Bytes {
    match accept.media {
        Media::Json if accept.pretty => ordered::indent(&ordered::to_json(value), 0).into(),
        Media::Json => {
            let mut line = ordered::to_json(value);
            line.push(b'\n');
            line.into()
        }
        Media::Yaml => yaml::to_string(value).into(),
        Media::Protobuf => encode_proto(value, fallback).into(),
    }
}

/// Protobuf with its envelope, whatever kind of the API the value is.
pub(crate) fn encode_proto(value: &Value, fallback: &Schema) -> Vec<u8> {
    proto::encode_object(schema_of(value).unwrap_or(fallback), value)
}

/// The schema of a value's kind, if that is built in.
fn schema_of(value: &Value) -> Option<&'static Schema> {
    let (group, version) = isopod_api::object::split_api_version(type_meta::api_version(value));
    Some(&isopod_api::facts::builtin().kind(group, version, type_meta::kind(value))?.schema)
}

/// Metadata alone.
pub(crate) fn partial_metadata(value: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": api_version("meta.k8s.io", version),
        "metadata": value.metadata().if_set().cloned().unwrap_or_default(),
    })
}
