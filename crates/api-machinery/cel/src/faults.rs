//! Compile errors, formatted as cel-go does: the source line with a caret under the position.

use std::fmt::Write as _;

/// Maximum number of errors reported.
const FAULTS_MAX: usize = 100;
/// Longest line that is shown.
const LINE_MAX: usize = 16_384;

/// The compile errors of one expression.
pub(crate) struct Faults<'s> {
    source: &'s str,
    found: Vec<(Option<u32>, String)>,
    count: usize,
}

impl<'s> Faults<'s> {
    pub(crate) fn new(source: &'s str) -> Faults<'s> {
        Faults { source, found: Vec::new(), count: 0 }
    }

    /// Adds an error. `at` is its byte offset in the source; `None` for the whole expression.
    pub(crate) fn add(&mut self, at: impl Into<Option<u32>>, message: impl Into<String>) {
        self.count += 1;
        if self.found.len() < FAULTS_MAX {
            self.found.push((at.into(), message.into()));
        }
    }

    /// The number of errors, usable as a mark for [`Faults::twice_since`].
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Duplicates the errors that were added since a mark.
    pub(crate) fn twice_since(&mut self, mark: usize) {
        let room = FAULTS_MAX - self.found.len();
        let again: Vec<_> = self.found.iter().skip(mark).take(room).cloned().collect();
        self.found.extend(again);
        self.count = self.count.saturating_add(self.count - mark);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All errors in source order; `None` if there are none.
    pub(crate) fn text(mut self) -> Option<String> {
        if self.count == 0 {
            return None;
        }
        self.found.sort_by_key(|(at, _)| *at);
        let mut text = String::new();
        for (number, (at, message)) in self.found.iter().enumerate() {
            if number > 0 {
                text.push('\n');
            }
            self.show(*at, message, &mut text);
        }
        if self.count > FAULTS_MAX {
            let _ = write!(text, "\n{} more errors were truncated", self.count - FAULTS_MAX);
        }
        Some(text)
    }

    fn show(&self, at: Option<u32>, message: &str, out: &mut String) {
        let Some(at) = at else {
            let _ = write!(out, "ERROR: <input>:-1:0: {message}");
            return;
        };
        let (before, _) = self.source.split_at((at as usize).min(self.source.len()));
        let start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line = before.matches('\n').count() + 1;
        let column = &before[start..];
        let _ = write!(out, "ERROR: <input>:{line}:{}: {message}", column.chars().count() + 1);
        let shown = self.source[start..].split('\n').next().unwrap_or_default();
        if self.source.is_empty() || shown.len() > LINE_MAX {
            return;
        }
        let _ = write!(out, "\n | {}\n | ", shown.replace('\t', " "));
        out.extend(column.chars().map(|c| if c.len_utf8() > 1 { '\u{ff0e}' } else { '.' }));
        let is_wide = shown[column.len()..].chars().next().is_some_and(|c| c.len_utf8() > 1);
        out.push(if is_wide { '\u{ff3e}' } else { '^' });
    }
}
