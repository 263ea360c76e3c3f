//! Ingress paths that are regular expressions, as ingress-nginx reads them: case-insensitive, anchored at the start and
//! open at the end. The longest path is tried first.
//!
//! Unlike there, only the paths of an Ingress that asks for it are regular expressions, not all paths of its hosts.

use crate::error::RuleError;
use crate::matching;
use regex_automata::meta::Regex;
use std::cmp::Reverse;
use std::sync::Arc;

/// Characters that make an Ingress path a regular expression or a glob. A dot alone does not.
pub(crate) const META: [char; 13] = ['\\', '^', '$', '*', '+', '?', '(', ')', '[', ']', '{', '}', '|'];

/// A compiled path.
#[derive(Debug)]
pub(crate) struct PathRegex {
    text: Box<str>,
    pub(crate) regex: Arc<Regex>,
    /// Whether it has no operators.
    pub(crate) is_literal: bool,
    /// The length of the longest plain prefix that it takes precedence over.
    pub(crate) length: usize,
    /// The length of the prefix that all its matches share.
    pub(crate) literal_length: usize,
}

impl PathRegex {
    pub(crate) fn new(text: &str) -> Result<Self, RuleError> {
        let is_literal = !text.contains(META);
        Ok(Self {
            text: text.into(),
            regex: matching::regex(&format!("(?i:{text})(?s:.*)"))?,
            is_literal,
            // ingress-nginx appends a slash to a plain prefix, which then has to be shorter.
            length: if is_literal { prefix_length(text) } else { text.len().saturating_sub(2) },
            literal_length: prefix_length(if is_literal { text } else { literal_prefix(text) }),
        })
    }

    /// The order in which expressions are tried.
    pub(crate) fn order(&self) -> Reverse<(usize, &str)> {
        Reverse((self.text.len(), &*self.text))
    }
}

/// The length by which a plain prefix is ranked.
pub(crate) fn prefix_length(path: &str) -> usize {
    path.trim_end_matches('/').len()
}

/// A text that every match of the regular expression begins with.
pub(crate) fn literal_prefix(regex: &str) -> &str {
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
    fn literal_prefix_is_extracted_from_a_path_regex() {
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
