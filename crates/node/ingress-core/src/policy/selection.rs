//! Session affinity and canaries: choosing a backend by headers and cookies, in ingress-nginx's order.

use crate::matching::Fields;
use http::header::COOKIE;
use http::{HeaderName, HeaderValue};
use jiff::fmt::rfc2822::DateTimePrinter;
use jiff::{SignedDuration, Timestamp};
use regex_automata::meta::Regex;
use std::sync::Arc;

/// The first cookie of a name.
fn cookie(headers: &dyn Fields, name: &str) -> Option<String> {
    let mut found = None;
    headers.each(&COOKIE, &mut |line| {
        let mut pairs = line.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let value = pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        found = found.take().or_else(|| value.map(|value| String::from_utf8_lossy(value).into_owned()));
    });
    found
}

/// Keeps a client on one endpoint by a cookie, for as long as that endpoint is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Affinity {
    /// The cookie's name.
    pub cookie: String,
    /// Its `Path`.
    pub path: String,
    /// Its `Domain`.
    pub domain: Option<String>,
    /// Its `SameSite`.
    pub same_site: Option<String>,
    /// Whether it is `Secure` even if it is set without HTTPS.
    pub secure: bool,
    /// Its `Max-Age`, in seconds.
    pub max_age: Option<u64>,
    /// The seconds until its `Expires`.
    pub expires: Option<u64>,
    /// Whether a client moves to another endpoint when its own is ready but fails.
    pub change_on_failure: bool,
}

/// What an affinity cookie holds: two hashes, which every proxy of the cluster computes alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    /// Identifies the endpoint.
    pub endpoint: u64,
    /// Identifies its Service port.
    pub backend: u64,
}

impl Affinity {
    /// The session of a request.
    #[must_use]
    pub fn session(&self, headers: &dyn Fields) -> Option<Session> {
        let value = cookie(headers, &self.cookie)?;
        let (endpoint, backend) = value.split_once('|')?;
        let hash = |text| u64::from_str_radix(text, 16).ok();
        Some(Session { endpoint: hash(endpoint)?, backend: hash(backend)? })
    }

    /// The `Set-Cookie` header that starts a session.
    #[must_use]
    pub fn set_cookie(&self, session: Session, https: bool, now: Timestamp) -> Option<HeaderValue> {
        let date = |seconds| {
            let end = now.checked_add(SignedDuration::from_secs(i64::try_from(seconds).ok()?)).ok()?;
            DateTimePrinter::new().timestamp_to_rfc9110_string(&end).ok()
        };
        let parts = [
            Some(format!("{}={:016x}|{:016x}", self.cookie, session.endpoint, session.backend)),
            self.expires.and_then(date).map(|date| format!("Expires={date}")),
            self.max_age.map(|seconds| format!("Max-Age={seconds}")),
            self.domain.as_ref().map(|domain| format!("Domain={domain}")),
            Some(format!("Path={}", self.path)),
            (self.secure || https).then(|| "Secure".to_owned()),
            Some("HttpOnly".to_owned()),
            self.same_site.as_ref().map(|mode| format!("SameSite={mode}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ").try_into().ok()
    }
}

/// A second backend that takes some of a rule's requests.
#[derive(Debug, Clone)]
pub struct Canary {
    /// Its index in [`Table::backends`](crate::Table::backends).
    pub backend: usize,
    /// A header that decides first.
    pub header: Option<(HeaderName, CanaryHeader)>,
    /// A cookie that decides next, if it is `always` or `never`.
    pub cookie: Option<String>,
    /// How many of `total` other requests it takes.
    pub weight: u32,
    /// Zero takes none.
    pub total: u32,
    /// Whether the rule's [`Affinity`] also keeps clients on the canary.
    pub sticky: bool,
}

/// How a header selects a [`Canary`].
#[derive(Debug, Clone)]
pub enum CanaryHeader {
    /// `always` selects it, and `never` rules it out.
    AlwaysOrNever,
    /// This value selects it.
    Value(String),
    /// A value that matches selects it.
    Pattern(Arc<Regex>),
}

fn always_or_never(value: &str) -> Option<bool> {
    match value {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    }
}

impl Canary {
    /// Whether it takes a request that has no [`Session`].
    #[must_use]
    pub fn takes(&self, headers: &dyn Fields, random: u32) -> bool {
        let by_header = self.header.as_ref().and_then(|(name, test)| {
            let has = |fits: &dyn Fn(&str) -> bool| headers.any(name, fits);
            match test {
                CanaryHeader::AlwaysOrNever if has(&|value| value == "never") => Some(false),
                CanaryHeader::AlwaysOrNever => has(&|value| value == "always").then_some(true),
                CanaryHeader::Value(wanted) => has(&|value| value == wanted).then_some(true),
                CanaryHeader::Pattern(regex) => has(&|value| regex.is_match(value)).then_some(true),
            }
        });
        let by_cookie = || always_or_never(&cookie(headers, self.cookie.as_ref()?)?);
        let by_weight = || random.checked_rem(self.total).is_some_and(|drawn| drawn < self.weight);
        by_header.or_else(by_cookie).unwrap_or_else(by_weight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderMap;

    fn headers(fields: &[(&str, &str)]) -> HeaderMap {
        fields.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn canary_is_selected_by_header_then_cookie_then_weight() {
        let pattern = CanaryHeader::Pattern(Arc::new(Regex::new("^b").unwrap()));
        let value = CanaryHeader::Value("beta".into());
        for (test, fields, of_100) in [
            (&CanaryHeader::AlwaysOrNever, &[][..], 30),
            (&CanaryHeader::AlwaysOrNever, &[("x", "always"), ("cookie", "c=never")], 100),
            (&CanaryHeader::AlwaysOrNever, &[("x", "never"), ("cookie", "c=always")], 0),
            (&CanaryHeader::AlwaysOrNever, &[("x", "other"), ("cookie", "cc=never; c=always")], 100),
            (&value, &[("x", "beta")], 100),
            (&value, &[("x", "always")], 30),
            (&value, &[("x", "never"), ("cookie", "a=b"), ("cookie", "c=never")], 0),
            (&pattern, &[("x", "beta")], 100),
            (&pattern, &[("x", "alpha")], 30),
        ] {
            let (header, cookie) = (Some(("x".parse().unwrap(), test.clone())), Some("c".to_owned()));
            let canary = Canary { backend: 1, header, cookie, weight: 30, total: 100, sticky: true };
            let taken = (0..100).filter(|random| canary.takes(&headers(fields), *random)).count();
            assert_eq!(taken, of_100, "{test:?} {fields:?}");
        }
    }

    #[test]
    fn affinity_cookie_round_trips_its_session() {
        let affinity = Affinity {
            cookie: "route".into(),
            path: "/app".into(),
            domain: Some("a.com".into()),
            same_site: Some("Lax".into()),
            secure: false,
            max_age: Some(60),
            expires: Some(120),
            change_on_failure: false,
        };
        let session = Session { endpoint: 10, backend: 11 };
        let set = affinity.set_cookie(session, true, Timestamp::UNIX_EPOCH).unwrap();
        let (pair, attributes) = set.to_str().unwrap().split_once("; ").unwrap();
        assert_eq!(
            attributes,
            "Expires=Thu, 01 Jan 1970 00:02:00 GMT; Max-Age=60; Domain=a.com; Path=/app; Secure; HttpOnly; SameSite=Lax"
        );
        assert_eq!(affinity.session(&headers(&[("cookie", &format!("name=é; {pair}"))])), Some(session));
        assert_eq!(affinity.session(&headers(&[("cookie", "route=1700000000.1.2|abc")])), None);
    }
}
