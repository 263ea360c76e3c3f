//! Serializes values as JSON, byte-identical to `serde_json`.
//!
//! Every stored object is serialized once, and almost none of its strings need escaping.

use std::fmt;
use std::io::Write as _;

use super::Value;

impl Value {
    /// The value as compact JSON.
    pub fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        self.write(&mut out);
        out
    }

    /// The value as Go's `encoding/json` writes a map, with HTML's special characters escaped. Upstream's controllers
    /// and kubectl compare the bytes of a ControllerRevision's `data` with such JSON.
    pub fn to_go_json(&self) -> Vec<u8> {
        escape_html(self.to_json())
    }

    /// Appends the value as compact JSON.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(true) => out.extend_from_slice(b"true"),
            Value::Bool(false) => out.extend_from_slice(b"false"),
            Value::Number(number) => serde_json::to_writer(out, number).expect("memory takes all"),
            Value::String(text) => write_text(out, text),
            Value::Array(items) => {
                out.push(b'[');
                for item in items {
                    item.write(out);
                    out.push(b',');
                }
                close(out, b']');
            }
            Value::Object(map) => {
                out.push(b'{');
                for (key, value) in map {
                    write_text(out, key);
                    out.push(b':');
                    value.write(out);
                    out.push(b',');
                }
                close(out, b'}');
            }
        }
    }
}

/// Escapes the characters of a JSON document that are special in HTML or JavaScript, as Go does.
pub(crate) fn escape_html(json: Vec<u8>) -> Vec<u8> {
    // The first byte of both separators in UTF-8.
    let may_be_special = |byte: u8| (byte == b'<') | (byte == b'>') | (byte == b'&') | (byte == 0xe2);
    if !json.iter().fold(false, |any, byte| any | may_be_special(*byte)) {
        return json;
    }
    let mut out = Vec::with_capacity(json.len() + 32);
    for character in String::from_utf8_lossy(&json).chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                write!(out, "\\u{:04x}", u32::from(character)).expect("memory takes all");
            }
            other => out.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    out
}

/// Closes a list or an object, replacing the trailing comma.
pub(crate) fn close(out: &mut Vec<u8>, bracket: u8) {
    match out.last_mut() {
        Some(last @ b',') => *last = bracket,
        _ => out.push(bracket),
    }
}

/// Appends a string as quoted JSON.
pub fn write_text(out: &mut Vec<u8>, text: &str) {
    let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    out.reserve(text.len() + 4);
    out.push(b'"');
    // A fold without early exit is vectorized.
    if !text.bytes().fold(false, |any, byte| any | is_special(byte)) {
        out.extend_from_slice(text.as_bytes());
    } else {
        for byte in text.bytes() {
            match byte {
                _ if !is_special(byte) => out.push(byte),
                b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
                b'\n' => out.extend_from_slice(b"\\n"),
                b'\r' => out.extend_from_slice(b"\\r"),
                b'\t' => out.extend_from_slice(b"\\t"),
                0x08 => out.extend_from_slice(b"\\b"),
                0x0c => out.extend_from_slice(b"\\f"),
                _ => write!(out, "\\u{byte:04x}").expect("memory takes all"),
            }
        }
    }
    out.push(b'"');
}

/// JSON; with `{:#}` indented.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let json = match f.alternate() {
            true => serde_json::to_vec_pretty(self).map_err(|_| fmt::Error)?,
            false => self.to_json(),
        };
        f.write_str(str::from_utf8(&json).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
