//! Schema patterns, which use the syntax of Go's `regexp`.
//!
//! Both Go's engine and Rust's run in linear time, so no pattern can stall a request. [`isopod_cel::translated`]
//! handles their syntax differences.

use std::sync::OnceLock;

use isopod_cel::translated;
use regex::{Regex, RegexBuilder};

/// Maximum size of a compiled pattern, in bytes. Some short patterns would take gigabytes.
const PATTERN_BYTES_MAX: usize = 10 << 20;

/// A pattern that does not compile.
#[derive(Debug, thiserror::Error)]
#[error("{}", last_line(.0))]
pub struct PatternError(#[from] regex::Error);

/// The cause of a syntax error, without the lines that point into the translated pattern.
fn last_line(error: &regex::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().to_owned()
}

/// A pattern that is compiled on first use: real CRDs have hundreds, most of which are never used.
#[derive(Debug)]
pub struct Pattern {
    /// The source of the pattern.
    pub text: Box<str>,
    compiled: OnceLock<Result<Regex, PatternError>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Pattern {
        Pattern { text: text.into(), compiled: OnceLock::new() }
    }

    /// The compiled regular expression, or the compile error.
    pub fn regex(&self) -> Result<&Regex, &PatternError> {
        self.compiled.get_or_init(|| compile(&self.text)).as_ref()
    }
}

/// Compiles a regular expression in Go's syntax.
pub(crate) fn compile(text: &str) -> Result<Regex, PatternError> {
    let mut builder = RegexBuilder::new(&translated(text));
    Ok(builder.size_limit(PATTERN_BYTES_MAX).build()?)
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
            (
                r"^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$",
                "1.5Gi",
                "x",
            ),
        ] {
            let regex = compile(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(regex.is_match(good), "{pattern} {good}");
            assert!(!regex.is_match(bad), "{pattern} {bad}");
        }
        assert!(compile("(a").is_err());
        assert!(compile(&format!("{}x{}", "(".repeat(10), "{1000})".repeat(10))).is_err(), "too large");
    }
}
