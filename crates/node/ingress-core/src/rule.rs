//! The actions of a routing rule.

use crate::access::Access;
use crate::header_names::{HeaderNames, remove_spellings};
use crate::matching::Head;
use crate::policy::{Affinity, Canary, Cors, IdleTimeouts, Mirror, RateLimit, Retry, Rewrite, Template};
use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// A rule.
#[derive(Debug, Clone)]
pub struct Rule {
    /// What to do with a matching request.
    pub action: Action,
    /// Who may use it; `None`: everybody.
    pub(crate) access: Option<Arc<Access>>,
    /// Which of the client's header names are passed on.
    pub header_names: HeaderNames,
    /// Request header modifications.
    pub request: HeaderEdits,
    /// Response header modifications.
    pub response: HeaderEdits,
    /// The rewritten host.
    pub host: Option<HeaderValue>,
    /// The rewritten path.
    pub path: Option<NewPath>,
    /// Builds `X-Forwarded-Prefix` from the captures of the path.
    pub(crate) forwarded_prefix: Option<Rewrite>,
    /// Timeout for the complete response; zero is none. If `None`, the caller's default applies until the response starts.
    pub request_timeout: Option<Duration>,
    /// Timeout for one backend to start its response.
    pub attempt_timeout: Option<Duration>,
    /// How long a backend may be silent.
    pub timeouts: IdleTimeouts,
    /// The largest request body, in bytes; `None`: any.
    pub body_limit: Option<u64>,
    /// Whether a request body of unknown length is read first, so that the backend gets its length.
    pub buffers_body: bool,
    /// The CORS policy.
    pub cors: Option<Arc<Cors>>,
    /// Where copies of requests go.
    pub mirrors: Vec<Mirror>,
    /// When to repeat a request. If `None`, only where that is known to be safe.
    pub retry: Option<Arc<Retry>>,
    /// Limits that each client has to keep.
    pub rate_limits: Vec<RateLimit>,
    /// Session affinity.
    pub affinity: Option<Arc<Affinity>>,
    /// A backend that takes some requests instead of the action's.
    pub canary: Option<Arc<Canary>>,
}

impl Rule {
    pub(crate) fn new(action: Action) -> Self {
        Self {
            action,
            access: None,
            header_names: HeaderNames::Any,
            request: HeaderEdits::default(),
            response: HeaderEdits::default(),
            host: None,
            path: None,
            forwarded_prefix: None,
            request_timeout: None,
            attempt_timeout: None,
            timeouts: IdleTimeouts::default(),
            body_limit: None,
            buffers_body: false,
            cors: None,
            mirrors: Vec::new(),
            retry: None,
            rate_limits: Vec::new(),
            affinity: None,
            canary: None,
        }
    }

    /// Sets `X-Forwarded-Prefix` if it depends on the path.
    pub fn set_forwarded_prefix(&self, path: &str, headers: &mut HeaderMap) {
        let prefix = self.forwarded_prefix.as_ref().and_then(|prefix| prefix.apply(path, None));
        if let Some(prefix) = prefix.and_then(|prefix| HeaderValue::try_from(prefix).ok()) {
            headers.insert(FORWARDED_PREFIX, prefix);
        }
    }

    /// The backends, if the rule does nothing with a request without a body but forward it, within its
    /// [`timeouts`](Self::timeouts).
    #[must_use]
    pub fn hands_on(&self) -> Option<&Split> {
        // No `..`, so that a new field cannot be skipped by the fast path unnoticed.
        let Self {
            action: _,
            access: _,
            // The fast path takes only requests with plain names.
            header_names: _,
            timeouts: _,
            body_limit: _,
            buffers_body: _,
            request,
            response,
            mirrors,
            rate_limits,
            host: None,
            path: None,
            forwarded_prefix: None,
            request_timeout: None,
            attempt_timeout: None,
            cors: None,
            retry: None,
            affinity: None,
            canary: None,
        } = self
        else {
            return None;
        };
        let is_unchanged =
            request.is_empty() && response.is_empty() && mirrors.is_empty() && rate_limits.is_empty();
        match &self.action {
            Action::Forward(split) if is_unchanged => Some(split),
            _ => None,
        }
    }
}

/// What is done with a request.
#[derive(Debug, Clone)]
pub enum Action {
    /// It goes to one of several Services.
    Forward(Split),
    /// The client is sent elsewhere.
    Redirect(Redirect),
    /// 500: the rule asks for something that is not there or not supported.
    Fail,
}

/// Weighted backends.
#[derive(Debug, Clone, Default)]
pub struct Split {
    targets: Vec<(u32, Target)>,
    total: u32,
}

