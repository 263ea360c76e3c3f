//! Follows redirects without passing on credentials.
//!
//! Once a redirect has left the origin, they are gone for good, also if the new host then redirects to itself.

use http::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, LOCATION, PROXY_AUTHORIZATION};
use http::{HeaderMap, Method, StatusCode};

use super::Request;

/// Limit on the redirects of one request, as in Go.
pub const REDIRECTS_MAX: usize = 10;

impl Request {
    /// The request that follows this one, if its response is a redirect.
    pub fn redirected(mut self, status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        match status.as_u16() {
            301..=303 if self.method == Method::POST => {
                self.method = Method::GET;
                self.body.clear();
                self.headers.remove(CONTENT_TYPE);
            }
            301..=303 | 307 | 308 => {}
            _ => return None,
        }
        let from = &self.url;
        let url = from.join(str::from_utf8(headers.get(LOCATION)?.as_bytes()).ok()?).ok()?;
        let is_upgrade = url.scheme() == "https" && (url.host(), url.port()) == (from.host(), from.port());
        if url.origin() != from.origin() && !is_upgrade {
            // The form of a token request has the password. Go would pass it on.
            if !self.body.is_empty() {
                return None;
            }
            for name in [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION] {
                self.headers.remove(name);
            }
        }
        self.url = url;
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_origin_gets_the_credentials() {
        let follow = |method: Method, status: u16, location: &'static str| {
            let mut request = Request::new(method, "https://r.example/v2/a".parse().unwrap());
            request.headers.insert(AUTHORIZATION, "Basic a".parse().unwrap());
            let headers = HeaderMap::from_iter([(LOCATION, location.parse().unwrap())]);
            let next = request.redirected(StatusCode::from_u16(status).unwrap(), &headers)?;
            Some(format!("{} {} {}", next.method, next.url, next.headers.len()))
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
