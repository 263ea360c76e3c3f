//! External authentication: the request that ingress-nginx sends to `auth-url`, and what it takes from the response.

use super::template::{Template, after_host_variable, authority};
use crate::header_names::remove_spellings;
use crate::matching::Head;
use http::header::{CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};

/// Headers by which other proxies describe the request. Auth services read them too, so a client must not set them.
const FOREIGN: [&str; 3] = ["x-forwarded-uri", "x-forwarded-method", "forwarded"];

/// The URL of an auth service. Only its path and query can depend on more of the request than the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthUrl {
    /// Whether it is reached with TLS.
    pub https: bool,
    /// Its name or IP address; `None` is the request's host.
    pub host: Option<String>,
    /// Its port.
    pub port: u16,
    target: Template,
}

impl AuthUrl {
    /// `None` unless it is an `http` or `https` URL whose host is either literal or `$host`.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let (https, rest) = match url.split_once("://")? {
            ("http", rest) => (false, rest),
            ("https", rest) => (true, rest),
            _ => return None,
        };
        let (host, rest) = if let Some(rest) = after_host_variable(rest) {
            (None, rest)
        } else if let Some(bracketed) = rest.strip_prefix('[') {
            let (ip, rest) = bracketed.split_once(']')?;
            (Some(ip.parse::<std::net::Ipv6Addr>().ok()?.to_string()), rest)
        } else {
            let (name, rest) = split_while(rest, |c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
            (Some(name.to_ascii_lowercase()), rest)
        };
        let (port, rest) = match rest.strip_prefix(':').map(|rest| split_while(rest, |c| c.is_ascii_digit()))
        {
            Some((digits, rest)) => (digits.parse().ok()?, rest),
            None => (if https { 443 } else { 80 }, rest),
        };
        let target = match rest {
            _ if rest.starts_with('/') || rest.starts_with("$request_uri") => Template::parse(rest)?,
            _ if rest.is_empty() || rest.starts_with('?') => Template::parse(&format!("/{rest}"))?,
            _ => return None,
        };
        (host.as_deref() != Some("")).then_some(Self { https, host, port, target })
    }
}

fn split_while(text: &str, fits: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !fits(c)).unwrap_or(text.len()))
}

/// Asks a service whether to serve each request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAuth {
    /// The namespace of the Ingress, whose NetworkPolicies apply to the connection.
    pub namespace: String,
    /// The service.
    pub url: AuthUrl,
    /// The method to ask with; `None` is GET.
    pub method: Option<Method>,
    /// Where to send a client for which the service responds with 401.
    pub signin: Option<Template>,
    /// `X-Auth-Request-Redirect`; `None` is the request's path and query.
    pub request_redirect: Option<Template>,
    /// The headers of the service's response that the backend gets.
    pub response_headers: Vec<HeaderName>,
    /// Whether the client gets the service's cookies with an error response too.
    pub always_set_cookie: bool,
}

impl ExternalAuth {
    /// The request for the service, given the `headers` that the backend would get. `None` if it would be malformed.
    #[must_use]
    pub fn request(&self, head: &Head<'_>, headers: &HeaderMap, https: bool) -> Option<Request<()>> {
        let mut headers = headers.clone();
        headers.remove(CONTENT_LENGTH);
        for name in FOREIGN {
            remove_spellings(&mut headers, name);
        }
        let (scheme, target) = (if https { "https" } else { "http" }, head.target());
        let redirect = self.request_redirect.as_ref().map(|url| url.expand(head, https));
        let host = self.url.host.as_deref().unwrap_or(head.host);
        headers.insert(HOST, HeaderValue::from_str(&Head { host, ..*head }.url_host()).ok()?);
        for (name, value) in [
            ("x-original-url", &*format!("{scheme}://{}{target}", authority(head))),
            ("x-original-uri", &target),
            ("x-original-method", head.method.as_str()),
            ("x-scheme", scheme),
            ("x-auth-request-redirect", redirect.as_deref().unwrap_or(&target)),
            ("x-sent-from", "nginx-ingress-controller"),
        ] {
            remove_spellings(&mut headers, name);
            headers.insert(name, HeaderValue::from_str(value).ok()?);
        }
        let request = Request::builder().method(self.method.clone().unwrap_or_default());
        let mut request = request.uri(self.url.target.expand(head, https)).body(()).ok()?;
        *request.headers_mut() = headers;
        Some(request)
    }

    /// Copies the [`response_headers`](Self::response_headers) to the request for the backend, in place of any that the
    /// client sent. That includes their other spellings.
    pub fn pass_on(&self, response: &HeaderMap, request: &mut HeaderMap) {
        for name in &self.response_headers {
            remove_spellings(request, name.as_str());
        }
        for name in &self.response_headers {
            for value in response.get_all(name) {
                request.append(name, value.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_urls_parse_and_invalid_ones_are_refused() {
        for (url, want) in [
            ("http://auth.ns.svc:4180/check?a=1", Some("false auth.ns.svc 4180 /check?a=1")),
            ("https://$host/oauth2/auth", Some("true $host 443 /oauth2/auth")),
            ("https://${http_host}:8443", Some("true $host 8443 /")),
            ("http://[2001:db8::1]?x", Some("false 2001:db8::1 80 /?x")),
            ("http://auth$request_uri", Some("false auth 80 /x")),
            ("http://auth$args/", None),
            ("http://$host.b.com/", None),
            ("http://user@auth/", None),
            ("http://auth:99999/", None),
            ("http:///x", None),
            ("$scheme://auth/", None),
        ] {
            let headers = HeaderMap::new();
            let head =
                Head { host: "a.com", path: "/x", query: None, method: &Method::GET, headers: &headers };
            let got = AuthUrl::parse(url).map(|AuthUrl { https, host, port, target }| {
                format!(
                    "{https} {} {port} {}",
                    host.as_deref().unwrap_or("$host"),
                    target.expand(&head, false)
                )
            });
            assert_eq!(got.as_deref(), want, "{url}");
        }
    }
}
