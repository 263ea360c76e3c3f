//! Rewrites a backend's URLs to go through the proxy.
//!
//! A backend does not know its proxy path: its `/style.css` must become
//! `/api/v1/namespaces/default/pods/web/proxy/style.css`. As in upstream's `rewriteURL`, this applies to URLs with an
//! absolute path that point to the backend under any of its names.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The characters that are invalid anywhere in a URL.
const INVALID: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
/// What Go encodes in a path.
const GO_PATH: &AsciiSet = &INVALID.add(b'!').add(b'\'').add(b'(').add(b')').add(b'*');

/// The link rewriting settings for one response.
#[derive(Debug, Clone)]
pub(in crate::tunnel) struct Links {
    /// The proxy's own path, percent-encoded, without a slash at the end.
    pub prefix: String,
    /// The backend's own host names, which the client cannot reach.
    pub backend: Vec<String>,
    /// The host that the client used, which the backend sees in the `Host` header.
    pub host: String,
}

/// How a link is split for rewriting.
struct LinkSplit {
    /// Whether scheme and host stay.
    keeps_host: bool,
    /// Whether the proxy's path is missing.
    needs_prefix: bool,
    /// Where the path begins.
    path: usize,
}

impl Links {
    /// The new value of a `Location` header.
    pub(super) fn location(&self, link: &str) -> String {
        match self.cut(link.as_bytes()) {
            Some(cut) => escape(&self.join(link, &cut, cut.path), true),
            None => escape(link, false),
        }
    }

    /// The new value of an attribute of a page; none if it is right as it is.
    pub(super) fn attribute(&self, value: &str) -> Option<String> {
        let (link, offsets) = decode(value);
        let cut = self.cut(&link)?;
        Some(self.join(value, &cut, offsets[cut.path]))
    }

    fn join(&self, link: &str, cut: &LinkSplit, path: usize) -> String {
        let host = if cut.keeps_host { &link[..path] } else { "" };
        let prefix = if cut.needs_prefix { self.prefix.as_str() } else { "" };
        format!("{host}{prefix}{}", &link[path..])
    }

    fn cut(&self, link: &[u8]) -> Option<LinkSplit> {
        let (host, path) = split(link)?;
        let ours = host == self.host.as_bytes();
        let theirs = self.backend.iter().any(|name| name.as_bytes() == host);
        if !(host.is_empty() || ours || theirs) || link.get(path) != Some(&b'/') {
            return None;
        }
        let keeps_host = ours && !host.is_empty();
        let needs_prefix = !link[path..].starts_with(self.prefix.as_bytes());
        (needs_prefix || theirs).then_some(LinkSplit { keeps_host, needs_prefix, path })
    }
}

/// Host, empty if there is none, and where the path begins. None for `mailto:` and the like.
fn split(link: &[u8]) -> Option<(&[u8], usize)> {
    let space = link.iter().take_while(|b| b.is_ascii_whitespace()).count();
    let text = &link[space..];
    let letters = text.iter().take_while(|b| b.is_ascii_alphanumeric() || b"+-.".contains(b)).count();
    let scheme = if letters > 0 && text.get(letters) == Some(&b':') { letters + 1 } else { 0 };
    let Some(rest) = text[scheme..].strip_prefix(b"//") else {
        return (scheme == 0).then_some((&[], space));
    };
    let length = rest.iter().position(|b| b"/?#".contains(b)).unwrap_or(rest.len());
    Some((&rest[..length], space + scheme + 2 + length))
}

/// Percent-encodes the characters that are invalid in a URL, so that it cannot be misread. In a path that is changed or
/// invalid, also encodes what Go does.
pub(super) fn escape(link: &str, changed: bool) -> String {
    let (path, query) = link.split_at(link.find(['?', '#']).unwrap_or(link.len()));
    let strict = changed || utf8_percent_encode(path, INVALID).to_string() != path;
    let path = utf8_percent_encode(path, if strict { GO_PATH } else { INVALID });
    path.chain(utf8_percent_encode(query, INVALID)).collect()
}

