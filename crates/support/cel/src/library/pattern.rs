//! Regular expressions in the syntax of Go's `regexp`.
//!
//! Both Go's engine and Rust's run in linear time, so no pattern can stall a request. They differ in details that real
//! CRDs rely on: in Rust `\d` matches any Unicode digit, character classes nest, and a brace that is not a repetition
//! is an error.
//!
//! Patterns run only on a lazy DFA, which gives up where other engines would continue slowly.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use regex_automata::Input;
use regex_automata::hybrid::dfa;
use regex_automata::hybrid::regex::{Cache, Regex};
use regex_automata::nfa::thompson;
use regex_automata::util::pool::Pool;

use crate::value::Fault;

/// Maximum size of a compiled pattern, in bytes.
const PROGRAM_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the lazy DFA's cache per concurrent user, in bytes.
const CACHE_BYTES_MAX: usize = 2 << 20;
/// How often the cache may be cleared before its efficiency is checked.
const CLEARED_MAX: usize = 3;
/// The minimum efficiency: bytes searched per DFA state.
const BYTES_PER_STATE_MIN: usize = 10;

type CacheFactory = Box<dyn Fn() -> Cache + Send + Sync + UnwindSafe + RefUnwindSafe>;

/// A compiled regular expression.
pub(crate) struct Pattern {
    regex: Arc<Regex>,
    caches: Pool<Cache, CacheFactory>,
}

impl std::fmt::Debug for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pattern")
    }
}

/// Why a regular expression does not compile. The messages are Go's, except for `Other`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("invalid nested repetition operator: `{0}`")]
    NestedRepetition(String),
    #[error("unexpected ): `{0}`")]
    UnopenedGroup(String),
    #[error("missing closing ): `{0}`")]
    UnclosedGroup(String),
    #[error("missing closing ]: `{0}`")]
    UnclosedClass(String),
    #[error("{0}")]
    Other(String),
}

impl Pattern {
    /// Compiles a regular expression in Go's syntax.
    pub(crate) fn new(text: &str) -> Result<Pattern, PatternError> {
        if let Some(operators) = stacked(text) {
            return Err(PatternError::NestedRepetition(operators.to_owned()));
        }
        let automaton = dfa::Config::new()
            .cache_capacity(CACHE_BYTES_MAX)
            .skip_cache_capacity_check(true)
            .minimum_cache_clear_count(Some(CLEARED_MAX))
            .minimum_bytes_per_state(Some(BYTES_PER_STATE_MIN));
        let program = thompson::Config::new().nfa_size_limit(Some(PROGRAM_BYTES_MAX));
        let built = Regex::builder().dfa(automaton).thompson(program).build(&translated(text));
        let regex = built.map_err(|error| {
            use std::error::Error;
            let mut cause: &dyn Error = &error;
            while let Some(next) = cause.source() {
                cause = next;
            }
            match cause.to_string().lines().last().unwrap_or_default() {
                "error: unopened group" => PatternError::UnopenedGroup(text.to_owned()),
                "error: unclosed group" => PatternError::UnclosedGroup(text.to_owned()),
                "error: unclosed character class" => PatternError::UnclosedClass(text.to_owned()),
                other => PatternError::Other(other.to_owned()),
            }
        })?;
        let regex = Arc::new(regex);
        let made = Arc::clone(&regex);
        let caches = Pool::new(Box::new(move || made.create_cache()) as CacheFactory);
        Ok(Pattern { regex, caches })
    }

    /// The first match at or after a byte offset.
    pub(crate) fn find_at(&self, text: &str, from: usize) -> Result<Option<(usize, usize)>, Fault> {
        let input = Input::new(text).range(from..);
        let found = self.regex.try_search(&mut self.caches.get(), &input);
        let found = found.map_err(|_| Fault::over_budget())?;
        Ok(found.map(|found| (found.start(), found.end())))
    }

    /// Whether a text has a match.
    pub(crate) fn is_match(&self, text: &str) -> Result<bool, Fault> {
        let input = Input::new(text).earliest(true);
        let mut caches = self.caches.get();
        let (forward, _) = caches.as_parts_mut();
        let found = self.regex.forward().try_search_fwd(forward, &input);
        found.map(|found| found.is_some()).map_err(|_| Fault::over_budget())
    }

    /// All matches, except empty ones directly after another. At most `most`, unless that is negative.
    pub(crate) fn find_all<'t>(&self, text: &'t str, most: i64) -> Result<Vec<&'t str>, Fault> {
        let mut found = Vec::new();
        let (mut at, mut before) = (0, None);
        while at <= text.len() && (most < 0 || (found.len() as i64) < most) {
            let Some((start, end)) = self.find_at(text, at)? else { break };
            let mut accepted = true;
            if end == at {
                accepted = before != Some(start);
                at += text[at..].chars().next().map_or(1, char::len_utf8);
            } else {
                at = end;
            }
            before = Some(end);
            if accepted {
                found.push(&text[start..end]);
            }
        }
        Ok(found)
    }
}

/// Whether a string is a valid regular expression.
pub(crate) fn is_pattern(text: &str) -> bool {
    stacked(text).is_none() && regex_automata::util::syntax::parse(&translated(text)).is_ok()
}

