//! The JSON of an object, in which the resourceVersion can be set without encoding it again.
//!
//! A compact JSON response copies this text unchanged from the watch cache. Its layout therefore differs from
//! upstream's: the keys after `metadata` are sorted, and HTML characters are not escaped. Indented JSON and all other
//! responses have upstream's layout.

use bytes::{Buf as _, Bytes};
use isopod_api::Value;
use isopod_api::codec::outline;
use isopod_api::value::write_text;
use isopod_api::view::View;
use isopod_api::view::meta::ObjectMeta;

use super::encoded::Encoded;
use crate::type_meta;

/// JSON of an object without its resourceVersion, which is known only once the store has written it.
#[derive(Debug, Clone)]
pub struct Template {
    bytes: Bytes,
    /// The offset at which `"resourceVersion":"N"` is inserted: directly after `"metadata":{`.
    revision_at: usize,
    /// Length of `{"kind":…,"apiVersion":…,`, which items of a list leave out.
    head: usize,
}

/// An initial capacity that fits most objects. A template lives only as long as its write.
const INITIAL_CAPACITY_BYTES: usize = 4096;

const REVISION_KEY: &[u8] = b"\"resourceVersion\":\"";

impl Template {
    /// Serializes an object in the order kind, apiVersion, metadata, everything else.
    pub fn new(object: &Value) -> Template {
        let mut out = Vec::with_capacity(INITIAL_CAPACITY_BYTES);
        out.extend_from_slice(b"{\"kind\":");
        write_text(&mut out, type_meta::kind(object));
        out.extend_from_slice(b",\"apiVersion\":");
        write_text(&mut out, type_meta::api_version(object));
        out.push(b',');
        let head = out.len();
        out.extend_from_slice(b"\"metadata\":{");
        let revision_at = out.len();
        for (key, value) in object.metadata().json().as_object().into_iter().flatten() {
            if key != ObjectMeta::RESOURCE_VERSION.name() {
                out.push(b',');
                write_pair(&mut out, key, value);
            }
        }
        out.push(b'}');
        for (key, value) in object.as_object().into_iter().flatten() {
            if !matches!(key.as_str(), "kind" | "apiVersion" | "metadata") {
                out.push(b',');
                write_pair(&mut out, key, value);
            }
        }
        out.push(b'}');
        Template { bytes: out.into(), revision_at, head }
    }

    /// The complete JSON at a revision.
    pub fn at(&self, revision: i64) -> Json {
        let digits = revision.to_string();
        let mut out = Vec::with_capacity(self.bytes.len() + REVISION_KEY.len() + digits.len() + 1);
        out.extend_from_slice(&self.bytes[..self.revision_at]);
        out.extend_from_slice(REVISION_KEY);
        out.extend_from_slice(digits.as_bytes());
        out.push(b'"');
        out.extend_from_slice(&self.bytes[self.revision_at..]);
        Json {
            text: Encoded::plain(out.into()),
            revision_at: (self.revision_at + REVISION_KEY.len()) as u32,
            revision_len: digits.len() as u32,
            head: self.head as u32,
        }
    }
}

fn write_pair(out: &mut Vec<u8>, key: &str, value: &Value) {
    write_text(out, key);
    out.push(b':');
    value.write(out);
}

/// The pre-encoded JSON of an object, with the position of its resourceVersion.
#[derive(Debug, Clone)]
pub struct Json {
    pub(super) text: Encoded,
    revision_at: u32,
    revision_len: u32,
    head: u32,
}

impl Json {
    /// The whole object. This may have to unpack it.
    pub fn bytes(&self) -> Bytes {
        self.text.bytes()
    }

    /// The length of [`Json::bytes`].
    pub fn size(&self) -> usize {
        self.text.size()
    }

    /// The object as a value.
    pub fn value(&self) -> Value {
        Value::from_json(&self.bytes()).expect("the cache serialised this itself")
    }

    /// The JSON after kind and apiVersion, which list items omit, including the closing brace.
    pub fn untyped(&self) -> Bytes {
        let mut bytes = self.bytes();
        bytes.advance(self.head as usize);
        bytes
    }

    /// The same object with another resourceVersion.
    pub fn with_revision(&self, revision: i64) -> Bytes {
        let (bytes, at) = (self.bytes(), self.revision_at as usize);
        [&bytes[..at], revision.to_string().as_bytes(), &bytes[at + self.revision_len as usize..]]
            .concat()
            .into()
    }
}

/// Decodes the JSON of a cached object without its `managedFields`, which take half of the time.
pub(super) fn unmanaged(json: &[u8]) -> Value {
    let text = str::from_utf8(json).expect("the cache serialised this itself");
    Value::from_json(outline::without_managed_fields(text).as_bytes())
        .expect("a value was replaced by another")
}
