//! The request target that Go's `net/url` makes of a path in a manifest, such as that of a probe.
//!
//! Unlike the WHATWG URL standard, it keeps `.` and `..`, and a backslash is no slash. Unlike Go, it escapes the
//! characters of a query that hyper refuses to send: space, `"`, `<` and `>`.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// What Go escapes in a path.
const PATH: &AsciiSet = &NON_ALPHANUMERIC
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
const QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');

/// The path and query to send for a URL or a part of one. Its scheme, host and fragment are dropped, and text that is
/// no URL is taken for a path.
pub fn request_target(reference: &str) -> String {
    let target = parse(reference).unwrap_or_else(|| percent_encode(reference.as_bytes(), PATH).to_string());
    if target.starts_with('/') { target } else { format!("/{target}") }
}

fn parse(reference: &str) -> Option<String> {
    let (url, fragment) = reference.split_once('#').unwrap_or((reference, ""));
    let (rest, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let hierarchy = match rest.split_once(':') {
        Some((scheme, after)) if !scheme.contains('/') => {
            (is_scheme(scheme) && after.starts_with('/')).then_some(after)?
        }
        _ => rest,
    };
    let path = match hierarchy.strip_prefix("//") {
        Some(host) if !rest.starts_with("///") => &host[host.find('/').unwrap_or(host.len())..],
        _ => hierarchy,
    };
    if url.bytes().any(|byte| byte.is_ascii_control()) || !is_escaped(path) || !is_escaped(fragment) {
        return None;
    }
    let is_kept = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@!'()*[]%".contains(&byte);
    let path = match path.bytes().all(is_kept) {
        true => path.to_owned(),
        false => percent_encode(&percent_decode_str(path).collect::<Vec<u8>>(), PATH).to_string(),
    };
    Some(format!("{path}{}", percent_encode(query.as_bytes(), QUERY)))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// Whether two hexadecimal digits follow every `%`.
fn is_escaped(text: &str) -> bool {
    let is_pair = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    text.split('%').skip(1).all(|after| after.as_bytes().get(..2).is_some_and(is_pair))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::samples::TARGETS;

    #[test]
    fn odd_paths_become_valid_request_targets() {
        for (path, expected) in TARGETS.iter().chain(&[("/?a=\"<b c>\"", "/?a=%22%3Cb%20c%3E%22")]) {
            assert_eq!(request_target(path), *expected, "{path:?}");
            assert!(expected.parse::<http::Uri>().is_ok(), "{expected}");
        }
    }
}
