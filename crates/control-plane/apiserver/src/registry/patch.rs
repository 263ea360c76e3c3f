//! Patch: JSON, merge, strategic merge; server-side apply is in [`crate::apply`].

use isopod_api::codec::{self, FieldValidation};
use isopod_api::field;
use isopod_api::patch;
use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_api::{Map, Value};

use super::decode::check_depth;
use super::write::Write;
use crate::limits;

/// A patch as sent.
#[derive(Debug, Clone)]
pub enum Patch {
    /// RFC 6902.
    Json(Value),
    /// RFC 7386.
    Merge(Value),
    /// Kubernetes' strategic merge patch.
    Strategic(Value),
    /// Server-side apply.
    Apply(Vec<u8>),
}

/// Media types of patches, as the 415 answer lists them.
const SUPPORTED: &str = "application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, application/apply-patch+yaml";

impl Patch {
    /// Parses a body by its media type.
    pub fn parse(content_type: &str, body: &[u8]) -> Result<Patch, Status> {
        let json = || {
            check_depth(body)?;
            serde_json::from_slice::<Value>(body)
                .map_err(|e| Status::bad_request(format!("error decoding patch: {e}")))
        };
        match content_type.split(';').next().unwrap_or_default().trim() {
            "application/json-patch+json" => {
                let patch = json()?;
                let operations = patch::json_patch_operations(&patch).map_err(|e| patch_error(&e))?.len();
                if operations > limits::JSON_PATCH_OPERATIONS_MAX {
                    return Err(Status::too_large(&format!(
                        "The allowed maximum operations in a JSON patch is {}, got {operations}",
                        limits::JSON_PATCH_OPERATIONS_MAX
                    )));
                }
                Ok(Patch::Json(patch))
            }
            "application/merge-patch+json" => Ok(Patch::Merge(object(json()?)?)),
            "application/strategic-merge-patch+json" => match json()? {
                Value::Null => Ok(Patch::Strategic(Value::Object(Map::new()))),
                patch => Ok(Patch::Strategic(object(patch)?)),
            },
            "application/apply-patch+yaml" => Ok(Patch::Apply(body.to_vec())),
            _ => Err(Status::unsupported_media_type(SUPPORTED)),
        }
    }
}

/// The same for custom resources, which do not support strategic merge patch.
const SUPPORTED_CUSTOM: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

fn object(value: Value) -> Result<Value, Status> {
    if value.is_object() {
        Ok(value)
    } else {
        Err(Status::bad_request(
            "json: cannot unmarshal a value that is not an object into Go value of type map[string]interface {}",
        ))
    }
}

impl Write<'_> {
    /// Applies a client's JSON patch. `fieldValidation` covers the fields of its operations too.
    pub(crate) fn json_patch(&self, document: &mut Value, operations: &Value) -> Result<(), Status> {
        let validation = self.options.field_validation;
        let unknown = match validation {
            FieldValidation::Ignore => Vec::new(),
            _ => unknown_fields(operations)?,
        };
        patch::json_patch(document, operations).map_err(|e| patch_error(&e))?;
        if validation == FieldValidation::Strict && !unknown.is_empty() {
            return Err(invalid_patch(&format!("strict decoding error: {}", unknown.join(", "))));
        }
        unknown.into_iter().for_each(|warning| self.ctx.warn(warning));
        Ok(())
    }

    /// Applies a patch to the current object; input and result are in the storage version.
    pub fn patched(
        &self,
        patch: &Patch,
        current: &Value,
        validation: FieldValidation,
    ) -> Result<Value, Status> {
        let form = &self.resource.form;
        let shown = self.resource.to_version(current.clone());
        let mut object = match patch {
            Patch::Json(operations) => {
                let mut object = shown;
                self.json_patch(&mut object, operations)?;
                object
            }
            Patch::Merge(patch) => {
                let mut object = shown;
                patch::merge_patch(&mut object, patch);
                object
            }
            Patch::Strategic(_) if form.definition().is_some() => {
                return Err(Status::unsupported_media_type(SUPPORTED_CUSTOM));
            }
            Patch::Strategic(patch) => {
                let mut object = shown;
                patch::strategic_merge_patch(&form.schema, &mut object, patch)
                    .map_err(|e| patch_error(&e))?;
                object
            }
            Patch::Apply(_) => return Err(Status::internal("an apply patch is no ordinary patch")),
        };
        let wanted = (form.api_version(), form.kind.to_string());
        let text = |key: &str| object.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let sent = (text("apiVersion"), text("kind"));
        if sent != wanted {
            return Err(Status::bad_request(format!(
                "the patched object is {}, Kind={}, and not {}, Kind={}",
                sent.0, sent.1, wanted.0, wanted.1
            )));
        }
        if let Some(map) = object.as_object_mut() {
            map.remove("apiVersion");
            map.remove("kind");
        }
        let decoded = form.normalize(object, validation).map_err(|e| invalid_patch(&e))?;
        decoded.warnings.into_iter().for_each(|w| self.ctx.warn(w));
        let mut object = decoded.value;
        if let Some(map) = object.as_object_mut() {
            map.insert("apiVersion", wanted.0.into());
            map.insert("kind", wanted.1.into());
        }
        form.default(&mut object);
        self.resource.to_storage(object)
    }
}

/// Describes the fields of a JSON patch's operations that RFC 6902 does not define, and refuses those of a wrong type.
fn unknown_fields(operations: &Value) -> Result<Vec<String>, Status> {
    let mut unknown = Vec::new();
    for (i, operation) in operations.as_array().into_iter().flatten().enumerate() {
        for (key, value) in operation.as_object().into_iter().flatten() {
            match key.as_str() {
                "op" | "path" | "from" if !value.is_string() && !value.is_null() => {
                    return Err(Status::bad_request(format!(
                        "error decoding patch: [{i}].{key} is not a string"
                    )));
                }
                "op" | "path" | "from" | "value" => {}
                key if unknown.len() < codec::PROBLEMS_MAX => {
                    unknown.push(format!("json patch unknown field \"[{i}].{key}\""));
                }
                _ => {}
            }
        }
    }
    Ok(unknown)
}

/// The failure of a patch as clients see it.
pub(crate) fn patch_error(error: &patch::PatchError) -> Status {
    match error {
        patch::PatchError::Malformed(text) => Status::bad_request(text),
        other => Status::failure(422, Reason::Invalid, other.to_string()),
    }
}

/// The error for a patch whose result is not a valid object. Unlike upstream it does not quote the request, which may
/// be a Secret, since errors are audited.
fn invalid_patch(error: &dyn std::fmt::Display) -> Status {
    let why = field::Error::invalid(&field::Path::new("patch"), "(not shown)", error.to_string());
    Status::invalid("", "", "", &[why])
}