/// Finds nested repetition operators, as in `a**`. Go rejects them, since other dialects give them another meaning.
fn stacked(text: &str) -> Option<&str> {
    let (mut at, mut before) = (0, None);
    let mut in_class = false;
    while let Some(c) = text[at..].chars().next() {
        let start = at;
        at += c.len_utf8();
        let is_repetition = match c {
            '\\' => {
                at += text[at..].chars().next().map_or(0, char::len_utf8);
                false
            }
            '[' if !in_class => {
                in_class = true;
                at += usize::from(text[at..].starts_with('^'));
                at += usize::from(text[at..].starts_with(']'));
                false
            }
            ']' => {
                in_class = false;
                false
            }
            '(' if !in_class => {
                at += usize::from(text[at..].starts_with('?'));
                false
            }
            '*' | '+' | '?' => !in_class,
            '{' if !in_class && repeats(&text[at..]) => {
                at += text[at..].find('}').map_or(0, |end| end + 1);
                true
            }
            _ => false,
        };
        if !is_repetition {
            before = None;
            continue;
        }
        if let Some(before) = before {
            return Some(&text[before..at]);
        }
        at += usize::from(text[at..].starts_with('?'));
        before = Some(start);
    }
    None
}

/// Translates a Go regular expression to the syntax of the `regex` crate.
pub fn translated(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    let mut rest = text;
    let mut in_class = false;
    while let Some(c) = rest.chars().next() {
        let after = &rest[c.len_utf8()..];
        let next = after.chars().next();
        let mut taken = c.len_utf8();
        match (c, next) {
            ('\\', Some(escaped)) => {
                taken += escaped.len_utf8();
                escape(escaped, in_class, &mut out);
            }
            ('[', Some(':')) if in_class && after.contains(":]") => {
                taken += after.find(":]").unwrap_or(0) + 2;
                out.push_str(&rest[..taken]);
            }
            ('[', _) if in_class => out.push_str("\\["),
            ('[', _) => {
                in_class = true;
                let negated = usize::from(next == Some('^'));
                out.push_str(&rest[..=negated]);
                taken += negated;
                // A leading `]` is a literal.
                if rest[taken..].starts_with(']') {
                    out.push_str("\\]");
                    taken += 1;
                }
            }
            (']', _) if in_class => {
                in_class = false;
                out.push(']');
            }
            ('&' | '~', _) if in_class => out.extend(['\\', c]),
            ('-', Some('-')) if in_class => out.push_str("\\-"),
            ('{', _) if !in_class && !repeats(after) => out.push_str("\\{"),
            _ => out.push(c),
        }
        rest = &rest[taken..];
    }
    out
}

/// Translates the character after a backslash.
fn escape(escaped: char, in_class: bool, out: &mut String) {
    let class = match escaped {
        'd' | 'D' => "0-9",
        'w' | 'W' => "0-9A-Za-z_",
        's' | 'S' => "\\t\\n\\x0C\\r ",
        'b' if !in_class => return out.push_str("(?-u:\\b)"),
        other if other.is_ascii_punctuation() => {
            return out.push_str(&format!("\\x{{{:X}}}", u32::from(other)));
        }
        other => return out.extend(['\\', other]),
    };
    match (escaped.is_ascii_uppercase(), in_class) {
        (true, _) => out.extend(["[^", class, "]"]),
        (false, true) => out.push_str(class),
        (false, false) => out.extend(["[", class, "]"]),
    }
}

/// Whether what follows a brace makes it a repetition: `3}`, `3,}` or `3,5}`.
fn repeats(after: &str) -> bool {
    let Some((inside, _)) = after.split_once('}') else { return false };
    let (least, most) = inside.split_once(',').unwrap_or((inside, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    !least.is_empty() && digits(least) && digits(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_what_they_mean_in_go() {
        for (pattern, good, bad) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\d.]+$", "1.2", "a"),
            (r"^\w+$", "a_1", "é"),
            (r"^[^[]+$", "ab", "a["),
            (r"^[]a]+$", "]a", "b"),
            (r"^[a&&b]+$", "a&b", "c"),
            (r"^a{$", "a{", "a"),
            (r"^a{2,3}$", "aaa", "a"),
            (r"^\/a\<$", "/a<", "a"),
            (r"^[[:alpha:]]+$", "ab", "1"),
            (r"^\S+$", "a", " "),
            (r"\bfoo\b", "a foo", "afoo"),
            (r"^(a+?b*)+$", "aab", "b"),
        ] {
            let compiled = Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(compiled.is_match(good).expect(pattern), "{pattern} {good}");
            assert!(!compiled.is_match(bad).expect(pattern), "{pattern} {bad}");
        }
        for (pattern, why) in [
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{2}??+", "invalid nested repetition operator: `{2}??`"),
        ] {
            assert_eq!(Pattern::new(pattern).expect_err(pattern).to_string(), why);
        }
        assert!(Pattern::new(&format!("{}x{}", "(".repeat(10), "{1000})".repeat(10))).is_err(), "too large");
    }

    #[test]
    fn matches_follow_each_other_as_in_go() {
        let all = |pattern: &str, text, most| {
            Pattern::new(pattern).expect(pattern).find_all(text, most).expect(text)
        };
        assert_eq!(all("[0-9]+", "abc 123 def 456", -1), ["123", "456"]);
        assert_eq!(all("[0-9]+", "123 456", 1), ["123"]);
        assert_eq!(all("a*", "baac", -1), ["", "aa", ""]);
        assert_eq!(all("x*", "é", -1), ["", ""]);
    }

    #[test]
    fn expressions_that_would_go_on_slowly_give_up() {
        let pattern = Pattern::new("(a|b)*a(a|b){2000}$").expect("an expression");
        let mut state = 1u64;
        let text: String = (0..1_000_000)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                if state >> 40 & 1 == 0 { 'a' } else { 'b' }
            })
            .collect();
        assert!(pattern.is_match(&text).is_err());
    }
}
