//! Validation of a CRD's subresources, printer columns, conversion and deprecation settings.

use isopod_api::Value;
use isopod_api::field::{Error, ErrorList, Path};

use super::{list, part, text};

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

/// A path such as `.spec.replicas`.
fn simple_path(path: &str, at: &Path) -> Option<Error> {
    (!path.starts_with('.')).then(|| Error::invalid(at, path, "must be a simple json path starting with ."))
}

pub(super) fn subresources(subresources: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    let Some(scale) = part(subresources, "scale") else { return errors };
    for (key, parents, where_to) in [
        ("specReplicasPath", &[".spec."][..], "under .spec"),
        ("statusReplicasPath", &[".status."], "under .status"),
        ("labelSelectorPath", &[".spec.", ".status."], "under either .spec or .status"),
    ] {
        let at = at.child("scale").child(key);
        let path = text(scale, key);
        if path.is_empty() {
            if key != "labelSelectorPath" {
                errors.push(Error::required(&at, ""));
            }
        } else if let Some(error) = simple_path(path, &at) {
            errors.push(error);
        } else if !parents.iter().any(|parent| path.starts_with(parent)) {
            errors.push(Error::invalid(&at, path, format!("should be a json path {where_to}")));
        }
    }
    errors
}

pub(super) fn columns(columns: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    for (number, column) in columns.as_array().into_iter().flatten().enumerate() {
        let at = at.index(number);
        if text(column, "name").is_empty() {
            errors.push(Error::required(&at.child("name"), ""));
        }
        let types = || format!("must be one of {}", COLUMN_TYPES.join(","));
        match text(column, "type") {
            "" => errors.push(Error::required(&at.child("type"), types())),
            known if COLUMN_TYPES.contains(&known) => {}
            other => errors.push(Error::invalid(&at.child("type"), other, types())),
        }
        let format = text(column, "format");
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
            let known = COLUMN_FORMATS.join(",");
            errors.push(Error::invalid(&at.child("format"), format, format!("must be one of {known}")));
        }
        let at = at.child("JSONPath");
        match text(column, "jsonPath") {
            "" => errors.push(Error::required(&at, "")),
            path => errors.extend(simple_path(path, &at)),
        }
    }
    errors
}

pub(super) fn deprecation(version: &Value, at: &Path) -> ErrorList {
    let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) else {
        return ErrorList::new();
    };
    let control = warning.char_indices().find(|(_, c)| c.is_control());
    let mut why = Vec::new();
    if version.get("deprecated") != Some(&Value::Bool(true)) {
        why.push("can only be set for deprecated versions".to_owned());
    } else {
        if warning.len() > 256 {
            why.push("must be <= 256 characters long".to_owned());
        }
        if warning.is_empty() {
            why.push("must not be an empty string".to_owned());
        }
        if let Some((place, _)) = control {
            why.push(format!(
                "must only contain printable UTF-8 characters; non-printable character found at index {place}"
            ));
        }
    }
    why.into_iter().map(|why| Error::invalid(at, warning, why)).collect()
}

/// Checks which settings a strategy needs. Their contents are validated like those of admission webhooks, by the caller.
pub(super) fn conversion(conversion: &Value, at: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    let at_webhook = at.child("webhookClientConfig");
    let at_versions = at.child("conversionReviewVersions");
    let webhook = part(conversion, "webhook");
    let config = webhook.and_then(|webhook| part(webhook, "clientConfig"));
    let versions = webhook.map_or(&[][..], |webhook| list(webhook, "conversionReviewVersions"));
    match text(conversion, "strategy") {
        "Webhook" => {
            if config.is_none() {
                errors.push(Error::required(&at_webhook, "required when strategy is set to Webhook"));
            }
            if versions.is_empty() {
                errors.push(Error::required(&at_versions, ""));
            }
        }
        "" if conversion.is_object() => errors.push(Error::required(&at.child("strategy"), "")),
        "None" | "" => {
            let detail = "should not be set when strategy is not set to Webhook";
            if config.is_some() {
                errors.push(Error::forbidden(&at_webhook, detail));
            }
            if !versions.is_empty() {
                errors.push(Error::forbidden(&at_versions, detail));
            }
        }
        other => errors.push(Error::not_supported(&at.child("strategy"), other, &["None", "Webhook"])),
    }
    errors
}
