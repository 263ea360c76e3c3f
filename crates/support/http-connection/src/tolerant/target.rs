//! Request targets with bytes that the `http` crate refuses: `"`, `<`, `>`, a backtick, and what is not UTF-8.
//!
//! Handlers see them percent-encoded. The bytes as they were sent travel through hyper in a header with a random name,
//! which no client can forge, and which [`restore_target`] removes.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use hyper::header::{HeaderName, HeaderValue};
use hyper::{Request, Uri, Version};

pub(super) static CARRIER: LazyLock<HeaderName> = LazyLock::new(|| {
    let name = format!("{:016x}", RandomState::new().hash_one(0));
    HeaderName::try_from(name).expect("hexadecimal digits are a header name")
});

/// Whether a target with this byte may have to be escaped.
pub(super) fn is_unusual(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

fn escape(raw: &[u8]) -> String {
    let mut escaped = String::with_capacity(raw.len());
    let push = |escaped: &mut String, byte: u8| {
        escaped.push('%');
        escaped
            .extend([byte >> 4, byte & 15].map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])));
    };
    for chunk in raw.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() && is_unusual(character as u8) {
                push(&mut escaped, character as u8);
            } else {
                escaped.push(character);
            }
        }
        chunk.invalid().iter().for_each(|byte| push(&mut escaped, *byte));
    }
    escaped
}

/// The percent-encoded form of a target, if hyper accepts that and would refuse the target itself.
pub(super) fn escaped(raw: &[u8]) -> Option<String> {
    if !raw.iter().copied().any(is_unusual) || raw.iter().any(|byte| matches!(byte, 0..=b' ' | 0x7f)) {
        return None;
    }
    let is_accepted = |target: &str| Uri::try_from(target).is_ok();
    if str::from_utf8(raw).is_ok_and(is_accepted) {
        return None;
    }
    Some(escape(raw)).filter(|escaped| is_accepted(escaped))
}

/// A request extension with the target as the client sent it, if the request's URI is an escaped form of that.
#[derive(Debug, Clone)]
pub struct RawTarget(HeaderValue);

impl RawTarget {
    /// The path and query of `uri`, with the client's bytes in each part that has not been changed since.
    #[must_use]
    pub fn spell(&self, uri: &Uri) -> Vec<u8> {
        let raw = self.0.as_bytes().split(|byte| *byte == b'#').next().unwrap_or_default();
        let mut parts = raw.splitn(2, |byte| *byte == b'?');
        let (mut path, query) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        if !path.starts_with(b"/") {
            let mut slashes = memchr::memchr_iter(b'/', path);
            path = slashes.nth(2).map(|after_authority| &path[after_authority..]).unwrap_or_default();
        }
        let mut target = if escape(path) == uri.path() { path } else { uri.path().as_bytes() }.to_vec();
        if let Some(current) = uri.query() {
            target.push(b'?');
            // A rewrite puts its own parameters first.
            match current.strip_suffix(&escape(query)) {
                Some(added) => target.extend(added.as_bytes().iter().chain(query)),
                None => target.extend(current.as_bytes()),
            }
        }
        target
    }
}

/// Gives a request from a [`Tolerant`](crate::Tolerant) stream its URI, and a [`RawTarget`] if that had to be escaped.
pub fn restore_target<B>(request: &mut Request<B>) {
    let Some(raw) = request.headers_mut().remove(&*CARRIER) else { return };
    if request.version() == Version::HTTP_2 {
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = escape(raw.as_bytes()).try_into().ok();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request.extensions_mut().insert(RawTarget(raw));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_that_hyper_refuses_is_escaped() {
        for (raw, want) in [
            (&b"/a?q=up{job=\"a\"}"[..], Some("/a?q=up{job=%22a%22}")),
            (b"/`<>\xe9\xc3\xa9", Some("/%60%3C%3E%E9\u{e9}")),
            (b"/\"\xc3\xa9?`", None),
            (b"/a", None),
            (b"/<\r\n", None),
        ] {
            assert_eq!(escaped(raw).as_deref(), want);
        }
    }

    #[test]
    fn the_raw_bytes_return_to_the_parts_that_are_unchanged() {
        for (raw, uri, want) in [
            ("/<%3C?>%3E#x", "/%3C%3C?%3E%3E", "/<%3C?>%3E"),
            ("/app/<?>", "/%3C?p=1&%3E", "/%3C?p=1&>"),
            ("http://a.com/<?>", "/%3C?other", "/<?other"),
        ] {
            let spelled = RawTarget(HeaderValue::from_static(raw)).spell(&Uri::from_static(uri));
            assert_eq!(spelled, want.as_bytes());
        }
    }
}
