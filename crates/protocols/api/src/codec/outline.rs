//! Locates the fields of a JSON object in its text, for callers that need one or two fields and parse the rest later or
//! never. Nothing is validated: skipping a value is several times faster than parsing it.

use std::borrow::Cow;

/// The raw names and values of an object's fields, with names unquoted. Iteration ends early if the text is not a
/// well-formed object.
pub fn fields(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = object.trim_ascii_start().strip_prefix('{');
    std::iter::from_fn(move || {
        let (name, after) = split_value(rest.take()?)?;
        let (value, after) = split_value(after.strip_prefix(':')?)?;
        rest = after.strip_prefix(',');
        Some((name.strip_prefix('"')?.strip_suffix('"')?, value))
    })
}

/// The raw value of the first field with this name. The rest of the text is not scanned.
pub fn field<'t>(object: &'t str, name: &str) -> Option<&'t str> {
    fields(object).find_map(|(found, value)| (found == name).then_some(value))
}

/// An object's JSON with `null` for its `metadata.managedFields`, which is often its largest part.
pub fn without_managed_fields(object: &str) -> Cow<'_, str> {
    let Some(record) = metadata(object).find_map(|(name, value)| (name == "managedFields").then_some(value))
    else {
        return Cow::Borrowed(object);
    };
    Cow::Owned(with_null(object, record))
}

/// The [`fields`] of an object's `metadata`. Unlike with [`field`], its end is not searched for first.
pub fn metadata(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = object.trim_ascii_start().strip_prefix('{');
    let mut find = || loop {
        let (name, after) = split_value(rest?)?;
        let value = after.strip_prefix(':')?;
        if name == "\"metadata\"" {
            return Some(value);
        }
        rest = split_value(value)?.1.strip_prefix(',');
    };
    fields(find().unwrap_or_default())
}

/// The text with `null` in place of `value`, which must be a part of it.
pub fn with_null(text: &str, value: &str) -> String {
    let start = value.as_ptr() as usize - text.as_ptr() as usize;
    [&text[..start], "null", &text[start + value.len()..]].concat()
}

/// Splits off the first JSON value. Returns it and the rest, both without leading whitespace.
fn split_value(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_ascii_start();
    let bytes = text.as_bytes();
    let end = match bytes.first()? {
        b'"' => end_of_text(bytes, 1)?,
        b'{' | b'[' => end_of_nested(bytes)?,
        _ => bytes.iter().position(|byte| matches!(byte, b',' | b'}') || byte.is_ascii_whitespace())?,
    };
    let (value, rest) = text.split_at_checked(end)?;
    Some((value, rest.trim_ascii_start()))
}

/// The offset after the closing quote of the string that contains `at`.
fn end_of_text(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += bytes.get(at..)?.iter().position(|byte| matches!(byte, b'"' | b'\\'))? + 1;
        if bytes[at - 1] == b'"' {
            return Some(at);
        }
        at += 1;
    }
}

/// The offset after the bracket that closes the first one.
fn end_of_nested(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (1, 1_usize);
    while depth > 0 {
        at += 1;
        match bytes.get(at - 1)? {
            b'"' => at = end_of_text(bytes, at)?,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Map, Value, json};

    fn awkward() -> Value {
        json!({"a": "}\"\\", "b": [{"c": "]\\\\"}, [], -1.5e3], "d": {}, "e": null, "f": "ä{", "g": 7})
    }

    #[test]
    fn outline_finds_the_same_fields_as_a_full_parse() {
        let object = awkward();
        for text in [object.to_string(), format!(" {object:#}\n")] {
            let read =
                |(name, value): (&str, &str)| (crate::Text::from(name), value.parse::<Value>().unwrap());
            assert_eq!(Value::Object(fields(&text).map(read).collect::<Map>()), object);
            assert_eq!((field(&text, "g"), field(&text, "c")), (Some("7"), None));
        }
    }

    #[test]
    fn only_the_managed_fields_of_the_objects_own_metadata_are_removed() {
        let object = |own: &str| {
            let other = r#"{"metadata": {"managedFields": [1]}}"#;
            format!(r#"{{"spec": {other}, "metadata": {{"a": {other}, "managedFields": {own}, "b": 2}}}}"#)
        };
        assert_eq!(without_managed_fields(&object(r#"[{"f:}": {}}]"#)), object("null"));
        for other in ["", "{}", r#"{"metadata": 1}"#, r#"{"metadata": {"name": "managedFields"}}"#] {
            assert_eq!(without_managed_fields(other), other);
        }
    }

    #[test]
    fn truncated_or_malformed_json_yields_no_partial_field() {
        let text = awkward().to_string();
        let whole: Vec<_> = fields(&text).collect();
        for start in (0..text.len()).filter_map(|end| text.get(..end)) {
            let found: Vec<_> = fields(start).collect();
            assert!(found.len() < whole.len() && whole.starts_with(&found), "{start}");
        }
        for other in ["{}", "[1]", "null", r#"{1: 2}"#, r#"{"a" 1}"#, "{\"\\ä"] {
            assert_eq!(fields(other).next(), None, "{other}");
        }
    }
}
