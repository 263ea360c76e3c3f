//! Repairs JSON strings as Go's decoder does: invalid UTF-8 and unpaired surrogates become U+FFFD.
//!
//! Clients send them when they cut a message in the middle of a character, or put a Latin-1 file into an object.

/// The length of an escape such as `\u00e9`.
const ESCAPE_BYTES: usize = 6;

/// The document with its invalid characters replaced; `None` if it has none.
pub(super) fn repaired(json: &[u8]) -> Option<Vec<u8>> {
    let mut text = String::with_capacity(json.len());
    for chunk in json.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    let (mut out, mut at) = (text.into_bytes(), 0);
    while at < out.len() {
        at += match (out[at], code_unit(&out, at)) {
            (_, Some(0xD800..=0xDBFF))
                if matches!(code_unit(&out, at + ESCAPE_BYTES), Some(0xDC00..=0xDFFF)) =>
            {
                2 * ESCAPE_BYTES
            }
            (_, Some(0xD800..=0xDFFF)) => {
                out[at..at + ESCAPE_BYTES].copy_from_slice(br"\ufffd");
                ESCAPE_BYTES
            }
            (b'\\', _) => 2,
            _ => 1,
        };
    }
    (out != json).then_some(out)
}

/// The value of the `\u` escape at an offset.
fn code_unit(json: &[u8], at: usize) -> Option<u16> {
    let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
    u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use crate::codec::{FieldValidation, MediaType, decode, peek};
    use crate::{Value, facts, json};

    fn config_map(json: &[u8]) -> Value {
        assert!(peek(json, MediaType::Json).is_ok());
        let schema = &facts::builtin().kind("", "v1", "ConfigMap").unwrap().schema;
        decode(json, MediaType::Json, schema, FieldValidation::Warn).unwrap().value
    }

    #[test]
    fn invalid_characters_become_replacement_characters() {
        let escapes = config_map(br#"{"data":{"k":"\ud800 \udc00\ud83d\ude00\\ud800\ud800"}}"#);
        assert_eq!(escapes["data"]["k"], "\u{fffd} \u{fffd}\u{1f600}\\ud800\u{fffd}");
        assert_eq!(config_map(b"{\"data\":{\"k\":\"\xe2\x82!\"}}")["data"]["k"], "\u{fffd}\u{fffd}!");
    }

    #[test]
    fn bytes_may_be_a_list_or_have_spare_bits() {
        let read = config_map(br#"{"binaryData":{"a":[97,98],"b":"YR=="}}"#);
        assert_eq!(read["binaryData"], json!({"a": "YWI=", "b": "YQ=="}));
    }

    #[test]
    fn repeated_objects_are_merged() {
        let read = config_map(
            br#"{"kind":"A","kind":"ConfigMap","metadata":{"name":"x"},"data":{"a":"1","b":"1"},
                "metadata":{"namespace":"y"},"data":{"b":"2"}}"#,
        );
        assert_eq!(read["metadata"], json!({"name": "x", "namespace": "y"}));
        assert_eq!(read["data"], json!({"a": "1", "b": "2"}));
    }
}
