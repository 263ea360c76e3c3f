//! Conversion webhook requests and responses: the `apiextensions.k8s.io` ConversionReview.
//!
//! Matches upstream's `pkg/apiserver/conversion/webhook_converter.go`, including its error messages. A webhook may
//! change anything except metadata, where it may change only labels and annotations.

mod error;

use isopod_api::field::ErrorList;
use isopod_api::view::apiextensions::{ConversionResponse, ConversionReview, WebhookConversion};
use isopod_api::view::meta::{ObjectMeta, PartialObjectMetadata};
use isopod_api::view::{Field, Str, StringMap, View};
use isopod_api::{Value, json, object};

pub use error::ConversionError;
use error::{Cause, MetadataError, ObjectError, ResponseError};

const GROUP: &str = "apiextensions.k8s.io";
const KIND: &str = "ConversionReview";

/// Validates the labels or annotations of an object.
pub type MetaRule = fn(&Value) -> ErrorList;

/// A version of ConversionReview.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewVersion {
    /// `v1`, whose responses must repeat the request's UID.
    V1,
    /// `v1beta1`.
    V1Beta1,
}

impl ReviewVersion {
    /// The first supported version in `spec.conversion.webhook.conversionReviewVersions`.
    pub fn of(webhook: &Value) -> Option<ReviewVersion> {
        WebhookConversion::of(webhook).conversion_review_versions().iter().find_map(|version| match version {
            "v1" => Some(ReviewVersion::V1),
            "v1beta1" => Some(ReviewVersion::V1Beta1),
            _ => None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            ReviewVersion::V1 => "v1",
            ReviewVersion::V1Beta1 => "v1beta1",
        }
    }
}

/// A request to a conversion webhook.
#[derive(Debug)]
pub struct Review<'q> {
    /// The version of the request.
    pub version: ReviewVersion,
    /// The unique ID of the request.
    pub uid: &'q str,
    /// The `apiVersion` to convert to.
    pub desired: &'q str,
    /// The objects to convert, none of which is in the desired version.
    pub objects: &'q [Value],
}

