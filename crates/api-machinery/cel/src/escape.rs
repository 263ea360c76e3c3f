//! Escapes field names as CEL identifiers, which allow only letters, digits and underscores.
//!
//! Matches upstream's `pkg/cel/escaping.go`.

use std::borrow::Cow;

/// The reserved words of CEL.
pub(crate) const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Whether a name is a valid CEL identifier without escaping.
pub fn is_identifier(name: &str) -> bool {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    plain && !name.starts_with(|first: char| first.is_ascii_digit()) && !RESERVED.contains(&name)
}

/// Escapes a field name for use in expressions. `None` if it cannot be escaped.
pub fn escape(name: &str) -> Option<Cow<'_, str>> {
    if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    if RESERVED.contains(&name) {
        return Some(format!("__{name}__").into());
    }
    if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') && !name.contains("__") {
        return Some(name.into());
    }
    let mut escaped = String::with_capacity(name.len() + 16);
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        let (taken, written) = match first {
            '_' if rest.starts_with("__") => (2, "__underscores__"),
            '.' => (1, "__dot__"),
            '-' => (1, "__dash__"),
            '/' => (1, "__slash__"),
            plain if plain.is_ascii_alphanumeric() || plain == '_' => (1, &rest[..1]),
            _ => return None,
        };
        escaped.push_str(written);
        rest = &rest[taken..];
    }
    Some(escaped.into())
}

/// The field name for an escaped identifier; `None` if it has an invalid escape.
pub(crate) fn unescape(escaped: &str) -> Option<Cow<'_, str>> {
    if !escaped.contains("__") {
        return Some(escaped.into());
    }
    let mut name = String::with_capacity(escaped.len());
    let mut rest = escaped;
    while let Some(start) = rest.find("__") {
        let after = &rest[start + 2..];
        // An escape is enclosed in double underscores, and contains no underscore itself.
        let end = after.find('_').filter(|end| *end > 0 && after[*end..].starts_with("__"));
        let Some(end) = end else {
            let next = start + 1;
            name.push_str(&rest[..next]);
            rest = &rest[next..];
            continue;
        };
        name.push_str(&rest[..start]);
        match &after[..end] {
            "underscores" => name.push_str("__"),
            "dot" => name.push('.'),
            "dash" => name.push('-'),
            "slash" => name.push('/'),
            word if RESERVED.contains(&word) && word.len() + 4 == escaped.len() => name.push_str(word),
            _ => return None,
        }
        rest = &after[end + 2..];
    }
    name.push_str(rest);
    Some(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_names_round_trip_through_escaping() {
        for (name, escaped) in [
            ("a", Some("a")),
            ("a_b", Some("a_b")),
            ("namespace", Some("__namespace__")),
            ("a__b", Some("a__underscores__b")),
            ("a-b.c/d", Some("a__dash__b__dot__c__slash__d")),
            ("_", Some("_")),
            ("a!", None),
            ("1a", None),
            ("", None),
            ("é", None),
        ] {
            assert_eq!(escape(name).as_deref(), escaped, "{name}");
            if let Some(escaped) = escaped {
                assert_eq!(unescape(escaped).as_deref(), Some(name));
            }
        }
        for (escaped, name) in [
            ("__illegal__", None),
            ("a__namespace__", None),
            ("a__", Some("a__")),
            ("__", Some("__")),
            ("_____", Some("_____")),
            ("__a", Some("__a")),
        ] {
            assert_eq!(unescape(escaped).as_deref(), name, "{escaped}");
        }
    }
}
