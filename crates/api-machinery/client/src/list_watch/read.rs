//! Raw JSON objects, and decoding of typed objects that is as lenient as Go clients are.
//!
//! The API server encodes an unset Go time as `null`. The Rust types reject that where the API marks the time as
//! required: in `metav1.Condition` and in an Event's series. Anyone who can write a status can omit it, and one such
//! object would break the watch of its whole kind.

use std::borrow::Cow;

use isopod_api::Value;
use isopod_api::codec::outline;
use serde::de::DeserializeOwned;

/// Go's zero time.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// An object's raw JSON without `managedFields`, which is often the largest and slowest part to parse, and which no
/// component reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document(String);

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
        (Self(record.map_or_else(|| text.to_owned(), |record| outline::with_null(text, record))), version)
    }

    /// Reduces the object to its type and its metadata without annotations.
    pub(super) fn keep_metadata(&mut self) {
        let fields = outline::fields(&self.0).filter_map(|(name, value)| match name {
            "apiVersion" | "kind" => Some((name, Cow::Borrowed(value))),
            "metadata" => {
                let kept = outline::fields(value).filter(|(name, _)| *name != "annotations");
                Some((name, Cow::Owned(object_of(kept))))
            }
            _ => None,
        });
        self.0 = object_of(fields);
    }

    /// The object's JSON.
    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

/// The JSON object with these raw names and values.
fn object_of<'n>(fields: impl Iterator<Item = (&'n str, impl AsRef<str>)>) -> String {
    let mut object = String::from("{");
    for (at, (name, value)) in fields.enumerate() {
        object.extend([if at == 0 { "\"" } else { ",\"" }, name, "\":", value.as_ref()]);
    }
    object + "}"
}

/// Reads an object; a required time that is not set is the zero time.
pub(crate) fn read<K: DeserializeOwned>(text: &str) -> serde_json::Result<K> {
    serde_json::from_str(text).or_else(|error| match with_times(text) {
        Some(text) => serde_json::from_str(&text),
        None => Err(error),
    })
}

/// The object with its missing required timestamps filled in; `None` if none was missing.
fn with_times(text: &str) -> Option<String> {
    let mut value: Value = serde_json::from_str(text).ok()?;
    fill(&mut value).then(|| value.to_string())
}

fn fill(value: &mut Value) -> bool {
    let mut filled = false;
    match value {
        Value::Array(items) => {
            for item in items {
                filled |= fill(item);
            }
        }
        Value::Object(fields) => {
            for (name, inner) in fields {
                filled |= match (name.as_str(), &mut *inner) {
                    ("conditions", Value::Array(conditions)) => {
                        conditions.iter_mut().fold(false, |any, c| set(c, "lastTransitionTime") | any)
                    }
                    ("series", series) => set(series, "lastObservedTime"),
                    _ => false,
                };
                filled |= fill(inner);
            }
        }
        _ => {}
    }
    filled
}

fn set(value: &mut Value, time: &str) -> bool {
    let Value::Object(fields) = value else { return false };
    let missing = fields.get(time).is_none_or(Value::is_null);
    if missing {
        fields.insert(time, ZERO_TIME.into());
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Service;
    use k8s_openapi::api::events::v1::Event;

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

    #[test]
    fn missing_required_timestamps_decode_as_the_zero_time() {
        for time in ["", r#", "lastTransitionTime": null"#] {
            let text = format!(
                r#"{{"metadata": {{"name": "a"}}, "status": {{"conditions": [
                    {{"type": "X", "status": "True", "reason": "Y", "message": ""{time}}}]}}}}"#
            );
            let service: Service = read(&text).unwrap();
            let conditions = service.status.unwrap().conditions.unwrap();
            assert_eq!(conditions[0].last_transition_time.0.to_string(), ZERO_TIME);
        }
        let event: Event = read(r#"{"metadata": {}, "eventTime": null, "series": {"count": 2}}"#).unwrap();
        assert_eq!(event.series.unwrap().last_observed_time.0.to_string(), ZERO_TIME);
        let wrong = read::<Service>(r#"{"metadata": {"name": 7}}"#).unwrap_err();
        assert!(wrong.to_string().contains("invalid type: integer"), "{wrong}");
    }
}
