//! Repairs single lines of an HTTP/1 head. Each function gets a line without its line feed.
//!
//! Nothing that decides the length of a message is repaired, since a proxy in front could have read it differently.

use super::Dialect;
use super::target::{CARRIER, escaped};

/// What becomes of a line.
#[derive(Debug, PartialEq)]
pub(super) enum Line {
    Valid,
    /// These whole lines take its place.
    Repaired(Vec<u8>),
    Invalid,
}

pub(super) fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || b"!#$%&'*+.^_`|~".contains(&byte)
}

fn is_control(byte: &u8) -> bool {
    byte.is_ascii_control() && *byte != b'\t'
}

pub(super) fn without_return(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\r").unwrap_or(line)
}

fn trim_spaces(mut text: &[u8]) -> &[u8] {
    while let [b' ', rest @ ..] | [rest @ .., b' '] = text {
        text = rest;
    }
    text
}

/// The major and minor number of a version such as `HTTP/1.1`.
fn version(text: &[u8]) -> Option<(u16, u16)> {
    let (major, minor) = str::from_utf8(text).ok()?.strip_prefix("HTTP/")?.split_once('.')?;
    let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
    Some((number(major)?, number(minor)?))
}

/// What follows the method and its space in a request line.
pub(super) fn request(line: &[u8], dialect: Dialect) -> Line {
    let line = without_return(line);
    let trim = |text| if dialect == Dialect::Nginx { trim_spaces(text) } else { text };
    let text = trim(line);
    let Some(space) = memchr::memchr(b' ', text) else { return Line::Invalid };
    let (target, sent) = (&text[..space], trim(&text[space + 1..]));
    let known: &[u8] = match sent {
        b"HTTP/1.1" | b"HTTP/1.0" => sent,
        _ => match version(sent) {
            Some((1, 0)) => b"HTTP/1.0",
            Some((1, _)) => b"HTTP/1.1",
            _ => return Line::Invalid,
        },
    };
    match escaped(target) {
        None if known == sent && line.len() == target.len() + 1 + sent.len() => Line::Valid,
        None => Line::Repaired([target, b" ", known, b"\r\n"].concat()),
        Some(escaped) => {
            let mut lines = [escaped.as_bytes(), b" ", known, b"\r\n"].concat();
            if dialect == Dialect::Nginx {
                lines.extend([CARRIER.as_str().as_bytes(), b": ", target, b"\r\n"].concat());
            }
            Line::Repaired(lines)
        }
    }
}

/// A status line, and whether another response follows this one.
pub(super) fn status(line: &[u8]) -> (Line, bool) {
    let line = without_return(line);
    let (sent, rest) = line.split_at(memchr::memchr(b' ', line).unwrap_or(line.len()));
    let known: &[u8] = match version(sent) {
        Some((0, _)) | None => return (Line::Invalid, false),
        Some((1, 0)) => b"HTTP/1.0",
        Some(_) => b"HTTP/1.1",
    };
    let spaces = rest.iter().take_while(|byte| **byte == b' ').count();
    let digits = rest[spaces..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (code, reason) = rest[spaces..].split_at(digits);
    let is_readable = !reason.iter().any(is_control);
    let line = match (digits, reason) {
        (3, [] | [b' ', ..]) if known == sent && spaces == 1 && is_readable => Line::Valid,
        (3, _) => {
            let reason = if is_readable { trim_spaces(reason) } else { &[] };
            Line::Repaired([known, b" ", code, b" ", reason, b"\r\n"].concat())
        }
        _ => Line::Invalid,
    };
    (line, code.starts_with(b"1") && code != b"101")
}

/// The name and the value of a header line with a valid name.
pub(super) fn name_and_value(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = line.iter().position(|byte| !is_token(*byte))?;
    (end > 0 && line[end] == b':').then(|| (&line[..end], &line[end + 1..]))
}

fn resembles_framing(name: &[u8]) -> bool {
    let letters = || name.iter().filter(|byte| byte.is_ascii_alphabetic()).map(u8::to_ascii_lowercase);
    ["contentlength", "transferencoding"].iter().any(|known| letters().eq(known.bytes()))
}

/// Whether hyper takes a header line with this value as it is. It refuses a request with control characters itself.
pub(super) fn is_usual(name: &[u8], value: &[u8], is_response: bool) -> bool {
    if is_response {
        !value.iter().any(is_control) && !is_identity(name, value)
    } else {
        !value.ends_with(b"\r")
    }
}

fn is_identity(name: &[u8], value: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"transfer-encoding") && trim_spaces(value).eq_ignore_ascii_case(b"identity")
}

/// Repairs a header line that nginx accepts and hyper does not. One with a name that hyper cannot hold is dropped.
pub(super) fn field(mut line: &[u8], is_response: bool) -> Line {
    while let [rest @ .., b'\r'] = line {
        line = rest;
    }
    let mut parts = line.splitn(2, |byte| *byte == b':');
    let (name, value) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if is_response && (is_identity(name, value) || line.starts_with(b"HTTP/")) {
        return Line::Repaired(Vec::new());
    }
    let is_unsafe = |byte: &u8| if is_response { matches!(byte, 0 | b'\r') } else { is_control(byte) };
    if name.is_empty()
        || name.iter().any(|byte| matches!(byte, 0..=b' ' | 0x7f))
        || value.iter().any(is_unsafe)
        || resembles_framing(name)
    {
        return Line::Invalid;
    }
    if !name.iter().copied().all(is_token) {
        return Line::Repaired(Vec::new());
    }
    let value: Vec<u8> = value.iter().map(|byte| if is_control(byte) { b' ' } else { *byte }).collect();
    Line::Repaired([name, b":", &value, b"\r\n"].concat())
}
