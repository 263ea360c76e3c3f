//! Guards keep requests for a restricted path from being served by a less specific, unrestricted rule.
//!
//! Rules match paths literally. With `/admin` restricted and `/` open, `/%61dmin` and `//admin` would take the open rule,
//! and the backend would read them as `/admin`. So would everything that a regular expression in an Ingress path was
//! meant to match. A guard matches the way nginx and backends do, erring towards too much, and adds its restriction to
//! whichever rule takes the request. It never changes which rule that is.

use crate::access::Access;
use crate::item::Precedence;
use crate::matching::{Conditions, Head, Weight};
use crate::routes::Path;
use regex_automata::meta::Regex;
use std::cmp::Reverse;
use std::sync::Arc;

/// Characters that make an Ingress path a regular expression or a glob. A dot alone does not.
const META: [char; 13] = ['\\', '^', '$', '*', '+', '?', '(', ')', '[', ']', '{', '}', '|'];

/// How specific a match is, in the order that the table prefers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// With its length.
    Prefix(usize),
    Regex,
    Exact,
    /// Above every rule of the host.
    Host,
}

#[derive(Debug, Clone)]
enum Pattern {
    Exact(String),
    Segments(String),
    Start(String),
    StartIgnoringCase(String),
    Regex(Arc<Regex>),
}

/// The paths that a guard covers.
#[derive(Debug, Clone)]
pub(crate) struct Coverage {
    pattern: Pattern,
    rank: Rank,
}

impl Coverage {
    /// Every path, unless a rule above `rank` takes it.
    pub(crate) fn all(rank: Rank) -> Self {
        Self { pattern: Pattern::Start(String::new()), rank }
    }

    /// What a rule for `path` matches.
    pub(crate) fn of(path: &Path) -> Self {
        match path {
            Path::Exact(path) => Self { pattern: Pattern::Exact(normalize(path)), rank: Rank::Exact },
            Path::Like(regex) => Self { pattern: Pattern::Regex(regex.clone()), rank: Rank::Regex },
            Path::Prefix(path) => Self {
                pattern: Pattern::Segments(normalize(path).trim_end_matches('/').to_owned()),
                rank: Rank::Prefix(path.trim_end_matches('/').len()),
            },
        }
    }

    /// What ingress-nginx matches for an Ingress path: a regular expression is case-insensitive and open at its end, and
    /// an `ImplementationSpecific` path need not end at a slash. Like there, the longer path wins.
    pub(crate) fn of_ingress(path: &str, path_type: Option<&str>, use_regex: bool) -> Self {
        let rank = Rank::Prefix(path.trim_end_matches('/').len());
        match path_type {
            _ if use_regex || path.contains(META) => {
                Self { pattern: Pattern::StartIgnoringCase(normalize(literal_prefix(path))), rank }
            }
            Some("Exact") => Self::of(&Path::Exact(path.to_owned())),
            Some("ImplementationSpecific") if !path.ends_with('/') => {
                Self { pattern: Pattern::Start(normalize(path)), rank }
            }
            _ => Self::of(&Path::Prefix(path.to_owned())),
        }
    }

    fn covers(&self, path: &str) -> bool {
        match &self.pattern {
            Pattern::Exact(exact) => path == exact,
            Pattern::Segments(prefix) => {
                path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Pattern::Start(prefix) => path.starts_with(prefix),
            Pattern::StartIgnoringCase(prefix) => {
                path.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
            }
            Pattern::Regex(regex) => regex.is_match(path),
        }
    }
}

/// A restriction on some requests for one host.
#[derive(Debug, Clone)]
pub(crate) struct Guard {
    pub(crate) coverage: Coverage,
    pub(crate) conditions: Arc<Conditions>,
    /// The object that requests it.
    pub(crate) owner: Precedence,
    pub(crate) of_ingress: bool,
    pub(crate) access: Arc<Access>,
}

impl Guard {
    /// Whether it covers a request, whose path is `normalized` after [`normalize`].
    pub(crate) fn covers(&self, head: &Head<'_>, normalized: &str) -> bool {
        let covers = |path: &str| self.coverage.covers(path);
        let as_servlet = || normalized.contains(';') && covers(&without_parameters(normalized));
        (covers(normalized) || covers(head.path) || as_servlet()) && self.conditions.hold(head)
    }

    /// Whether it applies to a request that a rule of the same host takes. A more specific rule is a deliberate
    /// exception. An equally specific one is not, unless it is older and in another namespace: nobody can take over or
    /// shut down a rule by repeating it.
    pub(crate) fn overrides(&self, rank: Rank, weight: Weight, owner: &Precedence) -> bool {
        let is_senior = *owner < self.owner && namespace(owner) != namespace(&self.owner);
        let (ours, theirs) =
            ((self.coverage.rank, Reverse(self.conditions.weight())), (rank, Reverse(weight)));
        ours > theirs || ours == theirs && !is_senior
    }
}

fn namespace((_, key): &Precedence) -> Option<&str> {
    key.split('/').next()
}

/// Decodes percent escapes and merges repeated slashes. Requests with dot segments are rejected before routing.
pub(crate) fn normalize(path: &str) -> String {
    let mut bytes: Vec<u8> = percent_encoding::percent_decode_str(path).collect();
    bytes.dedup_by(|byte, before| (*byte, *before) == (b'/', b'/'));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A normalized path as servlet containers read it: without the `;parameters` of its segments.
fn without_parameters(path: &str) -> String {
    let segments: Vec<&str> = path.split('/').filter_map(|segment| segment.split(';').next()).collect();
    let mut characters: Vec<char> = segments.join("/").chars().collect();
    characters.dedup_by(|this, before| (*this, *before) == ('/', '/'));
    characters.into_iter().collect()
}

/// A text that every match of the regular expression begins with.
fn literal_prefix(regex: &str) -> &str {
    let end = regex.find(|c| c == '.' || META.contains(&c)).unwrap_or(regex.len());
    let (literal, rest) = regex.split_at(end);
    if may_have_top_level_alternative(rest) {
        return "";
    }
    let mut chars = literal.chars();
    // These quantifiers make the character before them optional.
    if rest.starts_with(['?', '*', '{']) {
        chars.next_back();
    }
    chars.as_str()
}

fn may_have_top_level_alternative(regex: &str) -> bool {
    let (mut depth, mut is_certain) = (0_usize, true);
    regex.chars().any(|c| {
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            // An escape or a character class may hide a parenthesis.
            '\\' | '[' => is_certain = false,
            _ => {}
        }
        c == '|' && (depth == 0 || !is_certain)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_prefixes() {
        for (regex, prefix) in [
            ("/admin(/|$)(.*)", "/admin"),
            ("/admin/*", "/admin"),
            ("/admins?", "/admin"),
            ("/v[0-9]+/admin", "/v"),
            ("/a.b", "/a"),
            ("/(a|b)", "/"),
            ("/a|/b", ""),
            (r"/a\(|/b", ""),
            ("/plain", "/plain"),
        ] {
            assert_eq!(literal_prefix(regex), prefix, "{regex}");
        }
    }
}
