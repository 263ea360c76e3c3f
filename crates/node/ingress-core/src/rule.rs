//! The actions of a routing rule.

use crate::access::Access;
use crate::matching::Head;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::Arc;
use std::time::Duration;

/// A rule.
#[derive(Debug)]
pub struct Rule {
    /// What to do with a matching request.
    pub action: Action,
    /// Who may use it; `None`: everybody.
    pub(crate) access: Option<Arc<Access>>,
    /// Request header modifications.
    pub request: HeaderEdits,
    /// Response header modifications.
    pub response: HeaderEdits,
    /// The rewritten host.
    pub host: Option<HeaderValue>,
    /// The rewritten path.
    pub path: Option<NewPath>,
    /// Timeout for the complete response. If `None`, the caller's default applies until the response starts.
    pub request_timeout: Option<Duration>,
    /// Timeout for one backend to start its response.
    pub attempt_timeout: Option<Duration>,
}

impl Rule {
    pub(crate) fn new(action: Action) -> Self {
        Self {
            action,
            access: None,
            request: HeaderEdits::default(),
            response: HeaderEdits::default(),
            host: None,
            path: None,
            request_timeout: None,
            attempt_timeout: None,
        }
    }

    /// The backends, if the rule forwards requests unchanged and with default timeouts.
    #[must_use]
    pub fn hands_on(&self) -> Option<&Split> {
        let is_unchanged = self.request.is_empty()
            && self.response.is_empty()
            && self.host.is_none()
            && self.path.is_none()
            && self.request_timeout.is_none()
            && self.attempt_timeout.is_none();
        match &self.action {
            Action::Forward(split) if is_unchanged => Some(split),
            _ => None,
        }
    }
}

/// What is done with a request.
#[derive(Debug)]
pub enum Action {
    /// It goes to one of several Services.
    Forward(Split),
    /// The client is sent elsewhere.
    Redirect(Redirect),
    /// 500: the rule asks for something that is not there or not supported.
    Fail,
}

/// Weighted backends.
#[derive(Debug, Default)]
pub struct Split {
    targets: Vec<(u32, Target)>,
    total: u32,
}

/// One weighted backend.
#[derive(Debug, Default)]
pub struct Target {
    /// Its index in [`Table::backends`](crate::Table::backends). `None` for an unresolved reference, whose share of
    /// requests gets a 500.
    pub backend: Option<usize>,
    /// Request header modifications.
    pub request: HeaderEdits,
    /// Response header modifications.
    pub response: HeaderEdits,
}

impl Split {
    pub(crate) fn one(backend: usize) -> Self {
        let mut split = Self::default();
        split.add(1, Target { backend: Some(backend), ..Target::default() });
        split
    }

    pub(crate) fn add(&mut self, weight: u32, target: Target) {
        self.total = self.total.saturating_add(weight);
        self.targets.push((weight, target));
    }

    /// Picks a backend at random by weight. `None` if all weights are zero.
    #[must_use]
    pub fn pick(&self, random: impl FnOnce() -> u32) -> Option<&Target> {
        if let [(1.., only)] = &self.targets[..] {
            return Some(only);
        }
        let mut left = random().checked_rem(self.total)?;
        self.targets.iter().find_map(|(weight, target)| {
            let here = left < *weight;
            left = left.saturating_sub(*weight);
            here.then_some(target)
        })
    }
}

/// Header modifications.
#[derive(Debug, Default)]
pub struct HeaderEdits {
    pub(crate) set: Vec<(HeaderName, HeaderValue)>,
    pub(crate) add: Vec<(HeaderName, HeaderValue)>,
    pub(crate) remove: Vec<HeaderName>,
}

impl HeaderEdits {
    /// Whether nothing changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty()
    }

    /// Makes the changes.
    pub fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

/// A path rewrite.
#[derive(Debug)]
pub enum NewPath {
    /// Replaces the full path.
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
}