/// The text of an attribute, and where each of its bytes, and its end, is written in the page. Characters that mean
/// something to a link may be written as entities; others are left as they are written.
fn decode(value: &str) -> (Vec<u8>, Vec<usize>) {
    let (mut text, mut offsets) = (Vec::with_capacity(value.len()), Vec::with_capacity(value.len() + 1));
    let mut at = 0;
    while at < value.len() {
        offsets.push(at);
        let entity =
            value[at..].strip_prefix('&').and_then(|rest| rest.split_once(';')).map(|(name, _)| name);
        match entity.and_then(|name| Some((name.len(), character(name)?))) {
            Some((length, byte)) => {
                text.push(byte);
                at += length + 2;
            }
            None => {
                // Byte by byte; a cut is only made before a slash.
                text.push(value.as_bytes()[at]);
                at += 1;
                while !value.is_char_boundary(at) {
                    offsets.push(at);
                    text.push(value.as_bytes()[at]);
                    at += 1;
                }
            }
        }
    }
    offsets.push(value.len());
    (text, offsets)
}

fn character(entity: &str) -> Option<u8> {
    let code = match entity.strip_prefix('#') {
        Some(number) => match number.strip_prefix(['x', 'X']) {
            Some(hex) => u8::from_str_radix(hex, 16).ok()?,
            None => number.parse().ok()?,
        },
        None => match entity {
            "sol" => b'/',
            "colon" => b':',
            "num" => b'#',
            "quest" => b'?',
            "amp" => b'&',
            _ => return None,
        },
    };
    code.is_ascii().then_some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links() -> Links {
        Links {
            prefix: "/pods/web/proxy".into(),
            backend: vec!["10.0.0.1:80".into(), "10.0.0.1".into()],
            host: "localhost:8001".into(),
        }
    }

    #[test]
    fn backend_locations_are_rewritten_to_the_proxy_path() {
        for (link, new) in [
            ("/login", "/pods/web/proxy/login"),
            ("/a/?q=/b#/c", "/pods/web/proxy/a/?q=/b#/c"),
            ("login", "login"),
            ("?q=1", "?q=1"),
            ("#there", "#there"),
            ("", ""),
            ("http://10.0.0.1/a/", "/pods/web/proxy/a/"),
            ("http://10.0.0.1:80/a", "/pods/web/proxy/a"),
            ("//10.0.0.1:80/a", "/pods/web/proxy/a"),
            ("http://localhost:8001/a", "http://localhost:8001/pods/web/proxy/a"),
            ("http://10.0.0.1:81/a", "http://10.0.0.1:81/a"),
            ("https://example.com/a", "https://example.com/a"),
            ("//example.com/a", "//example.com/a"),
            // A server that heeds X-Forwarded-Uri.
            ("/pods/web/proxy/a", "/pods/web/proxy/a"),
            ("http://10.0.0.1/pods/web/proxy/a", "/pods/web/proxy/a"),
            ("mailto:a@b", "mailto:a@b"),
            ("/%00<script>alert(1)</script>/", "/pods/web/proxy/%00%3Cscript%3Ealert%281%29%3C/script%3E/"),
            ("http://x/<b>(1)?(ü)", "http://x/%3Cb%3E%281%29?(%C3%BC)"),
            ("http://x/a(1)", "http://x/a(1)"),
        ] {
            assert_eq!(links().location(link), new, "{link}");
        }
    }

    #[test]
    fn attribute_links_are_rewritten_with_html_entities_preserved() {
        for (value, new) in [
            ("/a?b=1&amp;c=2&nbsp;", Some("/pods/web/proxy/a?b=1&amp;c=2&nbsp;")),
            ("&#x2F;a&#47;ü", Some("/pods/web/proxy&#x2F;a&#47;ü")),
            ("http&colon;//10.0.0.1&sol;a", Some("/pods/web/proxy&sol;a")),
            (" /a", Some("/pods/web/proxy/a")),
            ("ü&/a", None),
            ("javascript:go('/a')", None),
        ] {
            assert_eq!(links().attribute(value).as_deref(), new, "{value}");
        }
    }
}
