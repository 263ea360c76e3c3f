//! Follows redirects without passing on credentials.
//!
//! reqwest removes credentials only for a redirect that changes the origin. It sends them again if the new host, such
//! as a storage service, then redirects to itself.

use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HeaderMap, LOCATION, PROXY_AUTHORIZATION};
use reqwest::{Method, Request, StatusCode};

/// Limit on the redirects of one request, as in Go.
pub(super) const REDIRECTS_MAX: usize = 10;

/// The request that follows this one, if its response is a redirect.
pub(super) fn next(mut request: Request, status: StatusCode, headers: &HeaderMap) -> Option<Request> {
    match status.as_u16() {
        301..=303 if request.method() == Method::POST => {
            *request.method_mut() = Method::GET;
            *request.body_mut() = None;
            request.headers_mut().remove(CONTENT_TYPE);
        }
        301..=303 | 307 | 308 => {}
        _ => return None,
    }
    let url = request.url().join(str::from_utf8(headers.get(LOCATION)?.as_bytes()).ok()?).ok()?;
    let from = request.url();
    let is_upgrade = url.scheme() == "https" && (url.host(), url.port()) == (from.host(), from.port());
    if url.origin() != from.origin() && !is_upgrade {
        // The form of a token request has the password. Go would pass it on.
        if request.body().is_some() {
            return None;
        }
        for name in [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION] {
            request.headers_mut().remove(name);
        }
    }
    *request.url_mut() = url;
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_origin_gets_the_credentials() {
        let follow = |method: Method, status: u16, location: &'static str| {
            let mut request = Request::new(method, "https://r.example/v2/a".parse().unwrap());
            request.headers_mut().insert(AUTHORIZATION, "Basic a".parse().unwrap());
            let headers = HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]);
            let next = next(request, StatusCode::from_u16(status).unwrap(), &headers)?;
            Some(format!("{} {} {}", next.method(), next.url(), next.headers().len()))
        };
        for (method, status, location, expected) in [
            (Method::GET, 307, "b?c=%2F", Some("GET https://r.example/v2/b?c=%2F 1")),
            (Method::HEAD, 302, "https://s.example/", Some("HEAD https://s.example/ 0")),
            (Method::GET, 301, "http://r.example/", Some("GET http://r.example/ 0")),
            (Method::GET, 308, "//r.example:1/", Some("GET https://r.example:1/ 0")),
            (Method::POST, 303, "/t", Some("GET https://r.example/t 1")),
            (Method::POST, 307, "/t", Some("POST https://r.example/t 1")),
            (Method::GET, 307, "https://r.example:443/", Some("GET https://r.example/ 1")),
            (Method::GET, 201, "/t", None),
        ] {
            assert_eq!(follow(method, status, location).as_deref(), expected);
        }
    }
}
