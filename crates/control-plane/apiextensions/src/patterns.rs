//! Schema patterns, which use the syntax of Go's `regexp`.

use std::sync::OnceLock;

use isopod_cel::go_regex::{Error, Regex};

/// A pattern that is compiled on first use: real CRDs have hundreds, most of which are never used.
#[derive(Debug)]
pub struct Pattern {
    /// The source of the pattern.
    pub text: Box<str>,
    compiled: OnceLock<Result<Regex, Error>>,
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
    pub fn regex(&self) -> Result<&Regex, &Error> {
        self.compiled.get_or_init(|| Regex::new(&self.text)).as_ref()
    }
}
