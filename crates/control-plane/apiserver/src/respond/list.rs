//! List responses. Full objects in the storage version are streamed from the cache, as JSON or protobuf; other lists
//! are built before they are sent.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use isopod_api::codec::proto::encode_message;
use isopod_api::codec::proto::frame::{self, Envelope};
use isopod_api::object::api_version;
use isopod_api::schema::Schema;
use isopod_api::{Value, facts, json};
use isopod_http_connection::SKEW_BYTES;

use super::{HandlerResult, accept_of, gzip, is_stored, partial_metadata, value_response, with_body};
use crate::body::Body;
use crate::cache::Entry;
use crate::context::Ctx;
use crate::limits;
use crate::negotiate::{Accept, Media, Target};
use crate::registry::Resource;
use crate::registry::list::Page;
use crate::table;

/// A list in the form the client accepts.
pub(crate) fn list(ctx: &Ctx, resource: &Resource, page: Page) -> HandlerResult {
    let accept = accept_of(ctx, resource)?;
    let metadata = metadata(&page);
    if let Some(record) = ctx.audit.as_ref().filter(|record| record.wants_response()) {
        record.response_object(&list_value(resource, &page, metadata.clone()));
    }
    if is_stored(&accept, resource, Media::Json) && !accept.pretty {
        return Ok(Chunks::json(resource, page.entries, &metadata).response(&accept));
    }
    if is_stored(&accept, resource, Media::Protobuf)
        && let Some(list) =
            facts::builtin().kind(&resource.facts.group, &resource.facts.version, &resource.form.list_kind)
    {
        return Ok(Chunks::proto(resource, &list.schema, page.entries, metadata).response(&accept));
    }
    let value = match &accept.target {
        Target::Table(version) => table::list(ctx, resource, &page, metadata, version),
        Target::Metadata(version) => {
            let items: Vec<Value> = page
                .entries
                .iter()
                .map(|e| partial_metadata(&resource.to_version(e.object()), version))
                .collect();
            json!({"kind": "PartialObjectMetadataList", "apiVersion": api_version("meta.k8s.io", version),
                "metadata": metadata, "items": items})
        }
        Target::Object => list_value(resource, &page, metadata),
    };
    Ok(value_response(200, &value, &accept, resource))
}

fn metadata(page: &Page) -> Value {
    let mut metadata = json!({"resourceVersion": page.revision.to_string()});
    if !page.continue_token.is_empty() {
        metadata["continue"] = page.continue_token.as_str().into();
    }
    if let Some(remaining) = page.remaining {
        metadata["remainingItemCount"] = remaining.into();
    }
    metadata
}

/// A list as one value.
fn list_value(resource: &Resource, page: &Page, metadata: Value) -> Value {
    let items: Vec<Value> = page
        .entries
        .iter()
        .map(|entry| {
            let mut item = resource.to_version(entry.object());
            if !has_typed_items(resource)
                && let Some(map) = item.as_object_mut()
            {
                map.remove("kind");
                map.remove("apiVersion");
            }
            item
        })
        .collect();
    json!({"kind": resource.form.list_kind, "apiVersion": resource.api_version(),
        "metadata": metadata, "items": items})
}

/// Whether list items carry their kind. Those of custom resources do, since a client cannot infer it from a custom list
/// kind.
fn has_typed_items(resource: &Resource) -> bool {
    resource.form.definition().is_some()
}

/// Maximum framing around an item: its separator or header, and the end of the list.
const ITEM_FRAME_BYTES: usize = 10;

/// How entries become items.
enum Items {
    Json {
        /// They keep their kind.
        typed: bool,
        first: bool,
    },
    Proto(Schema),
}

impl Items {
    /// What is copied of an entry.
    fn of(&self, entry: &Entry) -> Bytes {
        match self {
            Items::Json { typed: true, .. } => entry.json.bytes().slice(1..),
            Items::Json { typed: false, .. } => entry.json.untyped(),
            Items::Proto(schema) => entry.proto(schema),
        }
    }

