//! URL parsing.
//!
//! Matches Go's `net/url`, whose errors users see.

use std::fmt::Write as _;

/// A URL that was read.
#[derive(Debug, Default)]
pub(crate) struct Url {
    pub(crate) written: Box<str>,
    pub(super) scheme: String,
    /// With the port.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) query: String,
}

/// Whether a text is an absolute URL or a path, as requests have them.
pub(crate) fn check(text: &str) -> Result<(), String> {
    parse(text, true).map(|_| ())
}

pub(super) fn parse(text: &str, is_request: bool) -> Result<Url, String> {
    let (whole, fragment) = match text.split_once('#') {
        Some((whole, fragment)) if !is_request => (whole, fragment),
        _ => (text, ""),
    };
    let url = parts(whole, is_request).and_then(|url| {
        unescape(fragment)?;
        Ok(Url { written: text.into(), ..url })
    });
    url.map_err(|why| format!("parse {text:?}: {why}"))
}

fn parts(text: &str, is_request: bool) -> Result<Url, String> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    if text.is_empty() && is_request {
        return Err("empty url".to_owned());
    }
    let (scheme, rest) = scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Url::default() };
    if !rest.starts_with('/') && rest != "*" {
        if !scheme.is_empty() {
            return Ok(url);
        }
        if is_request {
            return Err("invalid URI for request".to_owned());
        }
    }
    let has_host = !scheme.is_empty() || !is_request && !rest.starts_with("///");
    let path = match rest.strip_prefix("//").filter(|_| has_host) {
        Some(after) => {
            let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
            url.host = host(authority)?;
            path
        }
        None => rest,
    };
    let plain = unescape(path)?;
    let is_escaped = path.bytes().all(|byte| is_unreserved(byte) || b"!$&'()*+,;=:@/[]%".contains(&byte));
    url.path = if is_escaped { path.to_owned() } else { escape(&plain) };
    Ok(url)
}

fn scheme(text: &str) -> Result<(&str, &str), String> {
    let end = text.bytes().position(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(&byte));
    match end {
        Some(0) if text.starts_with(':') => Err("missing protocol scheme".to_owned()),
        Some(end)
            if text[end..].starts_with(':')
                && text.starts_with(|first: char| first.is_ascii_alphabetic()) =>
        {
            Ok((&text[..end], &text[end + 1..]))
        }
        _ => Ok(("", text)),
    }
}

fn is_port(text: &str) -> bool {
    text.strip_prefix(':').map_or(text.is_empty(), |port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

fn host(authority: &str) -> Result<String, String> {
    let (user, host) =
        authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
    let is_user = |user: &str| {
        user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte))
    };
    if user.is_some_and(|user| !is_user(user)) {
        return Err("net/url: invalid userinfo".to_owned());
    }
    let port = if host.starts_with('[') {
        &host[host.rfind(']').ok_or("missing ']' in host")? + 1..]
    } else {
        host.rfind(':').map_or("", |colon| &host[colon..])
    };
    if !is_port(port) {
        return Err(format!("invalid port {port:?} after host"));
    }
    let allowed = |byte: u8| is_unreserved(byte) || byte >= 0x80 || b"!$&'()*+,;=:[]<>\"%".contains(&byte);
    if let Some(wrong) = host.bytes().find(|byte| !allowed(*byte)) {
        return Err(format!("invalid character {:?} in host name", char::from(wrong).to_string()));
    }
    // Only what is no ASCII may be escaped here, and the mark of a zone.
    let mut rest = host;
    while let Some(percent) = rest.find('%') {
        let escaped = &rest.as_bytes()[percent..rest.len().min(percent + 3)];
        if !matches!(escaped, [_, b'8'..=b'9' | b'a'..=b'f' | b'A'..=b'F', _] | b"%25") {
            return Err(format!("invalid URL escape {:?}", String::from_utf8_lossy(escaped)));
        }
        rest = &rest[percent + 1..];
    }
    unescape(host)
}

pub(super) fn split_port(host: &str) -> (&str, &str) {
    let colon = host.rfind(':').filter(|colon| is_port(&host[*colon..]));
    let (name, port) = colon.map_or((host, ""), |colon| (&host[..colon], &host[colon + 1..]));
    let inner = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    (inner.unwrap_or(name), port)
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte)
}

/// Bytes that are no text any more become marks for that.
pub(super) fn unescape(text: &str) -> Result<String, String> {
    if !text.contains('%') {
        return Ok(text.to_owned());
    }
    let bytes = text.as_bytes();
    let mut plain = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        at += 1;
        if byte != b'%' {
            plain.push(byte);
            continue;
        }
        let escaped = &bytes[at..bytes.len().min(at + 2)];
        let digits =
            std::str::from_utf8(escaped).ok().filter(|digits| digits.len() == 2 && !digits.starts_with('+'));
        let Some(byte) = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok()) else {
            return Err(format!("invalid URL escape {:?}", format!("%{}", String::from_utf8_lossy(escaped))));
        };
        plain.push(byte);
        at += 2;
    }
    Ok(String::from_utf8_lossy(&plain).into_owned())
}

fn escape(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len() + 16);
    for byte in path.bytes() {
        if is_unreserved(byte) || b"$&+,/:;=@".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}
