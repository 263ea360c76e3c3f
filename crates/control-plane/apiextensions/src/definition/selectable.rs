//! `selectableFields`: fields beside name and namespace that field selectors may name.

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};

use super::text;

/// Maximum number of selectable fields of a version.
const FIELDS_MAX: usize = 8;

/// Splits a path such as `.spec.color` into field names. `None` if it is not of that form.
pub fn field_path(path: &str) -> Option<Vec<&str>> {
    let names: Vec<&str> = path.strip_prefix('.')?.split('.').collect();
    let is_name = |name: &&str| !name.is_empty() && !name.contains(['[', ']', '\'', '"', ' ']);
    names.iter().all(is_name).then_some(names)
}

/// Validates the selectable fields of a version by its schema.
pub(super) fn validate(fields: &Value, version: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    let schema = version.pointer("/schema/openAPIV3Schema").unwrap_or(&Value::Null);
    let fields = fields.as_array().map_or(&[][..], Vec::as_slice);
    for (number, field) in fields.iter().enumerate() {
        let at = at.index(number).child("jsonPath");
        let path = text(field, "jsonPath");
        if path.is_empty() {
            errors.push(Error::required(&at, ""));
            continue;
        }
        let names = field_path(path);
        let found = names.as_ref().and_then(|names| {
            names.iter().try_fold(schema, |schema, name| match schema.get("properties") {
                Some(properties) => properties.get(name),
                None => schema.get("additionalProperties"),
            })
        });
        match (&names, found) {
            (Some(names), _) if names[0] == "metadata" => {
                errors.push(Error::invalid(&at, path, "must not point to fields in metadata"));
            }
            (_, Some(found)) if matches!(text(found, "type"), "string" | "boolean" | "integer") => {}
            (_, Some(_)) => {
                let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
                errors.push(Error::invalid(&at, path, detail));
            }
            (_, None) => {
                let why = match path.split(['.', '[']).next().unwrap_or_default() {
                    "" if path.contains('[') => "array notation is not allowed".to_owned(),
                    "" => "does not refer to a valid field".to_owned(),
                    first => format!("expected [ or . but got: {first}"),
                };
                errors.push(Error::invalid(&at, path, format!("is an invalid path: {why}")));
            }
        }
        if fields[..number].iter().any(|earlier| text(earlier, "jsonPath") == path) {
            errors.push(Error::duplicate(&at, path));
        }
    }
    if fields.len() > FIELDS_MAX {
        errors.push(Error::too_many(at, fields.len(), FIELDS_MAX));
    }
    errors
}
