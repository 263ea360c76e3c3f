//! YAML parsing compatible with upstream, for API bodies, manifests and configuration files.
//!
//! Upstream converts YAML to JSON with `sigs.k8s.io/yaml` on top of `go.yaml.in/yaml/v2`: scalars follow YAML 1.1
//! (`0440` is octal, `yes` is true), keys become strings, `<<` merges, the last duplicate key wins, and anything after
//! the first document is ignored. [`read`] does the same. [`Document`] is for configuration files, whose fields are
//! typed: it accepts a quoted number as a number and rejects a second document.
//!
//! Files may use any Unicode encoding ([`text`]). Lookalikes of YAML syntax characters are plain text to YAML; they are
//! reported when they cause an error or a misreading.
//!
//! Alias expansion and nesting depth are limited.
//!
//! Differences from upstream: `%YAML 1.2` documents and the JSON escapes for `\/` and surrogate pairs are accepted;
//! `!!timestamp` is not validated.

mod document;
mod lookalike;
mod scalar;
mod text;
mod tree;
mod typed;
mod value;
mod write;

use std::fmt;

pub use document::{Document, from_slice};
pub use lookalike::Lookalikes;
pub use text::text;
pub use value::{Read, read};
pub use write::to_string;

/// A YAML syntax or type error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// 1-based; 0 if unknown.
    line: usize,
    /// The path of the invalid field, such as `jwt[0].issuer.url`; empty for the whole document.
    field: String,
    why: String,
}

impl Error {
    fn new(line: usize, why: impl Into<String>) -> Self {
        Error { line, field: String::new(), why: why.into() }
    }

    /// The line of the error, starting at 1.
    pub fn line(&self) -> Option<usize> {
        (self.line > 0).then_some(self.line)
    }

    /// Sets the line, unless it is already set.
    fn at(mut self, line: usize) -> Self {
        if self.line == 0 {
            self.line = line;
        }
        self
    }

    /// Prepends a name or an index such as `[0]` to the field path.
    fn within(mut self, whole: &str) -> Self {
        let point = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field.insert_str(0, point);
        self.field.insert_str(0, whole);
        self
    }

    /// Appends the cause, if it is known.
    fn with_cause(mut self, cause: Option<String>) -> Self {
        if let Some(cause) = cause {
            self.why = format!("{} ({cause})", self.why);
        }
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.why)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests;
