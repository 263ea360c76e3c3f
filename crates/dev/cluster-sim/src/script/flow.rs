//! The parts of a script as JSON values, and those on one line.

use isopod_api::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// What YAML 1.1 reads as a boolean or as null.
const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// A part of a script as JSON.
pub fn to_value(part: &impl Serialize) -> Value {
    let json = serde_json::to_string(part).expect("a script has only strings as keys");
    serde_json::from_str(&json).expect("serde_json writes JSON")
}

/// The inverse of [`to_value`].
///
/// # Errors
/// If the value does not fit the type.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> serde_json::Result<T> {
    serde_json::from_value(serde_json::to_value(value)?)
}

/// A value in YAML's flow style, with quotes only where a reader could be in doubt.
pub fn flow(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(boolean) => boolean.to_string(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => string(text),
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        Value::Object(_) => format!("{{{}}}", fields(value)),
    }
}

/// The fields of an object without its braces.
pub fn fields(object: &Value) -> String {
    let fields = object.as_object().into_iter().flat_map(|fields| fields.iter());
    fields.map(|(name, value)| format!("{}: {}", string(name), flow(value))).collect::<Vec<_>>().join(", ")
}

fn string(text: &str) -> String {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=".contains(c))
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text));
    if is_word || ["ms", "s", "m", "Mi", "Gi"].contains(&unit) {
        return text.to_owned();
    }
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".to_owned(),
        ' '..='~' => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

/// For `skip_serializing_if`: a script leaves out what has its default.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use isopod_api::yaml;

    use super::*;

    #[test]
    fn values_that_look_like_others_keep_their_type() {
        let value = to_value(&serde_json::json!({
            "strings": ["1s", "true", "No", "30%", "", "null", "~", "1", "1e3", "0x1f", "a: b", "a,b", "#", "\"\\\n\u{85}é"],
            "others": [null, true, -1, 0.5, [], {}],
            "on": {"": 1},
        }));
        assert_eq!(yaml::read(flow(&value).as_bytes()).unwrap().value, value);
        assert!(flow(&value).contains(r#"[1s, "true", "No", "30%", "", "null", "#));
    }
}
