//! URLs with nginx's variables, such as `https://$host/start?rd=$escaped_request_uri`.

use crate::matching::Head;
use http::header::HOST;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(Box<str>),
    Scheme,
    Host,
    /// The host with its port, as the client sent it.
    Authority,
    Method,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    PathAndQuery,
    EscapedPathAndQuery,
}

fn variable(name: &str) -> Option<Part> {
    Some(match name {
        "scheme" | "pass_access_scheme" => Part::Scheme,
        "host" | "server_name" => Part::Host,
        "http_host" | "best_http_host" => Part::Authority,
        "request_method" => Part::Method,
        "uri" => Part::Path,
        "args" | "query_string" => Part::Query,
        "is_args" => Part::QueryMark,
        "request_uri" => Part::PathAndQuery,
        "escaped_request_uri" => Part::EscapedPathAndQuery,
        _ => return None,
    })
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    if let Some(braced) = text.strip_prefix('{') {
        return braced.split_once('}');
    }
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    Some(text.split_at(end.unwrap_or(text.len())))
}

/// What follows a variable for the request's host, if the text starts with one.
pub(super) fn after_host_variable(text: &str) -> Option<&str> {
    let (name, rest) = split_variable(text.strip_prefix('$')?)?;
    matches!(variable(name)?, Part::Host | Part::Authority).then_some(rest)
}

/// A text with variables that stand for parts of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<Part>);

impl Template {
    /// `None` if the text has an unknown variable, or a character that no URL has.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            let (name, after) = split_variable(after)?;
            parts.extend([Part::Text(before.into()), variable(name)?]);
            rest = after;
        }
        parts.push(Part::Text(rest.into()));
        Some(Self(parts))
    }

    /// The text for a request.
    #[must_use]
    pub fn expand(&self, head: &Head<'_>, https: bool) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text.push_str(literal),
                Part::Scheme => text.push_str(if https { "https" } else { "http" }),
                Part::Host => text.push_str(&head.url_host()),
                Part::Authority => text.push_str(&authority(head)),
                Part::Method => text.push_str(head.method.as_str()),
                Part::Path => text.push_str(head.path),
                Part::Query => text.push_str(head.query.unwrap_or_default()),
                Part::QueryMark => text.extend(head.query.map(|_| '?')),
                Part::PathAndQuery => text.push_str(&head.target()),
                Part::EscapedPathAndQuery => text.extend(utf8_percent_encode(&head.target(), ESCAPED)),
            }
        }
        text
    }
}

/// The host that the request was routed by, with the port of its Host header. Nothing else of that header is used, so a
/// client cannot make a URL name another host or path than the one that it gets.
pub(super) fn authority(head: &Head<'_>) -> String {
    let mut port = None;
    head.headers.each(&HOST, &mut |value| {
        let after_colon = std::str::from_utf8(value).ok().and_then(|value| value.rsplit_once(':'));
        port = after_colon.and_then(|(_, port)| port.parse::<u16>().ok());
    });
    port.map_or_else(|| head.url_host().into_owned(), |port| format!("{}:{port}", head.url_host()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderMap, Method};

    fn expand(template: &str, host: &str) -> Option<String> {
        let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
        let (query, method) = (Some("q=1&r"), &Method::PUT);
        let head = Head { host: "a.com", path: "/x%20y", query, method, headers: &headers };
        Some(Template::parse(template)?.expand(&head, true))
    }

    #[test]
    fn known_variables_expand_and_invalid_templates_are_refused() {
        for (template, want) in [
            ("$scheme://$http_host$request_uri", Some("https://a.com:8443/x%20y?q=1&r")),
            ("//${host}x/?rd=$escaped_request_uri", Some("//a.comx/?rd=%2Fx%2520y%3Fq%3D1%26r")),
            ("$request_method:$uri$is_args$args", Some("PUT:/x%20y?q=1&r")),
            ("/$hostname", None),
            ("/${host", None),
            ("/$", None),
            ("/a\r\nb", None),
        ] {
            assert_eq!(expand(template, "A.com:8443").as_deref(), want, "{template}");
        }
    }

    #[test]
    fn only_a_port_is_taken_from_the_host_header() {
        assert_eq!(expand("$http_host", "a.com:80/public?").unwrap(), "a.com");
    }
}
