//! Validates the field and label selectors of an access review, and converts them to query syntax.
//!
//! An unknown operator is valid, since the client may be newer than the server. A requirement that cannot be expressed
//! is dropped, which only widens the access that is checked, and is reported in `status.evaluationError`.

use isopod_api::field::{Error, Path};
use isopod_api::selector::{FieldSelector, LabelSelector};
use isopod_api::{Value, json, names};

const FIELDS: &str = "fieldSelector";
const LABELS: &str = "labelSelector";

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Validates the selectors in `spec.resourceAttributes`.
pub(super) fn validate(attributes: &Value, errors: &mut Vec<Error>) {
    for field in [FIELDS, LABELS].into_iter().filter(|field| !attributes[*field].is_null()) {
        let path = Path::new("spec").child("resourceAttributes").child(field);
        let (raw, requirements) =
            (text(&attributes[field], "rawSelector"), items(&attributes[field], "requirements"));
        if !raw.is_empty() && !requirements.is_empty() {
            let detail = "may not specified at the same time as requirements";
            errors.push(Error::invalid(&path.child("rawSelector"), raw, detail));
        }
        if raw.is_empty() && requirements.is_empty() {
            let detail = format!("when {path} is specified, requirements or rawSelector is required");
            errors.push(Error::required(&path.child("requirements"), detail));
        }
        for (at, requirement) in requirements.iter().enumerate() {
            validate_requirement(requirement, field == LABELS, &path.child("requirements").index(at), errors);
        }
    }
}

fn validate_requirement(requirement: &Value, is_label: bool, path: &Path, errors: &mut Vec<Error>) {
    let (key, values) = (text(requirement, "key"), items(requirement, "values"));
    let (key_path, values_path) = (path.child("key"), path.child("values"));
    match (text(requirement, "operator"), values) {
        ("In" | "NotIn", []) => {
            errors
                .push(Error::required(&values_path, "must be specified when `operator` is 'In' or 'NotIn'"));
        }
        ("Exists" | "DoesNotExist", [_, ..]) => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(Error::forbidden(&values_path, detail));
        }
        _ => {}
    }
    if is_label {
        errors
            .extend(names::is_qualified_name(key).into_iter().map(|why| Error::invalid(&key_path, key, why)));
        for (at, value) in values.iter().filter_map(Value::as_str).enumerate() {
            let reasons = names::is_label_value(value).into_iter();
            errors.extend(reasons.map(|why| Error::invalid(&values_path.index(at), value, why)));
        }
    } else if key.is_empty() {
        errors.push(Error::required(&key_path, "must be specified"));
    }
}

/// The field selector of `spec.resourceAttributes`.
pub(super) fn fields(attributes: &Value, errors: &mut Vec<String>) -> String {
    let convert = |requirement: &Value| {
        let key = Some(text(requirement, "key")).filter(|key| !key.contains([',', '=', '!', '\\']))?;
        let [value] = items(requirement, "values") else { return None };
        let value = value.as_str()?.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
        match text(requirement, "operator") {
            "In" => Some(format!("{key}={value}")),
            "NotIn" => Some(format!("{key}!={value}")),
            _ => None,
        }
    };
    query(attributes, FIELDS, |raw| FieldSelector::parse(raw).is_ok(), convert, errors)
}

/// The label selector of `spec.resourceAttributes`.
pub(super) fn labels(attributes: &Value, errors: &mut Vec<String>) -> String {
    let convert = |requirement: &Value| {
        LabelSelector::from_value(&json!({"matchExpressions": [requirement]})).ok().map(|one| one.to_string())
    };
    query(attributes, LABELS, |raw| LabelSelector::parse(raw).is_ok(), convert, errors)
}

fn query(
    attributes: &Value,
    field: &str,
    parses: fn(&str) -> bool,
    convert: fn(&Value) -> Option<String>,
    errors: &mut Vec<String>,
) -> String {
    let parts: Vec<Option<String>> = match text(&attributes[field], "rawSelector") {
        "" => items(&attributes[field], "requirements").iter().map(convert).collect(),
        raw => vec![parses(raw).then(|| raw.to_owned())],
    };
    let kept: Vec<&str> = parts.iter().flatten().map(String::as_str).collect();
    if kept.len() < parts.len() {
        let how = if kept.is_empty() { "ignored" } else { "partially ignored" };
        errors.push(format!("spec.resourceAttributes.{field} {how} due to parse error"));
    }
    kept.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_selectors_are_dropped_and_reported() {
        let is = |key: &str, values: &[&str]| json!({"key": key, "operator": "In", "values": values});
        let requirements =
            [is("spec.nodeName", &["a", "b"]), is("spec.nodeName", &["c,d=e"]), is("x=y,z", &["a"])];
        let attributes =
            json!({"fieldSelector": {"requirements": requirements}, "labelSelector": {"rawSelector": "="}});
        let mut errors = Vec::new();
        assert_eq!(fields(&attributes, &mut errors), r"spec.nodeName=c\,d\=e");
        assert_eq!(labels(&attributes, &mut errors), "");
        assert_eq!(labels(&json!({}), &mut errors), "");
        let want = [
            "spec.resourceAttributes.fieldSelector partially ignored due to parse error",
            "spec.resourceAttributes.labelSelector ignored due to parse error",
        ];
        assert_eq!(errors, want);
    }
}
