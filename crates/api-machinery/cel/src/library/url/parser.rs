//! URL parsing.
//!
//! Matches Go's `net/url`, whose errors users see.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that Go escapes in a path.
const PATH_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// A parsed URL.
#[derive(Debug, Default)]
pub(crate) struct Url {
    pub(crate) written: Box<str>,
    pub(super) scheme: String,
    /// With the port.
    pub(super) host: String,
    pub(super) path: String,
    pub(super) query: String,
}

/// A string that is not a valid URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("parse {url:?}: {cause}")]
pub(crate) struct UrlError {
    url: String,
    cause: SyntaxError,
}

/// What is invalid in a URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("empty url")]
    Empty,
    #[error("invalid URI for request")]
    NotRequestUri,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("net/url: invalid userinfo")]
    Userinfo,
    #[error("missing ']' in host")]
    UnclosedBracket,
    #[error("invalid port {0:?} after host")]
    Port(String),
    #[error("invalid character {:?} in host name", .0.to_string())]
    HostCharacter(char),
    #[error("invalid URL escape {0:?}")]
    Escape(String),
}

/// Checks that a string is a request URI: an absolute URL or an absolute path.
pub(crate) fn check(text: &str) -> Result<(), UrlError> {
    parse(text, true).map(|_| ())
}

pub(super) fn parse(text: &str, is_request: bool) -> Result<Url, UrlError> {
    let (whole, fragment) = match text.split_once('#') {
        Some((whole, fragment)) if !is_request => (whole, fragment),
        _ => (text, ""),
    };
    let url = parts(whole, is_request).and_then(|url| {
        unescape(fragment)?;
        Ok(Url { written: text.into(), ..url })
    });
    url.map_err(|cause| UrlError { url: text.to_owned(), cause })
}

fn parts(text: &str, is_request: bool) -> Result<Url, SyntaxError> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err(SyntaxError::ControlCharacter);
    }
    if text.is_empty() && is_request {
        return Err(SyntaxError::Empty);
    }
    let (scheme, rest) = scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Url::default() };
    if !rest.starts_with('/') && rest != "*" {
        if !scheme.is_empty() {
            return Ok(url);
        }
        if is_request {
            return Err(SyntaxError::NotRequestUri);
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
    url.path =
        if is_escaped { path.to_owned() } else { utf8_percent_encode(&plain, PATH_ESCAPES).to_string() };
    Ok(url)
}

fn scheme(text: &str) -> Result<(&str, &str), SyntaxError> {
    let end = text.bytes().position(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(&byte));
    match end {
        Some(0) if text.starts_with(':') => Err(SyntaxError::MissingScheme),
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

fn host(authority: &str) -> Result<String, SyntaxError> {
    let (user, host) =
        authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
    let is_user = |user: &str| {
        user.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte))
    };
    if user.is_some_and(|user| !is_user(user)) {
        return Err(SyntaxError::Userinfo);
    }
    let port = if host.starts_with('[') {
        &host[host.rfind(']').ok_or(SyntaxError::UnclosedBracket)? + 1..]
    } else {
        host.rfind(':').map_or("", |colon| &host[colon..])
    };
    if !is_port(port) {
        return Err(SyntaxError::Port(port.to_owned()));
    }
    let allowed = |byte: u8| is_unreserved(byte) || byte >= 0x80 || b"!$&'()*+,;=:[]<>\"%".contains(&byte);
    if let Some(wrong) = host.bytes().find(|byte| !allowed(*byte)) {
        return Err(SyntaxError::HostCharacter(wrong.into()));
    }
    // Only non-ASCII bytes and the `%` of an IPv6 zone may be escaped in a host.
    let mut rest = host;
    while let Some(percent) = rest.find('%') {
        let escaped = &rest.as_bytes()[percent..rest.len().min(percent + 3)];
        if !matches!(escaped, [_, b'8'..=b'9' | b'a'..=b'f' | b'A'..=b'F', _] | b"%25") {
            return Err(SyntaxError::Escape(String::from_utf8_lossy(escaped).into_owned()));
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

/// Decodes `%XX` escapes, replacing invalid UTF-8 with U+FFFD. Go rejects a `%` without two hex digits.
pub(super) fn unescape(text: &str) -> Result<String, SyntaxError> {
    for (percent, _) in text.match_indices('%') {
        let escaped = &text.as_bytes()[percent..text.len().min(percent + 3)];
        if escaped.len() < 3 || !escaped[1..].iter().all(u8::is_ascii_hexdigit) {
            return Err(SyntaxError::Escape(String::from_utf8_lossy(escaped).into_owned()));
        }
    }
    Ok(percent_decode_str(text).decode_utf8_lossy().into_owned())
}
