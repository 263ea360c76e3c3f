//! An object of a list or watch that is not yet decoded to its type: JSON text, or what the API server in this process
//! shares.
//!
//! No component reads `managedFields`, which are often the largest part of an object, so a document has none.

use std::borrow::Cow;
use std::sync::Arc;

use isopod_api::codec::outline;
use isopod_api::codec::proto::Message;
use isopod_api::kind::ApiObject;
use isopod_api::shared::{CachedEncoding, CachedVersion, SharedObject};
use isopod_api::view::View;
use isopod_api::view::meta::{ObjectMeta, PartialObjectMetadata};
use isopod_api::{Value, json};

#[cfg(test)]
thread_local! {
    /// How many texts this thread has decoded.
    pub(crate) static DECODED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Decodes an object, which may lack its type as the items of a list do.
pub(crate) fn read<K: ApiObject>(text: &str) -> serde_json::Result<K> {
    #[cfg(test)]
    DECODED.set(DECODED.get() + 1);
    let mut object: K = serde_json::from_str(text)?;
    object.complete_type();
    Ok(object)
}

/// The part of an object that a client keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    /// The type, and the metadata without annotations.
    Metadata,
}

/// An object that is not yet decoded.
#[derive(Clone, Debug)]
pub struct Document(Content);

#[derive(Clone, Debug)]
enum Content {
    Text(String),
    Shared(SharedObject, Part),
}

/// What a store keeps to decode an object again.
#[derive(Clone, Copy)]
pub(crate) enum Encoding<'a> {
    Text(&'a str),
    Cached(&'a Arc<dyn CachedVersion>, Part),
}

impl Document {
    /// Extracts an object from a response, and returns it with its resource version. The JSON is validated only when it
    /// is decoded.
    pub(crate) fn of(text: &str) -> (Self, Option<String>) {
        let (mut version, mut record) = (None, None);
        for (name, value) in outline::metadata(text) {
            match name {
                "resourceVersion" => version = serde_json::from_str(value).ok(),
                "managedFields" => record = Some(value),
                _ => {}
            }
        }
        let text = record.map_or_else(|| text.to_owned(), |record| outline::with_null(text, record));
        (Self(Content::Text(text)), version)
    }

    /// An object of the API server in this process.
    pub(crate) fn shared(object: SharedObject) -> Self {
        Self(Content::Shared(object, Part::Whole))
    }

    /// Reduces the object to [`Part::Metadata`].
    pub(super) fn keep_metadata(&mut self) {
        match &mut self.0 {
            Content::Text(text) => *text = metadata_text(text),
            Content::Shared(object, part) => {
                object.value = object.value.as_ref().map(metadata_value);
                *part = Part::Metadata;
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn text(&self) -> &str {
        match &self.0 {
            Content::Text(text) => text,
            Content::Shared(..) => panic!("a shared object has no text"),
        }
    }

    pub(crate) fn encoding(&self) -> Encoding<'_> {
        match &self.0 {
            Content::Text(text) => Encoding::Text(text),
            Content::Shared(object, part) => Encoding::Cached(&object.cached, *part),
        }
    }

    /// The object as a `K`.
    pub(crate) fn decode<K: ApiObject>(&self) -> serde_json::Result<K> {
        match &self.0 {
            Content::Shared(SharedObject { value: Some(value), .. }, _) => Ok(K::from_json(value.clone())),
            _ => self.encoding().decode(),
        }
    }
}

impl Encoding<'_> {
    /// The object as a `K`.
    pub(crate) fn decode<K: ApiObject>(self) -> serde_json::Result<K> {
        let (cached, part) = match self {
            Encoding::Text(text) => return read(text),
            Encoding::Cached(cached, part) => (cached, part),
        };
        match cached.encoding() {
            CachedEncoding::Json(json) => read(&part.of_json(&json)),
            CachedEncoding::Protobuf(message) => Ok(K::from_json(part.of_message(&message))),
        }
    }
}

impl Part {
    fn of_json(self, json: &[u8]) -> Cow<'_, str> {
        let text = str::from_utf8(json).expect("the API server writes UTF-8");
        match self {
            Part::Whole => outline::without_managed_fields(text),
            Part::Metadata => metadata_text(text).into(),
        }
    }

    fn of_message(self, message: &Message) -> Value {
        match self {
            Part::Whole => message.unmanaged(),
            Part::Metadata => metadata_value(&message.metadata_only()),
        }
    }
}

fn metadata_value(object: &Value) -> Value {
    let object = PartialObjectMetadata::of(object);
    let mut metadata = object.metadata().clone();
    metadata.remove(ObjectMeta::ANNOTATIONS);
    json!({"apiVersion": object.api_version(), "kind": object.kind(), "metadata": metadata})
}

fn metadata_text(text: &str) -> String {
    let fields = outline::fields(text).filter_map(|(name, value)| match name {
        "apiVersion" | "kind" => Some((name, Cow::Borrowed(value))),
        "metadata" => {
            let kept =
                outline::fields(value).filter(|(name, _)| !matches!(*name, "annotations" | "managedFields"));
            Some((name, Cow::Owned(object_of(kept))))
        }
        _ => None,
    });
    object_of(fields)
}

/// The JSON object with these raw names and values.
fn object_of<'n>(fields: impl Iterator<Item = (&'n str, impl AsRef<str>)>) -> String {
    let mut object = String::from("{");
    for (at, (name, value)) in fields.enumerate() {
        object.extend([if at == 0 { "\"" } else { ",\"" }, name, "\":", value.as_ref()]);
    }
    object + "}"
}

