//! Cross-site request forgery protection for client certificates.
//!
//! A browser presents its client certificate with requests from any page. A cross-origin page cannot read ordinary
//! responses, but it can write, and open a terminal over a WebSocket, so certificates are ignored on such requests.
//! This does not apply to non-browser clients, which can send any origin, or to proxies such as `kubectl proxy`.
//! Nor does it apply to the origins of `--cors-allowed-origins`. Upstream always accepts the certificate.

use http::HeaderName;
use http::header::{HOST, ORIGIN, USER_AGENT};

use crate::cors::AllowedOrigin;

/// Whether this is a request from a browser for a page of another origin, which is not allowed.
pub(super) fn is_cross_origin(parts: &http::request::Parts) -> bool {
    let text =
        |name: HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let is_browser =
        text(USER_AGENT).starts_with("Mozilla/") && !parts.headers.contains_key("x-forwarded-for");
    if !is_browser || parts.extensions.get::<AllowedOrigin>().is_some() {
        return false;
    }
    // Images, scripts and frames send no `Origin`. Navigations are cross-site too, but there the user sees the
    // response.
    let site = text(HeaderName::from_static("sec-fetch-site"));
    if matches!(site, "cross-site" | "same-site")
        && text(HeaderName::from_static("sec-fetch-mode")) != "navigate"
    {
        return true;
    }
    if !parts.headers.contains_key(ORIGIN) {
        return false;
    }
    // HTTP/2 carries the host in the URI authority.
    let host = parts.uri.authority().map_or(text(HOST), |authority| authority.as_str());
    let bare = |host: &str| host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase();
    text(ORIGIN).strip_prefix("https://").map(bare) != Some(bare(host))
}

#[cfg(test)]
mod tests {
    use super::is_cross_origin;
    use crate::authn::tests_support::parts;

    #[test]
    fn cross_origin_browser_requests_are_detected() {
        let browser = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
        for (headers, foreign) in [
            (&[browser, ("host", "a:6443")][..], false),
            (&[browser, ("host", "a:6443"), ("origin", "https://a:6443")], false),
            (&[browser, ("host", "A"), ("origin", "https://a:443")], false),
            (&[browser, ("host", "a:6443"), ("origin", "https://a")], true),
            (&[browser, ("host", "a:6443"), ("origin", "http://a:6443")], true),
            (&[browser, ("host", "a:6443"), ("origin", "null")], true),
            (&[browser, ("host", "a"), ("origin", "https://b"), ("x-forwarded-for", "127.0.0.1")], false),
            (&[("host", "a:6443"), ("origin", "http://localhost")], false),
            (&[browser, ("host", "a"), ("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")], false),
            (&[browser, ("host", "a"), ("sec-fetch-site", "none"), ("sec-fetch-mode", "navigate")], false),
            (
                &[browser, ("host", "a"), ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")],
                true,
            ),
            (&[browser, ("host", "a"), ("sec-fetch-site", "same-site"), ("sec-fetch-mode", "no-cors")], true),
            (
                &[browser, ("host", "a"), ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")],
                false,
            ),
            (&[("host", "a"), ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")], false),
        ] {
            assert_eq!(is_cross_origin(&parts(headers)), foreign, "{headers:?}");
        }
        let mut second = parts(&[browser, ("origin", "https://a:6443")]);
        second.uri = "https://a:6443/api".parse().expect("an address");
        assert!(!is_cross_origin(&second), "HTTP/2");
    }

    #[test]
    fn an_origin_that_cors_allows_may_use_the_certificate() {
        let mut request = parts(&[("user-agent", "Mozilla/5.0"), ("host", "a"), ("origin", "https://b")]);
        assert!(is_cross_origin(&request));
        let origins = crate::cors::AllowedOrigins::new(&["^https://b$".to_owned()]).unwrap();
        request.extensions.insert(origins.find(&request.headers).unwrap());
        assert!(!is_cross_origin(&request));
    }
}
