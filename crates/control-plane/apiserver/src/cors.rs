//! Cross-origin resource sharing (CORS) for the origins of `--cors-allowed-origins`, with upstream's headers.
//!
//! A preflight request has no credentials, so it is answered before authentication. An allowed origin may also use
//! the browser's client certificate, which other origins may not.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use isopod_cel::go_regex::Regex;

/// The headers that accompany the allowed origin.
const HEADERS: [(HeaderName, &str); 4] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, Authorization, X-Requested-With, If-Modified-Since",
    ),
    (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
    (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
];

/// Why a pattern of allowed origins is refused.
#[derive(Debug, thiserror::Error)]
pub enum CorsError {
    /// It is not a regular expression.
    #[error("invalid regular expression {0:?}: {1}")]
    Syntax(String, isopod_cel::go_regex::Error),
    /// It would also match hosts that only contain the intended one (CVE-2022-1996).
    #[error("{0:?} must match the start of the host with ^ or //, and its end with $ or :")]
    Unanchored(String),
}

/// The origins whose pages may call the API.
#[derive(Debug)]
pub struct AllowedOrigins(Vec<Regex>);

/// The `Origin` of a request, if it is allowed. It is also set as a request extension.
#[derive(Debug, Clone)]
pub(crate) struct AllowedOrigin(HeaderValue);

impl AllowedOrigins {
    /// Compiles regular expressions in Go's syntax.
    ///
    /// # Errors
    /// If one is invalid, or is not anchored at both ends of the host.
    pub fn new(patterns: &[String]) -> Result<Self, CorsError> {
        let compile = |pattern: &String| {
            let regex = Regex::new(pattern).map_err(|error| CorsError::Syntax(pattern.clone(), error))?;
            let is_anchored =
                (pattern.contains('^') || pattern.contains("//")) && pattern.contains(['$', ':']);
            if is_anchored { Ok(regex) } else { Err(CorsError::Unanchored(pattern.clone())) }
        };
        patterns.iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// The origin of a request, if a pattern matches it.
    pub(crate) fn find(&self, request: &HeaderMap) -> Option<AllowedOrigin> {
        let origin = request.get(header::ORIGIN)?;
        let text = origin.to_str().ok().filter(|text| !text.is_empty())?;
        self.0.iter().any(|regex| regex.is_match(text)).then(|| AllowedOrigin(origin.clone()))
    }
}

impl AllowedOrigin {
    /// Lets the origin's page read a response.
    pub(crate) fn mark(self, response: &mut HeaderMap) {
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        for (name, value) in HEADERS {
            response.insert(name, HeaderValue::from_static(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_patterns_must_be_anchored_at_both_ends_of_the_host() {
        for (pattern, is_valid) in [
            (r"^https://a\.example$", true),
            (r"//a\.example(:|$)", true),
            (r"a\.example$", false),
            (r"//a\.example", false),
            (".*", false),
            ("", false),
            ("^(a$", false),
        ] {
            assert_eq!(AllowedOrigins::new(&[pattern.to_owned()]).is_ok(), is_valid, "{pattern}");
        }
    }
}
