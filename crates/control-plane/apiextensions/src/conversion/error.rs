//! Why the response of a conversion webhook is rejected, with upstream's messages.

use isopod_api::Value;
use isopod_api::field::{self, ErrorList};

/// A response of a conversion webhook that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{subject} {cause}")]
pub struct ConversionError {
    /// Names the webhook by the group, version and kind that it converts.
    pub(super) subject: String,
    pub(super) cause: Box<Cause>,
}

/// Which part of the response is invalid. `index` is `None` if only one object was sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("failed: {0}")]
    Response(ResponseError),
    #[error("returned {found} objects, expected {expected}")]
    Count { found: usize, expected: usize },
    #[error("returned invalid {}: {source}", object_at(*.index, .source))]
    Object { index: Option<usize>, source: ObjectError },
    #[error("returned invalid {}: {source}", metadata_at(*.index))]
    Metadata { index: Option<usize>, source: MetadataError },
}

fn object_at(index: Option<usize>, error: &ObjectError) -> String {
    match (index, error) {
        (Some(index), _) => format!("converted object at index {index}"),
        (None, ObjectError::WrongType { .. }) => "object at index 0".to_owned(),
        (None, _) => "object".to_owned(),
    }
}

fn metadata_at(index: Option<usize>) -> String {
    index.map_or_else(|| "metadata".to_owned(), |index| format!("metadata in object at index {index}"))
}

/// A ConversionReview that is malformed or reports a failure.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error("expected webhook response of {expected}, Kind=ConversionReview, got {api_version}, Kind={kind}")]
    WrongKind { expected: String, api_version: String, kind: String },
    #[error("no response provided")]
    Missing,
    #[error("expected response.uid={expected:?}, got {found:?}")]
    WrongUid { expected: String, found: String },
    #[error("response.result.status was '{0}', not 'Success'")]
    Status(String),
    #[error("{0}")]
    WebhookMessage(String),
}

/// A converted object that is not the object that was sent, in the desired version.
#[derive(Debug, thiserror::Error)]
pub(super) enum ObjectError {
    #[error("Object 'Kind' is missing in '{0}'")]
    MissingKind(Value),
    #[error("invalid {field} (expected {expected}, received {found})")]
    WrongType { field: &'static str, expected: String, found: String },
    #[error("must have the same {field}: {before} != {after}")]
    IdentityChanged { field: &'static str, before: String, after: String },
}

/// Invalid metadata in a converted object. `found` is the name of a Go type.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetadataError {
    #[error("missing metadata in converted object")]
    Missing,
    #[error("invalid metadata of type {found} in converted object")]
    NotObject { found: &'static str },
    #[error("invalid metadata.{key} of type {found} in converted object")]
    NotMap { key: &'static str, found: &'static str },
    #[error("metadata.{key}[{name}] must be a string, but is {found} in converted object")]
    NotString { key: &'static str, name: String, found: &'static str },
    #[error("{}", field::aggregate(.0))]
    Invalid(ErrorList),
}