impl Review<'_> {
    /// The request body.
    pub fn request(&self) -> Value {
        json!({"kind": KIND, "apiVersion": object::api_version(GROUP, self.version.name()),
            "request": {"uid": self.uid, "desiredAPIVersion": self.desired, "objects": self.objects}})
    }

    /// The error message for a failed webhook call.
    pub fn failed(&self, why: &str) -> String {
        format!("{} failed: {why}", self.subject())
    }

    /// The converted objects of a response, with their original metadata restored.
    pub fn converted(
        &self,
        answer: Value,
        [labels, annotations]: [MetaRule; 2],
    ) -> Result<Vec<Value>, ConversionError> {
        let error = |cause| ConversionError { subject: self.subject(), cause: Box::new(cause) };
        let converted = self
            .converted_objects(ConversionReview::from_json(answer))
            .map_err(|why| error(Cause::Response(why)))?;
        if converted.len() != self.objects.len() {
            return Err(error(Cause::Count { found: converted.len(), expected: self.objects.len() }));
        }
        let rules = [(ObjectMeta::LABELS, labels), (ObjectMeta::ANNOTATIONS, annotations)];
        let checked = |(at, (sent, mut object)): (usize, (&Value, Value))| {
            let index = (self.objects.len() > 1).then_some(at);
            self.check_identity(sent.view(), object.view())
                .map_err(|source| error(Cause::Object { index, source }))?;
            restore_metadata(sent.metadata(), &mut object, rules)
                .map_err(|source| error(Cause::Metadata { index, source }))?;
            Ok(object)
        };
        self.objects.iter().zip(converted).enumerate().map(checked).collect()
    }

    fn subject(&self) -> String {
        let first = self.objects.first().map(PartialObjectMetadata::of).unwrap_or_default();
        format!("conversion webhook for {}, Kind={}", first.api_version(), first.kind())
    }

    /// The objects of a successful response.
    fn converted_objects(&self, mut answer: ConversionReview) -> Result<Vec<Value>, ResponseError> {
        if self.version == ReviewVersion::V1 {
            let wanted = object::api_version(GROUP, self.version.name());
            let found = (answer.api_version(), answer.kind());
            if found != (wanted.as_str(), KIND) {
                let api_version = if found.0.is_empty() { "/" } else { found.0 }.to_owned();
                return Err(ResponseError::WrongKind {
                    expected: wanted,
                    api_version,
                    kind: found.1.to_owned(),
                });
            }
        }
        let Some(response) =
            answer.field_mut(ConversionReview::RESPONSE).filter(|response| response.json().is_object())
        else {
            return Err(ResponseError::Missing);
        };
        let uid = response.uid();
        if self.version == ReviewVersion::V1 && uid != self.uid {
            return Err(ResponseError::WrongUid { expected: self.uid.to_owned(), found: uid.to_owned() });
        }
        let result = response.result();
        match (result.status(), result.message()) {
            ("Success", _) => {}
            (status, "") => return Err(ResponseError::Status(status.to_owned())),
            (_, message) => return Err(ResponseError::WebhookMessage(message.to_owned())),
        }
        match response.remove(ConversionResponse::CONVERTED_OBJECTS).map(View::into_json) {
            Some(Value::Array(objects)) => Ok(objects),
            _ => Ok(Vec::new()),
        }
    }

    /// Checks that a converted object has the desired version, and the kind, name and UID of the object that was sent.
    fn check_identity(
        &self,
        sent: &PartialObjectMetadata,
        object: &PartialObjectMetadata,
    ) -> Result<(), ObjectError> {
        if object.kind().is_empty() {
            return Err(ObjectError::MissingKind(object.json().clone()));
        }
        for (found, wanted, what) in
            [(object.api_version(), self.desired, "groupVersion"), (object.kind(), sent.kind(), "kind")]
        {
            if found != wanted {
                return Err(ObjectError::WrongType {
                    field: what,
                    expected: wanted.to_owned(),
                    found: found.to_owned(),
                });
            }
        }
        for (field, what) in
            [(ObjectMeta::NAME, "name"), (ObjectMeta::NAMESPACE, "namespace"), (ObjectMeta::UID, "UID")]
        {
            let [before, after] = [sent, object].map(|object| object.metadata().field(field).to_string());
            if before != after {
                return Err(ObjectError::IdentityChanged { field: what, before, after });
            }
        }
        Ok(())
    }
}

/// Restores the original metadata of a converted object, except for labels and annotations.
fn restore_metadata(
    sent: &ObjectMeta,
    object: &mut Value,
    rules: [(Field<ObjectMeta, StringMap<Str>>, MetaRule); 2],
) -> Result<(), MetadataError> {
    let mut metadata = sent.if_set().cloned().unwrap_or_default();
    // A null is another error than an absent field.
    let answered = object.get(PartialObjectMetadata::METADATA.name()).ok_or(MetadataError::Missing)?;
    if !answered.is_object() {
        return Err(MetadataError::NotObject { found: go_type(answered) });
    }
    for (field, rule) in rules {
        let (key, new) = (field.name(), ObjectMeta::of(answered).field(field).json());
        if new.is_null() {
            metadata.remove(field);
            continue;
        }
        let Some(texts) = new.as_object() else {
            return Err(MetadataError::NotMap { key, found: go_type(new) });
        };
        if let Some((name, other)) = texts.iter().find(|(_, value)| !value.is_string()) {
            return Err(MetadataError::NotString { key, name: name.to_string(), found: go_type(other) });
        }
        if metadata.field(field).json() != new {
            let faults = rule(new);
            if !faults.is_empty() {
                return Err(MetadataError::Invalid(faults));
            }
        }
        metadata.set(field, new.clone());
    }
    *object.metadata_mut() = metadata;
    Ok(())
}