#[cfg(test)]
mod tests {
    use isopod_api::view::core::Secret;

    use super::*;

    #[test]
    fn managed_fields_are_stripped() {
        for (object, kept, version) in [
            (
                r#"{"metadata": {"managedFields": [{"fieldsV1": {"f:a": {}}}], "resourceVersion": "7"}, "a": "managedFields"}"#,
                r#"{"metadata": {"managedFields": null, "resourceVersion": "7"}, "a": "managedFields"}"#,
                Some("7"),
            ),
            (r#"{"metadata":{"name":"a"}}"#, r#"{"metadata":{"name":"a"}}"#, None),
            (r#"{"a": 1}"#, r#"{"a": 1}"#, None),
        ] {
            let (document, found) = Document::of(object);
            assert_eq!((document.text(), found.as_deref()), (kept, version));
        }
    }

    #[test]
    fn metadata_is_kept_without_annotations_and_contents() {
        let (mut document, _) = Document::of(
            r#"{"data": {"metadata": "c2VjcmV0"}, "kind": "Secret", "apiVersion": "v1", "type": "Opaque",
                "metadata": {"annotations": {"a": "}"}, "name": "a", "labels": {"annotations": "b"}}}"#,
        );
        document.keep_metadata();
        assert_eq!(
            document.text(),
            r#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"a","labels":{"annotations": "b"}}}"#
        );
    }

    #[derive(Debug)]
    struct Cached(CachedEncoding);

    impl CachedVersion for Cached {
        fn revision(&self) -> i64 {
            7
        }

        fn encoding(&self) -> CachedEncoding {
            self.0.clone()
        }
    }

    #[test]
    fn a_shared_object_is_not_copied_and_equals_its_decoded_text() {
        let text = r#"{"kind":"Secret","apiVersion":"v1","data":{"a":"Yg=="},
            "metadata":{"name":"a","annotations":{"b":"c"},"managedFields":[{"manager":"m"}]}}"#;
        let mut value: Value = text.parse().unwrap();
        let message = Message::encode(isopod_api::facts::builtin().kind("", "v1", "Secret").unwrap(), &value);
        value.metadata_mut().remove(ObjectMeta::MANAGED_FIELDS);
        for encoding in [CachedEncoding::Json(text.into()), CachedEncoding::Protobuf(message)] {
            let cached = Arc::new(Cached(encoding));
            let document = |value| Document::shared(SharedObject { cached: cached.clone(), value });
            let (mut fresh, mut old) = (document(Some(value.clone())), document(None));
            let secret: Secret = fresh.decode().unwrap();
            assert!(secret.json().as_object().unwrap().is_clone_of(value.as_object().unwrap()));
            assert_eq!(secret, old.decode().unwrap());

            fresh.keep_metadata();
            old.keep_metadata();
            let want = json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a"}});
            for document in [fresh, old] {
                assert_eq!(document.decode::<PartialObjectMetadata>().unwrap().into_json(), want);
            }
        }
    }
}
