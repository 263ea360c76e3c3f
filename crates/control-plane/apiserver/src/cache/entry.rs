//! Cached objects and watch events.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use isopod_api::codec::proto::encode_message;
use isopod_api::schema::Schema;
use isopod_api::value::write_text;
use isopod_api::{Map, Text, Value};

use super::ordered::Keyed;
use crate::registry::Form;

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
const BYTES_USUAL: usize = 4096;

const REVISION_KEY: &[u8] = b"\"resourceVersion\":\"";

impl Template {
    /// Serializes an object in the order kind, apiVersion, metadata, everything else.
    pub fn new(object: &Value) -> Template {
        let mut out = Vec::with_capacity(BYTES_USUAL);
        let text = |key: &str| object[key].as_str().unwrap_or_default();
        out.extend_from_slice(b"{\"kind\":");
        write_text(&mut out, text("kind"));
        out.extend_from_slice(b",\"apiVersion\":");
        write_text(&mut out, text("apiVersion"));
        out.push(b',');
        let head = out.len();
        out.extend_from_slice(b"\"metadata\":{");
        let revision_at = out.len();
        for (key, value) in object.get("metadata").and_then(Value::as_object).into_iter().flatten() {
            if key != "resourceVersion" {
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
            bytes: out.into(),
            revision_at: self.revision_at + REVISION_KEY.len(),
            revision_len: digits.len(),
            head: self.head,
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
    bytes: Bytes,
    revision_at: usize,
    revision_len: usize,
    head: usize,
}

impl Json {
    /// The whole object.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The object as a value.
    pub fn value(&self) -> Value {
        Value::from_json(&self.bytes).expect("the cache serialised this itself")
    }

    /// The JSON after kind and apiVersion, which list items omit, including the closing brace.
    pub fn untyped(&self) -> &[u8] {
        &self.bytes[self.head..]
    }

    /// The same object with another resourceVersion.
    pub fn with_revision(&self, revision: i64) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes.len() + 8);
        out.extend_from_slice(&self.bytes[..self.revision_at]);
        out.extend_from_slice(revision.to_string().as_bytes());
        out.extend_from_slice(&self.bytes[self.revision_at + self.revision_len..]);
        out.into()
    }
}

/// An object in the cache.
#[derive(Debug)]
pub struct Entry {
    key: Box<str>,
    /// Revision of the last change.
    pub revision: i64,
    /// The object, in the storage version.
    pub json: Json,
    /// `metadata.labels`, for selectors.
    pub labels: Map,
    /// Values of the form's selectable fields, in its order.
    fields: Box<[Text]>,
    /// The protobuf encoding, computed on first use.
    proto: OnceLock<Box<[u8]>>,
}

impl Keyed for Entry {
    fn key(&self) -> &str {
        &self.key
    }
}

/// An object made ready for the cache before its revision is known.
#[derive(Debug, Clone)]
pub struct Prepared {
    template: Template,
    labels: Map,
    fields: Box<[Text]>,
}

impl Prepared {
    /// Serializes an object and extracts its labels and selectable fields.
    pub fn new(object: &Value, form: &Form) -> Prepared {
        let labels = object["metadata"]["labels"].as_object().cloned().unwrap_or_default();
        Prepared { template: Template::new(object), labels, fields: form.selected(object) }
    }

    /// The entry at a revision. `key` is `namespace/name`, or `name` alone.
    pub fn entry(self, key: &str, revision: i64) -> Entry {
        let json = self.template.at(revision);
        let Prepared { labels, fields, .. } = self;
        Entry { key: key.into(), revision, json, labels, fields, proto: OnceLock::new() }
    }

    /// The JSON without a resourceVersion.
    pub fn template(&self) -> Template {
        self.template.clone()
    }
}

impl Entry {
    /// Namespace and name out of the key.
    pub fn name(&self) -> (&str, &str) {
        self.key.split_once('/').unwrap_or(("", &self.key))
    }

    /// A selectable field.
    pub fn field(&self, form: &Form, label: &str) -> &str {
        match label {
            "metadata.name" => self.name().1,
            "metadata.namespace" => self.name().0,
            _ => form.position(label).map_or("", |at| &self.fields[at]),
        }
    }

    /// The object as a value.
    pub fn object(&self) -> Value {
        self.json.value()
    }

    /// The object in protobuf, without envelope; `schema` is that of the storage version.
    pub fn proto(&self, schema: &Schema) -> &[u8] {
        self.proto.get_or_init(|| encode_message(schema, &self.object()).as_slice().into())
    }
}

/// One change of one object.
#[derive(Debug)]
pub struct Event {
    /// Revision of the change.
    pub revision: i64,
    /// The object now; `None` if it was deleted.
    pub now: Option<Arc<Entry>>,
    /// The object before; `None` if it is new.
    pub before: Option<Arc<Entry>>,
    /// The JSON of `before` with this event's revision, computed on first use.
    gone: OnceLock<Bytes>,
}

impl Event {
    /// A change.
    pub fn new(revision: i64, now: Option<Arc<Entry>>, before: Option<Arc<Entry>>) -> Event {
        Event { revision, now, before, gone: OnceLock::new() }
    }

    /// The key of the object.
    pub fn key(&self) -> &str {
        self.now.as_deref().or(self.before.as_deref()).map_or("", Keyed::key)
    }

    /// The object's last state, with the revision of this change, for a DELETED event.
    pub fn gone(&self) -> &Bytes {
        self.gone.get_or_init(|| {
            self.before.as_ref().map_or_else(Bytes::new, |b| b.json.with_revision(self.revision))
        })
    }

    /// Bytes that this event keeps alive, roughly.
    pub fn weight(&self) -> usize {
        let of = |e: &Option<Arc<Entry>>| e.as_ref().map_or(0, |e| e.json.bytes().len() + 128);
        of(&self.now) + of(&self.before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn revision_is_put_in_and_replaced() {
        let object = json!({"apiVersion": "v1", "kind": "A", "data": {"x": "y"},
            "metadata": {"name": "n", "resourceVersion": "7"}});
        let json = Template::new(&object).at(12);
        assert_eq!(
            std::str::from_utf8(json.bytes()).unwrap(),
            r#"{"kind":"A","apiVersion":"v1","metadata":{"resourceVersion":"12","name":"n"},"data":{"x":"y"}}"#
        );
        let item: Value = serde_json::from_slice(&[b"{", json.untyped()].concat()).unwrap();
        assert_eq!(item, json!({"metadata": {"name": "n", "resourceVersion": "12"}, "data": {"x": "y"}}));
        let later: Value = serde_json::from_slice(&json.with_revision(1234)).unwrap();
        assert_eq!(later["metadata"]["resourceVersion"], "1234");
    }
}