impl NewPath {
    /// The rewritten path; `matched` is the length of the prefix that the rule matched.
    #[must_use]
    pub fn of(&self, path: &str, matched: usize) -> String {
        match self {
            Self::Full(new) if new.starts_with('/') => new.clone(),
            Self::Full(new) => format!("/{new}"),
            Self::Prefix(new) => {
                let rest = path.get(matched..).unwrap_or_default();
                let joined = format!("{}{rest}", new.trim_end_matches('/'));
                if joined.starts_with('/') { joined } else { format!("/{joined}") }
            }
        }
    }
}

/// A redirect.
#[derive(Debug, Default)]
pub struct Redirect {
    pub(crate) scheme: Option<String>,
    pub(crate) host: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) path: Option<NewPath>,
    /// The response status code.
    pub status: u16,
}

impl Redirect {
    /// The value of `Location` for a client that came to `port`, with TLS or without.
    #[must_use]
    pub fn location(&self, head: &Head<'_>, secure: bool, port: u16, matched: usize) -> String {
        let scheme = self.scheme.as_deref().unwrap_or(if secure { "https" } else { "http" });
        let usual = if scheme == "https" { 443 } else { 80 };
        // If the scheme changes, the client's port no longer applies.
        let port = self.port.unwrap_or(if self.scheme.is_some() { usual } else { port });
        let host = self.host.as_deref().unwrap_or(head.host);
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let port = if port == usual { String::new() } else { format!(":{port}") };
        let path = self.path.as_ref().map_or_else(|| head.path.to_owned(), |new| new.of(head.path, matched));
        let query = head.query.map(|query| format!("?{query}")).unwrap_or_default();
        format!("{scheme}://{host}{port}{path}{query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Method;

    #[test]
    fn paths() {
        for (path, matched, new, want) in [
            ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
            ("/foo", "/foo", "/xyz", "/xyz"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/foo/bar", "/foo", "", "/bar"),
            ("/foo/", "/foo", "/", "/"),
            ("/foo", "/foo", "", "/"),
            ("/foo", "", "/xyz", "/xyz/foo"),
        ] {
            assert_eq!(NewPath::Prefix(new.into()).of(path, matched.len()), want, "{path} {matched} {new}");
        }
        assert_eq!(NewPath::Full("/a".into()).of("/foo", 4), "/a");
    }

    #[test]
    fn shares() {
        let mut split = Split::default();
        let target = |backend| Target { backend: Some(backend), ..Target::default() };
        for (weight, backend) in [(0, 0), (3, 1), (1, 2)] {
            split.add(weight, target(backend));
        }
        let drawn: Vec<_> =
            (0..8).map(|n| split.pick(|| n).and_then(|target| target.backend).unwrap()).collect();
        assert_eq!(drawn, [1, 1, 1, 2, 1, 1, 1, 2]);
        assert!(Split::default().pick(|| 7).is_none());
        let mut nobody = Split::default();
        nobody.add(0, target(0));
        assert!(nobody.pick(|| 7).is_none());
    }

    #[test]
    fn locations() {
        let headers = HeaderMap::new();
        let head =
            Head { host: "a.com", path: "/x/y", query: Some("q=1"), method: &Method::GET, headers: &headers };
        let location = |redirect: Redirect, secure, port| redirect.location(&head, secure, port, 2);
        let https = || Redirect { scheme: Some("https".into()), ..Redirect::default() };
        assert_eq!(location(https(), false, 80), "https://a.com/x/y?q=1");
        assert_eq!(location(https(), false, 8080), "https://a.com/x/y?q=1");
        assert_eq!(location(Redirect::default(), false, 8080), "http://a.com:8080/x/y?q=1");
        let all = Redirect {
            host: Some("b.com".into()),
            port: Some(8443),
            path: Some(NewPath::Prefix("/z".into())),
            ..https()
        };
        assert_eq!(location(all, false, 80), "https://b.com:8443/z/y?q=1");
    }
}