/// The name of a value's Go type, as in upstream's messages.
fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::field::{Error, Path};

    fn refuse_dots(labels: &Value) -> ErrorList {
        let bad = labels.as_object().into_iter().flatten().find(|(key, _)| key.starts_with('.'));
        bad.map(|(key, _)| Error::invalid(&Path::new("metadata").child("labels"), key.as_str(), "no"))
            .into_iter()
            .collect()
    }

    fn object(version: &str, name: &str) -> Value {
        json!({"apiVersion": format!("example.com/{version}"), "kind": "Widget",
            "metadata": {"name": name, "uid": "u", "resourceVersion": "7", "labels": {"a": "b"}}})
    }

    /// Converts `count` objects from v1 to v2, with `change` applied to the webhook's response.
    fn convert(count: usize, change: impl FnOnce(&mut Value)) -> Result<Vec<Value>, ConversionError> {
        let sent: Vec<Value> = (0..count).map(|number| object("v1", &format!("w{number}"))).collect();
        let review =
            Review { version: ReviewVersion::V1, uid: "q", desired: "example.com/v2", objects: &sent };
        let objects: Vec<Value> = (0..count).map(|number| object("v2", &format!("w{number}"))).collect();
        let mut answer = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
            "response": {"uid": "q", "result": {"status": "Success"}, "convertedObjects": objects}});
        change(&mut answer);
        review.converted(answer, [refuse_dots, |_| Vec::new()])
    }

    #[test]
    fn conversion_review_uses_the_first_supported_version() {
        let of = |versions: Value| ReviewVersion::of(&json!({"conversionReviewVersions": versions}));
        assert_eq!(of(json!(["v2", "v1beta1", "v1"])), Some(ReviewVersion::V1Beta1));
        assert_eq!(of(json!(["v2"])), None);
        let objects = [object("v1", "w")];
        let review =
            Review { version: ReviewVersion::V1, uid: "q", desired: "example.com/v2", objects: &objects };
        assert_eq!(
            review.request(),
            json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview",
                "request": {"uid": "q", "desiredAPIVersion": "example.com/v2", "objects": objects}})
        );
    }

    #[test]
    fn conversion_may_change_only_labels_and_annotations_in_metadata() {
        let converted = convert(2, |answer| {
            answer["response"]["convertedObjects"][1]["metadata"] =
                json!({"name": "w1", "uid": "u", "resourceVersion": "9", "annotations": {"c": "d"}});
        });
        let converted = converted.unwrap();
        assert_eq!(converted[0], object("v2", "w0"));
        let metadata = json!({"name": "w1", "uid": "u", "resourceVersion": "7", "annotations": {"c": "d"}});
        assert_eq!(converted[1]["metadata"], metadata);
    }

    #[test]
    fn invalid_conversion_responses_get_upstream_error_messages() {
        type Change = fn(&mut Value);
        let subject = "conversion webhook for example.com/v1, Kind=Widget";
        let cases: [(usize, Change, &str); 11] = [
            (
                1,
                |a| *a = Value::Null,
                "failed: expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got /, Kind=",
            ),
            (1, |a| a["response"] = Value::Null, "failed: no response provided"),
            (1, |a| a["response"]["uid"] = "x".into(), "failed: expected response.uid=\"q\", got \"x\""),
            (1, |a| a["response"]["result"] = json!({"status": "Failure", "message": "no"}), "failed: no"),
            (
                1,
                |a| a["response"]["result"] = json!({}),
                "failed: response.result.status was '', not 'Success'",
            ),
            (2, |a| a["response"]["convertedObjects"] = json!([]), "returned 0 objects, expected 2"),
            (
                1,
                |a| a["response"]["convertedObjects"][0]["apiVersion"] = "example.com/v3".into(),
                "returned invalid object at index 0: invalid groupVersion (expected example.com/v2, received example.com/v3)",
            ),
            (
                2,
                |a| a["response"]["convertedObjects"][1]["metadata"]["name"] = "x".into(),
                "returned invalid converted object at index 1: must have the same name: w1 != x",
            ),
            (
                1,
                |a| a["response"]["convertedObjects"][0]["metadata"]["labels"] = json!({"a": 1}),
                "returned invalid metadata: metadata.labels[a] must be a string, but is int64 in converted object",
            ),
            (
                1,
                |a| a["response"]["convertedObjects"][0]["metadata"]["labels"] = json!({".": "b"}),
                "returned invalid metadata: metadata.labels: Invalid value: \".\": no",
            ),
            (
                1,
                |a| a["response"]["convertedObjects"][0] = 1.into(),
                "returned invalid object: Object 'Kind' is missing in '1'",
            ),
        ];
        for (count, change, want) in cases {
            assert_eq!(convert(count, change).unwrap_err().to_string(), format!("{subject} {want}"));
        }
    }
}
