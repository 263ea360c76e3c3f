//! Patch: JSON, merge, strategic merge; server-side apply is in [`crate::apply`].
//!
//! A server-side apply with a scalar of the wrong type gets 400, or 422 for a custom resource. Upstream's 500 would
//! make clients retry what is their own error.

use isopod_api::codec::{self, DecodeError, Decoded, FieldValidation, MediaType};
use isopod_api::release::changes::requests::PATCH_SYNTAX_IS_CHECKED_FIRST;
use isopod_api::schema::{Schema, Ty};
use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::meta::{ManagedFieldsEntry, ObjectMeta};
use isopod_api::{Map, Value, facts, field, patch};

use super::Form;
use super::decode::check_depth;
use super::write::Write;
use crate::context::Ctx;
use crate::limits;
use crate::type_meta;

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
    /// Parses a body by its media type. Also describes the unknown and duplicate fields of the patch itself.
    pub fn parse(ctx: &Ctx, form: &Form, body: &[u8]) -> Result<(Patch, Vec<String>), Status> {
        let json = || {
            check_depth(body)?;
            let any = Schema::new(facts::builtin().types().clone(), Ty::Any);
            codec::decode(body, MediaType::Json, &any, FieldValidation::Warn)
                .map(|decoded| (decoded.value, decoded.warnings))
                .map_err(|error| match error {
                    DecodeError::Syntax(_) if PATCH_SYNTAX_IS_CHECKED_FIRST.is_on() => {
                        Status::bad_request("invalid JSON patch")
                    }
                    error => Status::bad_request(format!("error decoding patch: {error}")),
                })
        };
        let is_custom = form.definition().is_some();
        match ctx.header(http::header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim() {
            "application/json-patch+json" => {
                let (patch, duplicates) = json()?;
                let operations = patch::json_patch_operations(&patch).map_err(|e| patch_error(&e))?.len();
                if operations > limits::JSON_PATCH_OPERATIONS_MAX {
                    return Err(Status::too_large(&format!(
                        "The allowed maximum operations in a JSON patch is {}, got {operations}",
                        limits::JSON_PATCH_OPERATIONS_MAX
                    )));
                }
                let is_ignored = ctx.query.get("fieldValidation") == "Ignore";
                let mut problems = if is_ignored { Vec::new() } else { unknown_fields(&patch)? };
                problems.extend(duplicates.iter().map(|duplicate| format!("json patch {duplicate}")));
                Ok((Patch::Json(patch), problems))
            }
            "application/merge-patch+json" => {
                let (patch, duplicates) = json()?;
                Ok((Patch::Merge(object(patch)?), duplicates))
            }
            "application/strategic-merge-patch+json" if !is_custom => {
                let (patch, duplicates) = json()?;
                let mut patch = if patch.is_null() { Value::Object(Map::new()) } else { object(patch)? };
                // Upstream converts the result to the type of the resource, whatever these say.
                type_meta::remove(&mut patch);
                whole_numbers(&mut patch);
                Ok((Patch::Strategic(patch), duplicates))
            }
            "application/apply-patch+yaml" => Ok((Patch::Apply(body.to_vec()), Vec::new())),
            _ => Err(Status::unsupported_media_type(if is_custom { SUPPORTED_CUSTOM } else { SUPPORTED })),
        }
    }

    /// Applies a patch other than an apply patch to a document of the given schema.
    pub(crate) fn change(&self, schema: &Schema, document: &mut Value) -> Result<(), Status> {
        match self {
            Patch::Json(operations) => patch::json_patch(document, operations).map_err(|e| patch_error(&e)),
            Patch::Merge(patch) => {
                patch::merge_patch(document, patch);
                Ok(())
            }
            Patch::Strategic(patch) => {
                patch::strategic_merge_patch(schema, document, patch).map_err(|e| patch_error(&e))
            }
            Patch::Apply(_) => Err(Status::internal("an apply patch is no ordinary patch")),
        }
    }
}

/// Turns numbers such as `2.0` into integers, for the patches that upstream converts and does not decode.
pub(crate) fn whole_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < i64::MAX as f64);
            if let Some(whole) = whole {
                *number = (whole as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(whole_numbers),
        Value::Object(map) => map.values_mut().for_each(whole_numbers),
        _ => {}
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
    /// Applies `fieldValidation` to the `problems` of a patch and to those of its result, which `normalize` finds.
    pub(crate) fn validate_patched(
        &self,
        patch: &Patch,
        problems: &[String],
        normalize: impl FnOnce(FieldValidation) -> Result<Decoded, DecodeError>,
    ) -> Result<Value, Status> {
        let validation = self.options.field_validation;
        let is_ignored = validation == FieldValidation::Ignore;
        let Decoded { value, warnings, .. } =
            normalize(if is_ignored { validation } else { FieldValidation::Warn }).map_err(
                |error| match (patch, error.to_string()) {
                    (Patch::Strategic(_), text) => invalid_patch(&conversion_error(&text).unwrap_or(text)),
                    (_, text) => invalid_patch(&text),
                },
            )?;
        let found = problems.iter().filter(|_| !is_ignored).cloned().chain(warnings);
        if validation != FieldValidation::Strict {
            found.for_each(|warning| self.ctx.warn(warning));
            return Ok(value);
        }
        let found: Vec<String> = found.collect();
        if found.is_empty() { Ok(value) } else { Err(invalid_patch(&DecodeError::Strict(found))) }
    }

    /// Applies a patch to the current object; input and result are in the storage version.
    pub fn patched(&self, patch: &Patch, problems: &[String], current: &Value) -> Result<Value, Status> {
        let form = &self.resource.form;
        let mut object = self.resource.to_version(current.clone());
        patch.change(&form.schema, &mut object)?;
        let wanted = (form.api_version(), form.kind.to_string());
        let sent = (type_meta::api_version(&object).to_owned(), type_meta::kind(&object).to_owned());
        // A strategic merge patch loses both if it replaces the whole object.
        if sent != wanted && !matches!(patch, Patch::Strategic(_)) {
            let why = format!(
                "the patched object is {}, Kind={}, and not {}, Kind={}",
                sent.0, sent.1, wanted.0, wanted.1
            );
            return Err(if sent.1.is_empty() { Status::bad_request(why) } else { invalid_patch(&why) });
        }
        type_meta::remove(&mut object);
        // An empty list resets the managers like one empty entry, but decoding would drop it.
        if form.definition().is_none()
            && object.metadata().managed_fields().json().as_array().is_some_and(Vec::is_empty)
        {
            object.metadata_mut().set(ObjectMeta::MANAGED_FIELDS, [ManagedFieldsEntry::default()]);
        }
        let mut object =
            self.validate_patched(patch, problems, |validation| form.normalize(object, validation))?;
        type_meta::set(&mut object, &wanted.0, &wanted.1);
        form.default(&mut object);
        self.resource.to_storage(object)
    }
}

/// Puts the words of upstream's converter before a decoding error, if a string stands in place of a map or a list.
fn conversion_error(error: &str) -> Option<String> {
    let (_, wanted) = error.strip_prefix("json: cannot unmarshal string ")?.rsplit_once(" of type ")?;
    let (_, name) =
        [("map[", "map"), ("[]", "slice")].into_iter().find(|(start, _)| wanted.starts_with(start))?;
    Some(format!("cannot restore {name} from string: {error}"))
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
fn patch_error(error: &patch::PatchError) -> Status {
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
