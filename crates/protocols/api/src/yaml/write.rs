//! Writes YAML that 1.1 and 1.2 parsers read identically, by quoting ambiguous strings.

use super::scalar::{Scalar, resolve};
use crate::Value;
use std::fmt::Write as _;

/// Formats a value as YAML in upstream's layout: keys sorted, and lists not indented below their key.
pub fn to_string(value: &Value) -> String {
    let mut out = String::new();
    match value {
        Value::Object(map) if !map.is_empty() => block(&mut out, value, 0),
        Value::Array(list) if !list.is_empty() => block(&mut out, value, 0),
        _ => {
            inline(&mut out, value, 2);
            out.push('\n');
        }
    }
    out
}

/// Writes a non-empty list or mapping. The output is positioned at the start of its first line.
fn block(out: &mut String, value: &Value, indent: usize) {
    let mut first = true;
    let mut begin = |out: &mut String| {
        if !std::mem::take(&mut first) {
            out.extend(std::iter::repeat_n(' ', indent));
        }
    };
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                begin(out);
                quoted_or_plain(out, key);
                out.push(':');
                match value {
                    Value::Object(map) if !map.is_empty() => nested(out, value, indent + 2),
                    Value::Array(list) if !list.is_empty() => nested(out, value, indent),
                    _ => {
                        out.push(' ');
                        inline(out, value, indent + 2);
                        out.push('\n');
                    }
                }
            }
        }
        Value::Array(list) => {
            for value in list {
                begin(out);
                out.push_str("- ");
                match value {
                    Value::Object(map) if !map.is_empty() => block(out, value, indent + 2),
                    Value::Array(list) if !list.is_empty() => block(out, value, indent + 2),
                    _ => {
                        inline(out, value, indent + 2);
                        out.push('\n');
                    }
                }
            }
        }
        _ => {}
    }
}

fn nested(out: &mut String, value: &Value, indent: usize) {
    out.push('\n');
    out.extend(std::iter::repeat_n(' ', indent));
    block(out, value, indent);
}

/// Writes a value that starts on the line of its key; `indent` applies to further lines.
fn inline(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::String(text) if is_literal(text) => literal(out, text, indent),
        Value::String(text) => quoted_or_plain(out, text),
        // For all other values, JSON is valid YAML.
        other => out.push_str(&other.to_string()),
    }
}

/// Whether a multi-line string can be written as a literal block.
fn is_literal(text: &str) -> bool {
    let body = text.trim_end_matches('\n');
    body.contains('\n')
        && !text.starts_with([' ', '\n', '\t'])
        && !body.split('\n').any(|line| line.ends_with([' ', '\t']))
        && text.chars().all(|c| c == '\n' || is_printable(c))
}

fn literal(out: &mut String, text: &str, indent: usize) {
    let body = text.trim_end_matches('\n');
    let ends = text.len() - body.len();
    out.push_str(match ends {
        0 => "|-",
        1 => "|",
        _ => "|+",
    });
    for line in body.split('\n') {
        out.push('\n');
        if !line.is_empty() {
            out.extend(std::iter::repeat_n(' ', indent));
            out.push_str(line);
        }
    }
    out.extend(std::iter::repeat_n('\n', ends.saturating_sub(1)));
}

fn is_printable(c: char) -> bool {
    // Some of these are line breaks in YAML 1.1 but not in 1.2.
    !c.is_control() && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{FEFF}' | '\u{FFFE}' | '\u{FFFF}')
}

fn quoted_or_plain(out: &mut String, text: &str) {
    if is_plain(text) {
        return out.push_str(text);
    }
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if is_printable(c) => out.push(c),
            // All escaped characters are in the Basic Multilingual Plane.
            c => write!(out, "\\u{:04X}", u32::from(c)).expect("a String takes all"),
        }
    }
    out.push('"');
}

fn is_plain(text: &str) -> bool {
    // Anything that is, or might be, a number or timestamp in any YAML version.
    let numeric = text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '.'))
        && text.chars().all(|c| c.is_ascii_hexdigit() || "+-.:_oxTZ ".contains(c));
    !numeric
        && resolve(text) == Scalar::Text
        && text.starts_with(|c: char| c.is_alphanumeric() || matches!(c, '/' | '_' | '.' | '+' | '(' | '$'))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && text.chars().all(|c| c.is_alphanumeric() || c.is_ascii_graphic() || c == ' ')
}