/// One weighted backend.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// Its index in [`Table::backends`](crate::Table::backends). `None` for an unresolved reference, whose share of
    /// requests gets a 500.
    pub backend: Option<usize>,
    /// Request header modifications.
    pub request: HeaderEdits,
    /// Response header modifications.
    pub response: HeaderEdits,
    /// The rewritten host, instead of the rule's.
    pub host: Option<HeaderValue>,
    /// The rewritten path, instead of the rule's.
    pub path: Option<NewPath>,
    /// A redirect that its share of requests gets instead.
    pub redirect: Option<Box<Redirect>>,
    /// The CORS policy, instead of the rule's.
    pub cors: Option<Arc<Cors>>,
    /// Mirrors, besides the rule's.
    pub mirrors: Vec<Mirror>,
}

impl Target {
    /// The backend, if requests go there unchanged.
    #[must_use]
    pub fn hands_on(&self) -> Option<usize> {
        let Self { backend, request, response, mirrors, host: None, path: None, redirect: None, cors: None } =
            self
        else {
            return None;
        };
        backend.filter(|_| request.is_empty() && response.is_empty() && mirrors.is_empty())
    }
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

    /// The targets that can be picked.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().filter(|(weight, _)| *weight > 0).map(|(_, target)| target)
    }

    /// The backends that can be picked.
    pub fn backends(&self) -> impl Iterator<Item = usize> {
        self.targets().filter_map(|target| target.backend)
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
#[derive(Debug, Clone, Default)]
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

    /// Removes every spelling of the headers that [`apply`](Self::apply) sets or removes.
    pub fn remove_spellings(&self, request: &mut HeaderMap) {
        for name in self.set.iter().map(|(name, _)| name).chain(&self.remove) {
            remove_spellings(request, name.as_str());
        }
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
#[derive(Debug, Clone)]
pub enum NewPath {
    /// Replaces the full path.
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Builds the path from the captures of a regular expression.
    Regex(Rewrite),
}

impl NewPath {
    /// The rewritten path and query; `matched` is the length of the prefix that the rule matched. `None` if a regular
    /// expression does not match.
    #[must_use]
    pub fn target(&self, path: &str, query: Option<&str>, matched: usize) -> Option<String> {
        let path = match self {
            Self::Full(new) => new.clone(),
            Self::Prefix(new) => {
                format!("{}{}", new.trim_end_matches('/'), path.get(matched..).unwrap_or_default())
            }
            Self::Regex(rewrite) => return rewrite.apply(path, query),
        };
        let slash = if path.starts_with('/') { "" } else { "/" };
        Some(format!("{slash}{path}{}{}", query.map_or("", |_| "?"), query.unwrap_or_default()))
    }
}

/// A redirect.
#[derive(Debug, Clone, Default)]
pub struct Redirect {
    pub(crate) scheme: Option<String>,
    pub(crate) host: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) path: Option<NewPath>,
    /// The whole location, instead of the parts above.
    pub(crate) url: Option<Template>,
    /// The response status code.
    pub status: u16,
}

impl Redirect {
    /// The value of `Location` for a client that came to `port`, with TLS or without.
    #[must_use]
    pub fn location(&self, head: &Head<'_>, secure: bool, port: u16, matched: usize) -> String {
        if let Some(url) = &self.url {
            return url.expand(head, secure);
        }
        let target = match self.path.as_ref().and_then(|new| new.target(head.path, head.query, matched)) {
            Some(url) if !url.starts_with('/') => return url,
            target => target.unwrap_or_else(|| head.target()),
        };
        let scheme = self.scheme.as_deref().unwrap_or(if secure { "https" } else { "http" });
        let usual = if scheme == "https" { 443 } else { 80 };
        // If the scheme changes, the client's port no longer applies.
        let port = self.port.unwrap_or(if self.scheme.is_some() { usual } else { port });
        let host = Head { host: self.host.as_deref().unwrap_or(head.host), ..*head }.url_host();
        let port = if port == usual { String::new() } else { format!(":{port}") };
        format!("{scheme}://{host}{port}{target}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Method;

    #[test]
    fn path_modifier_replaces_the_prefix_or_the_full_path() {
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
            assert_eq!(
                NewPath::Prefix(new.into()).target(path, None, matched.len()).unwrap(),
                want,
                "{path} {matched} {new}"
            );
        }
        assert_eq!(NewPath::Full("/a".into()).target("/foo", Some("q"), 4).unwrap(), "/a?q");
    }

    #[test]
    fn split_picks_backends_in_proportion_to_their_weights() {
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
    fn redirect_location_overrides_only_the_configured_parts() {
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
