//! Host names and wildcard hosts.

use crate::shared::Names;
use std::fmt;
use std::sync::Arc;

/// How far a pattern is from a host: 0 if it is exact, or else the number of labels that its wildcard stands for.
pub(crate) type Distance = usize;
/// The distance of [`Pattern::Any`].
pub(crate) const ANY: Distance = usize::MAX;

/// A hostname or wildcard in a rule or listener.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Pattern {
    Any,
    Exact(Box<str>),
    /// `*.example.com`, without the star and its dot.
    Under(Box<str>),
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Exact(host) => f.write_str(host),
            Self::Under(domain) => write!(f, "*.{domain}"),
        }
    }
}

impl Pattern {
    pub(crate) fn parse(text: Option<&str>) -> Self {
        match text.unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "*" => Self::Any,
            text => match text.strip_prefix("*.") {
                Some(domain) => Self::Under(domain.into()),
                None => Self::Exact(text.into()),
            },
        }
    }

    /// The intersection of two patterns, if any. If they overlap, one contains the other.
    pub(crate) fn common(&self, other: &Self) -> Option<Self> {
        let within = |inner: &str, domain: &str| {
            inner.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        match (self, other) {
            (Self::Any, pattern) | (pattern, Self::Any) => Some(pattern.clone()),
            (Self::Exact(a), Self::Exact(b)) => (a == b).then(|| self.clone()),
            (Self::Exact(host), Self::Under(domain)) | (Self::Under(domain), Self::Exact(host)) => {
                (host != domain && within(host, domain)).then(|| Self::Exact(host.clone()))
            }
            (Self::Under(a), Self::Under(b)) if within(a, b) => Some(self.clone()),
            (Self::Under(a), Self::Under(b)) => within(b, a).then(|| other.clone()),
        }
    }
}

/// A map from host patterns to values, looked up by the requested hostname.
#[derive(Debug, Clone)]
pub(crate) struct HostMap<T> {
    pub(crate) exact: Names<T>,
    under: Names<T>,
    any: Option<Arc<T>>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self { exact: Names::default(), under: Names::default(), any: None }
    }
}

impl<T: Clone> HostMap<T> {
    pub(crate) fn entry(&mut self, pattern: &Pattern, new: impl FnOnce() -> T) -> &mut T {
        match pattern {
            Pattern::Any => Arc::make_mut(self.any.get_or_insert_with(|| Arc::new(new()))),
            Pattern::Exact(host) => self.exact.entry(host, new),
            Pattern::Under(domain) => self.under.entry(domain, new),
        }
    }

    /// Applies `take` to the value of a pattern, and removes the entry if it returns true.
    pub(crate) fn take(&mut self, pattern: &Pattern, take: impl FnOnce(&mut T) -> bool) {
        match pattern {
            Pattern::Exact(host) => self.exact.take(host, take),
            Pattern::Under(domain) => self.under.take(domain, take),
            Pattern::Any => {
                if self.any.as_mut().is_some_and(|any| take(Arc::make_mut(any))) {
                    self.any = None;
                }
            }
        }
    }
}

impl<T> HostMap<T> {
    /// The values that match a lower-case host, most specific first, each with whether a wildcard matched several
    /// labels.
    pub(crate) fn of<'a>(&'a self, host: &str) -> impl Iterator<Item = (&'a T, bool)> {
        self.by_distance(host).map(|(found, distance)| (found, (2..ANY).contains(&distance)))
    }

    /// The value of exactly this pattern.
    pub(crate) fn get(&self, pattern: &Pattern) -> Option<&T> {
        match pattern {
            Pattern::Any => self.any.as_deref(),
            Pattern::Exact(host) => self.exact.get(host),
            Pattern::Under(domain) => self.under.get(domain),
        }
    }

    /// The values that match a lower-case host, nearest first.
    pub(crate) fn by_distance<'a>(&'a self, host: &str) -> impl Iterator<Item = (&'a T, Distance)> {
        let exact = self.exact.get(host).map(|found| (found, 0));
        // Without wildcards, the name need not be split.
        let dots = host.match_indices('.').take(if self.under.is_empty() { 0 } else { usize::MAX });
        let under = dots
            .enumerate()
            .filter_map(|(labels, (dot, _))| Some((self.under.get(&host[dot + 1..])?, labels + 1)));
        exact.into_iter().chain(under).chain(self.any.iter().map(|found| (&**found, ANY)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_patterns_intersect_to_the_more_specific_one() {
        for (one, other, common) in [
            ("", "a.example.com", Some("a.example.com")),
            ("a.example.com", "A.example.com", Some("a.example.com")),
            ("a.example.com", "b.example.com", None),
            ("*.example.com", "a.b.example.com", Some("a.b.example.com")),
            ("*.example.com", "example.com", None),
            ("*.example.com", "badexample.com", None),
            ("*.example.com", "*.b.example.com", Some("*.b.example.com")),
            ("*.example.com", "*.example.com", Some("*.example.com")),
            ("*.example.com", "*.example.net", None),
            ("", "*", Some("")),
        ] {
            let parse = |text| Pattern::parse(Some(text));
            assert_eq!(parse(one).common(&parse(other)), common.map(parse), "{one} {other}");
            assert_eq!(parse(other).common(&parse(one)), common.map(parse), "{other} {one}");
        }
    }

    #[test]
    fn host_lookup_yields_the_most_specific_pattern_first() {
        let mut hosts = HostMap::default();
        for pattern in ["", "*.com", "*.example.com", "a.example.com"] {
            hosts.entry(&Pattern::parse(Some(pattern)), || pattern);
        }
        let found = |host| hosts.of(host).map(|(found, deep)| (*found, deep)).collect::<Vec<_>>();
        assert_eq!(
            found("a.example.com"),
            [("a.example.com", false), ("*.example.com", false), ("*.com", true), ("", false)]
        );
        assert_eq!(found("example.com"), [("*.com", false), ("", false)]);
        assert_eq!(found(""), [("", false)]);
    }
}
