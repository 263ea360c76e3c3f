//! Rewrites a path by a regular expression, like nginx's `rewrite` directive.
//!
//! Unlike nginx, it works on the path as received and decodes nothing, so `%2F` and `%3F` reach the backend as they are.
//! Only a path that does not match so is rewritten in its [canonical](crate::canonical_path) spelling.

use crate::canonical_path::{canonical, escape};
use regex_automata::meta::Regex;
use std::sync::Arc;

/// A rewrite.
#[derive(Debug, Clone)]
pub struct Rewrite {
    /// What the path has to match.
    pub(crate) regex: Arc<Regex>,
    /// The new path, in which `$1` to `$9` stand for capture groups. A query in it comes before the request's own, which
    /// a trailing `?` drops.
    pub(crate) target: String,
}

impl Rewrite {
    /// Whether the target is a whole URL, and not a path.
    pub(crate) fn is_absolute(&self) -> bool {
        self.target.starts_with("http://") || self.target.starts_with("https://")
    }

    /// The new path and query. `None` if the path does not match.
    pub(crate) fn apply(&self, path: &str, query: Option<&str>) -> Option<String> {
        let mut captures = self.regex.create_captures();
        self.regex.captures(path, &mut captures);
        let other = if captures.is_match() { None } else { Some(canonical(path)?) };
        let path = other.as_deref().unwrap_or(path);
        if other.is_some() {
            self.regex.captures(path, &mut captures);
            captures.get_match()?;
        }
        let (target, query) =
            self.target.strip_suffix('?').map_or((&*self.target, query), |rest| (rest, None));
        let (mut new, mut in_query) = (String::new(), false);
        let mut characters = target.chars().peekable();
        while let Some(character) = characters.next() {
            let group = characters.next_if(|next| character == '$' && matches!(next, '1'..='9'));
            let Some(group) = group.and_then(|digit| digit.to_digit(10)) else {
                in_query |= character == '?';
                new.push(character);
                continue;
            };
            let span = captures.get_group(group as usize);
            let captured = span.and_then(|span| path.get(span.range())).unwrap_or_default();
            let escaped = other.is_some().then(|| escape(captured));
            let captured = escaped.as_deref().unwrap_or(captured);
            if in_query {
                // These mean nothing in a path, and would let it add parameters.
                new.push_str(&captured.replace('&', "%26").replace(';', "%3B").replace('+', "%2B"));
            } else {
                new.push_str(captured);
            }
        }
        if !self.is_absolute() && !new.starts_with('/') {
            new.insert(0, '/');
        }
        if let Some(query) = query {
            new.push(if in_query { '&' } else { '?' });
            new.push_str(query);
        }
        Some(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrite_target_expands_captures_and_merges_the_query() {
        let regex = Arc::new(Regex::new("^/app(/|$)(.*)").unwrap());
        for (target, path, query, want) in [
            ("/$2", "/app/a/b", None, Some("/a/b")),
            ("/$2", "/app", Some("q=1"), Some("/?q=1")),
            ("/$2", "/app/a%2Fb%3F", None, Some("/a%2Fb%3F")),
            ("$2", "/app/http://b.com", None, Some("/http://b.com")),
            ("/", "/app/a", None, Some("/")),
            ("/$7$0$", "/app/a", None, Some("/$0$")),
            ("/i?p=$2", "/app/a&admin=1", Some("q=1"), Some("/i?p=a%26admin=1&q=1")),
            ("/$2?", "/app/a", Some("q=1"), Some("/a")),
            ("https://b.com/$2", "/app/a", Some("q=1"), Some("https://b.com/a?q=1")),
            ("/$2", "//%61pp/a%20b%2F", None, Some("/a%20b%2F")),
            ("/$2", "/apple", None, None),
        ] {
            let rewrite = Rewrite { regex: regex.clone(), target: target.to_owned() };
            assert_eq!(rewrite.apply(path, query).as_deref(), want, "{target} {path}");
        }
    }
}
