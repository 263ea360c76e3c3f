//! Scalar resolution as in `go.yaml.in/yaml/v2`: YAML 1.1 with Go's number syntax.

use std::borrow::Cow;

/// The resolved value of a scalar.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    /// Within the range of `i64` or `u64`.
    Integer(i128),
    Float(f64),
    /// A string.
    Text,
}

/// Resolves a plain scalar.
pub(super) fn resolve(text: &str) -> Scalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Scalar::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Scalar::Bool(false);
        }
        ".nan" | ".NaN" | ".NAN" => return Scalar::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Scalar::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return Scalar::Float(f64::NEG_INFINITY),
        _ => {}
    }
    let number = match text.as_bytes()[0] {
        b'.' => decimal(text),
        b'0'..=b'9' | b'+' | b'-' => {
            let digits: Cow<'_, str> =
                if text.contains('_') { text.replace('_', "").into() } else { text.into() };
            integer(&digits).map(Scalar::Integer).or_else(|| decimal(&digits))
        }
        _ => None,
    };
    number.unwrap_or(Scalar::Text)
}

/// Resolves a scalar with a standard YAML tag. `None` if the text is invalid for the tag.
pub(super) fn tagged(tag: &str, text: &str) -> Option<Scalar> {
    match (tag, resolve(text)) {
        ("int", scalar @ Scalar::Integer(_))
        | ("float", scalar @ (Scalar::Float(_) | Scalar::Integer(_)))
        | ("bool", scalar @ Scalar::Bool(_))
        | ("null", scalar @ Scalar::Null) => Some(scalar),
        ("int" | "float" | "bool" | "null", _) => None,
        _ => Some(Scalar::Text),
    }
}

/// Parses an integer like Go's `ParseInt` with base 0: a leading zero means octal.
fn integer(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', _, ..] => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    // `from_str_radix` would accept a second sign.
    if !digits.starts_with(|c: char| c.is_ascii_hexdigit()) {
        return None;
    }
    let size = i128::from_str_radix(digits, radix).ok()?;
    let value = if text.starts_with('-') { -size } else { size };
    let fits = i64::try_from(value).is_ok() || unsigned.len() == text.len() && u64::try_from(value).is_ok();
    fits.then_some(value)
}

fn decimal(text: &str) -> Option<Scalar> {
    let shaped = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-'));
    // A number that is too large stays a string.
    let number = text.parse::<f64>().ok().filter(|number| shaped && number.is_finite())?;
    Some(Scalar::Float(number))
}