    /// An upper bound on the length of [`Items::of`], which does not unpack JSON.
    fn size(&self, entry: &Entry) -> usize {
        match self {
            Items::Json { .. } => entry.json.size(),
            Items::Proto(schema) => entry.proto(schema).len(),
        }
    }

    fn write(&mut self, out: &mut Vec<u8>, item: &[u8]) {
        match self {
            Items::Json { first, .. } => {
                out.extend_from_slice(if std::mem::take(first) { b"{" } else { b",{" });
                out.extend_from_slice(item);
            }
            Items::Proto(_) => frame::item(out, item),
        }
    }

    fn end(&self) -> &'static [u8] {
        match self {
            Items::Json { .. } => b"]}\n",
            Items::Proto(_) => Envelope::CLOSE,
        }
    }
}

/// The body of a list that is copied out of the cache.
struct Chunks {
    entries: std::vec::IntoIter<Arc<Entry>>,
    items: Items,
    /// An upper estimate of the total size.
    size: usize,
    /// The chunk being filled; `None` after the last.
    buffer: Option<Vec<u8>>,
}

/// An empty chunk.
fn room(bytes: usize) -> Vec<u8> {
    let mut buffer = Vec::with_capacity((SKEW_BYTES + bytes).min(limits::LIST_CHUNK_BYTES));
    buffer.resize(SKEW_BYTES, 0);
    buffer
}

impl Chunks {
    fn json(resource: &Resource, entries: Vec<Arc<Entry>>, metadata: &Value) -> Chunks {
        let (kind, api_version) = (&resource.form.list_kind, resource.api_version());
        let head =
            format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{metadata},"items":["#);
        Chunks::new(head.as_bytes(), entries, Items::Json { typed: has_typed_items(resource), first: true })
    }

    /// The length comes first, so entries without a cached protobuf encoding are encoded now.
    fn proto(resource: &Resource, list: &Schema, entries: Vec<Arc<Entry>>, metadata: Value) -> Chunks {
        let items = Items::Proto(resource.stored.form.schema.clone());
        let metadata = encode_message(list, &json!({"metadata": metadata}));
        let length: usize = entries.iter().map(|entry| frame::item_len(&items.of(entry))).sum();
        let mut head = Vec::new();
        Envelope::new(&resource.api_version(), &resource.form.list_kind)
            .open(&mut head, metadata.len() + length);
        head.extend_from_slice(&metadata);
        Chunks::new(&head, entries, items)
    }

    fn new(head: &[u8], entries: Vec<Arc<Entry>>, items: Items) -> Chunks {
        let size: usize = entries.iter().map(|entry| items.size(entry) + ITEM_FRAME_BYTES).sum();
        let size = head.len() + size + items.end().len();
        let mut buffer = room(size);
        buffer.extend_from_slice(head);
        Chunks { entries: entries.into_iter(), items, size, buffer: Some(buffer) }
    }

    fn response(mut self, accept: &Accept) -> Response<Body> {
        let response = |body| with_body(200, accept.media.as_str(), body);
        if accept.gzip && self.size >= limits::GZIP_BYTES_MIN {
            gzip::streamed(response(Body::empty()), self)
        } else if SKEW_BYTES + self.size <= limits::LIST_CHUNK_BYTES {
            response(self.next().map_or_else(Body::empty, Body::full))
        } else {
            response(Body::Chunks(Box::new(self)))
        }
    }
}

impl Iterator for Chunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let finished = |buffer: Vec<u8>| Some(Bytes::from(buffer).slice(SKEW_BYTES..));
        let mut buffer = self.buffer.take()?;
        for entry in self.entries.by_ref() {
            let item = &self.items.of(&entry);
            // A chunk that had to grow would be copied once more.
            if buffer.len() + item.len() + ITEM_FRAME_BYTES > buffer.capacity() {
                self.items.write(self.buffer.insert(room(limits::LIST_CHUNK_BYTES)), item);
                return finished(buffer);
            }
            self.items.write(&mut buffer, item);
        }
        buffer.extend_from_slice(self.items.end());
        finished(buffer)
    }
}
