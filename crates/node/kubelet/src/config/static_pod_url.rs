//! The URL from which static pods are fetched.

use std::fmt;
use std::time::Duration;

use http::header::{HOST, HeaderMap, HeaderName, HeaderValue};
use url::Url;

use crate::Error;

/// Upstream's default `httpCheckFrequency`.
const INTERVAL: Duration = Duration::from_secs(20);

/// `staticPodURL`, `staticPodURLHeader` and `httpCheckFrequency`. It is displayed without credentials and query.
#[derive(Clone)]
pub struct StaticPodUrl {
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    /// The time from the end of one request to the next.
    pub(crate) interval: Duration,
}

impl StaticPodUrl {
    /// An `interval` that is missing or zero is 20 s.
    ///
    /// # Errors
    /// The URL or a header is invalid. The message quotes neither, since they may hold credentials.
    pub fn new(url: &str, headers: &[(String, String)], interval: Option<Duration>) -> Result<Self, Error> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url =
            url.ok_or_else(|| Error::Config("staticPodURL must be an http:// or https:// URL".to_owned()))?;
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let (Ok(name), Ok(mut value)) =
                (HeaderName::try_from(name.as_str()), HeaderValue::from_str(value))
            else {
                return Err(Error::Config("staticPodURLHeader has an invalid name or value".to_owned()));
            };
            value.set_sensitive(true);
            map.append(name, value);
        }
        // As in Go, the URL decides it.
        map.remove(HOST);
        Ok(Self {
            url,
            headers: map,
            interval: interval.filter(|interval| !interval.is_zero()).unwrap_or(INTERVAL),
        })
    }
}

impl fmt::Display for StaticPodUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.url.origin().ascii_serialization(), self.url.path())
    }
}

impl fmt::Debug for StaticPodUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StaticPodUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_neither_displayed_nor_quoted_in_errors() {
        let header = |value: &str| [("Authorization".to_owned(), value.to_owned())];
        let source =
            StaticPodUrl::new("https://ann:secret@pods.test:8443/a?key=secret", &header("secret"), None);
        assert_eq!(format!("{:?}", source.unwrap()), "StaticPodUrl(https://pods.test:8443/a)");
        for (url, value) in [("file:///secret", "a"), ("secret", "a"), ("http://pods.test", "secret\n")] {
            let error = StaticPodUrl::new(url, &header(value), None).unwrap_err().to_string();
            assert!(error.contains("staticPodURL") && !error.contains("secret"), "{error}");
        }
    }
}
