//! The spelling of a path that nginx matches against its locations: decoded, and with repeated slashes merged.
//!
//! Unlike in nginx, an escaped character that separates the parts of a URL stays escaped, since a backend would not take
//! it for a separator.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// What a path cannot have unescaped.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// `None` if that is the path itself, or is not UTF-8.
pub(crate) fn canonical(path: &str) -> Option<String> {
    let mut rest = path.as_bytes();
    if !rest.windows(2).any(|pair| matches!(pair, [b'%', _] | [b'/', b'/'])) {
        return None;
    }
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        let digit = |at: usize| char::from(*rest.get(at)?).to_digit(16);
        let escaped =
            digit(1).zip(digit(2)).filter(|_| first == b'%').map(|(high, low)| (high << 4 | low) as u8);
        let decoded = escaped.filter(|byte| !byte.is_ascii_control() && !b"/\\;?#%".contains(byte));
        // Otherwise `%%36%31` would become another escape.
        if first == b'%' && escaped.is_none() {
            return None;
        }
        if first != b'/' || bytes.last() != Some(&b'/') {
            bytes.push(decoded.unwrap_or(first));
        }
        rest = &rest[if decoded.is_some() { 3 } else { 1 }..];
    }
    String::from_utf8(bytes).ok().filter(|canonical| canonical != path)
}

/// Makes a part of a [`canonical`] path fit for a request.
pub(crate) fn escape(part: &str) -> String {
    utf8_percent_encode(part, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_and_slashes_merged_but_separators_stay_escaped() {
        for (path, want) in [
            ("//a///b/", Some("/a/b/")),
            ("/%61%20caf%C3%a9", Some("/a caf\u{e9}")),
            ("/%40a%2F%3f%2561%00", Some("/@a%2F%3f%2561%00")),
            ("/a%2Fb", None),
            ("/%%36%31", None),
            ("/%e9", None),
            ("/a/b", None),
        ] {
            assert_eq!(canonical(path).as_deref(), want, "{path}");
        }
    }
}
