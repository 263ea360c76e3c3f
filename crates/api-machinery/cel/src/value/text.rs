//! Formats values for error messages.

use std::fmt::Write as _;

use crate::library::time::duration_text;

use super::Value;

/// Maximum number of characters of a value in a message.
const SHOWN_MAX: usize = 1024;

/// Formats a number as Go's `%g` does: shortest form, with an exponent if it is very large or small.
pub(crate) fn decimal(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..6).contains(&exponent) {
        return format!("{number}");
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

/// Formats a value for a message.
pub(crate) fn shown(value: &Value<'_>) -> String {
    let mut text = String::new();
    show(value, &mut text);
    text
}

fn show(value: &Value<'_>, out: &mut String) {
    if out.len() > SHOWN_MAX {
        return;
    }
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(value) => drop(write!(out, "{value}")),
        Value::Int(number) => drop(write!(out, "{number}")),
        Value::Uint(number) => drop(write!(out, "{number}")),
        Value::Double(number) => out.push_str(&decimal(*number)),
        Value::String(text) | Value::Type(text) => out.push_str(text),
        Value::Bytes(bytes) => out.push_str(&String::from_utf8_lossy(bytes)),
        Value::Timestamp(time) => out.push_str(&time.text()),
        Value::Duration(nanos) => out.push_str(&duration_text(*nanos)),
        Value::List(list) => {
            out.push('[');
            for (number, item) in list.iter().enumerate().take(SHOWN_MAX) {
                if number > 0 {
                    out.push_str(", ");
                }
                item.iter().for_each(|item| show(item, out));
            }
            out.push(']');
        }
        Value::Map(map) => {
            out.push('{');
            for (number, key) in map.keys().iter().enumerate().take(SHOWN_MAX) {
                if number > 0 {
                    out.push_str(", ");
                }
                show(key, out);
                out.push_str(": ");
                map.get(key).iter().flatten().for_each(|value| show(value, out));
            }
            out.push('}');
        }
        Value::Object(object) => {
            out.push_str(&object.name);
            out.push_str("{}");
        }
        Value::Optional(None) => out.push_str("optional.none()"),
        Value::Optional(Some(value)) => {
            out.push_str("optional(");
            show(value, out);
            out.push(')');
        }
        Value::LibraryValue(thing) => out.push_str(&thing.text().unwrap_or_default()),
        Value::Lazy(_) => out.push_str("{…}"),
        Value::Unknown(value) => drop(write!(out, "{value}")),
    }
}
