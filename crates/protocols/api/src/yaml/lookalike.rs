//! Detects Unicode lookalikes of YAML syntax characters, as inserted by word processors, web pages and input methods.
//!
//! YAML treats them as text: `port:` followed by a non-breaking space starts no value, and `“80”` is not a number.
//! Upstream does the same, so they are not by themselves an error in documents that upstream reads. When a document is
//! rejected or clearly misread, the message names the character and its position.

use super::Error;
use granit_parser::Marker;
use std::fmt;
use std::ops::RangeInclusive;

/// Maximum number of lookalikes recorded per document.
const KEPT_MAX: usize = 100;

/// How a lookalike character affects its scalar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// A leading or trailing space, which YAML does not trim.
    Kept,
    /// It hides a colon, a dash or a comment from YAML.
    Hides,
    /// A typographic quote or dash, usual in prose but not in settings.
    Prose,
    /// It may be intentional.
    Perhaps,
}

/// One lookalike character.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lookalike {
    /// The lines of the scalar.
    scalar: RangeInclusive<usize>,
    line: usize,
    column: usize,
    character: char,
    effect: Effect,
}

/// The lookalike characters of a document, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lookalikes(Vec<Lookalike>);

impl Lookalikes {
    /// The lookalike that explains an error on a line, or any lookalike if the line is unknown.
    pub fn cause(&self, line: Option<usize>) -> Option<String> {
        let here = |found: &&Lookalike| line.is_none_or(|line| found.scalar.contains(&line));
        self.0.iter().find(here).map(ToString::to_string).or_else(|| self.mistake())
    }

    /// The first lookalike that cannot be intentional.
    pub fn mistake(&self) -> Option<String> {
        let certain = |found: &&Lookalike| matches!(found.effect, Effect::Kept | Effect::Hides);
        self.0.iter().find(certain).map(ToString::to_string)
    }

    /// The first lookalike that changes the meaning of a configuration file. Spaces around values do not count.
    pub(super) fn misleading(&self) -> Option<Error> {
        let found = self.0.iter().find(|found| matches!(found.effect, Effect::Hides | Effect::Prose))?;
        Some(Error::new(0, found.to_string()))
    }

    /// Scans a plain scalar or a key, as it was written.
    pub(super) fn scalar(&mut self, written: &str, start: &Marker, key: bool) {
        if written.is_ascii() || self.0.len() >= KEPT_MAX {
            return;
        }
        let Some((at, effect)) = find(written) else { return };
        // No key of an API or a configuration has quotation marks.
        let effect = if key && effect == Effect::Prose { Effect::Hides } else { effect };
        self.0.extend(Lookalike::new(written, at, (start.line(), start.col()), effect));
    }

    /// Scans text that the parser did not accept.
    pub(super) fn rest(&mut self, text: &str, start: &Marker) {
        let lines = (start.line()..).zip(text.split('\n'));
        let found = lines.filter_map(|(line, written)| {
            let column = if line == start.line() { start.col() } else { 0 };
            let tab = if column == 0 { tab(written) } else { None };
            let at = tab.or_else(|| outside_comments(written))?;
            Lookalike::new(written, at, (line, column), Effect::Hides)
        });
        self.0.extend(found.take(KEPT_MAX));
    }
}

impl Lookalike {
    /// The character at byte `at` of a text that starts at the given line and column.
    fn new(written: &str, at: usize, (first, column): (usize, usize), effect: Effect) -> Option<Self> {
        let (before, from) = written.split_at_checked(at)?;
        let line = first + before.matches('\n').count();
        let column = match before.rsplit_once('\n') {
            Some((_, before)) => before.chars().count(),
            None => column + before.chars().count(),
        };
        let scalar = first..=first + written.matches('\n').count();
        Some(Lookalike { scalar, line, column: column + 1, character: from.chars().next()?, effect })
    }
}

/// Whether it looks like a space or is invisible.
pub(super) fn is_space(c: char) -> bool {
    !c.is_ascii() && c.is_whitespace()
        || matches!(c, '\u{AD}' | '\u{180E}' | '\u{200B}'..='\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2060}'..='\u{2069}' | '\u{FEFF}')
}

/// Whether other programs treat it as a line break.
fn is_line_end(c: char) -> bool {
    matches!(c, '\u{85}' | '\u{2028}' | '\u{2029}')
}

fn is_quote(c: char) -> bool {
    matches!(c, '“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '‛' | '«' | '»')
}

fn is_dash(c: char) -> bool {
    matches!(c, '–' | '—' | '−' | '‐' | '‑')
}

fn is_colon(c: char) -> bool {
    matches!(c, '：' | '﹕' | '∶')
}

/// The name of a character that resembles YAML syntax, and the character to use instead.
fn describe(c: char) -> Option<(&'static str, &'static str)> {
    Some(match c {
        '\t' => ("a tab", "spaces belong"),
        '\u{A0}' => ("a non-breaking space", "a plain one belongs"),
        '\u{202F}' => ("a narrow non-breaking space", "a plain one belongs"),
        '\u{3000}' => ("an ideographic space", "a plain one belongs"),
        c if is_line_end(c) => ("a line separator", "a plain line end belongs"),
        '\u{FEFF}' => ("a byte order mark", "nothing belongs"),
        '\u{200B}' => ("a zero-width space", "nothing belongs"),
        c if is_space(c) && !c.is_whitespace() => ("an invisible character", "nothing belongs"),
        c if is_space(c) => ("a space of another kind", "a plain one belongs"),
        '‘' | '’' | '‚' | '‛' => ("a curly quotation mark", "a straight one (') belongs"),
        '«' | '»' => ("a quotation mark of prose", "a straight one (\") belongs"),
        c if is_quote(c) => ("a curly quotation mark", "a straight one (\") belongs"),
        c if is_dash(c) => ("a dash or minus of another kind", "a plain one (-) belongs"),
        '•' | '·' => ("a bullet", "a dash (-) belongs"),
        c if is_colon(c) => ("a full-width colon", "a plain one and a space belong"),
        '\u{FF01}'..='\u{FF5E}' => ("a full-width character", "a plain one belongs"),
        _ => return None,
    })
}

/// Finds a character that changes the meaning of a scalar.
fn find(scalar: &str) -> Option<(usize, Effect)> {
    let mut before = None;
    for (at, c) in scalar.char_indices() {
        let hides = || match before {
            Some(':') => true,
            Some('-') => at == 1,
            _ => scalar[at + c.len_utf8()..].starts_with('#'),
        };
        if is_space(c) && hides() {
            return Some((at, Effect::Hides));
        }
        // Only after an ASCII name, since other scripts use this colon in prose.
        if is_colon(c) && before.is_some_and(|before| before.is_ascii_alphanumeric()) {
            return Some((at, Effect::Perhaps));
        }
        if is_line_end(c) {
            return Some((at, Effect::Perhaps));
        }
        before = Some(c);
    }
    let (first, last) = (scalar.chars().next()?, before?);
    if is_space(first) {
        return Some((0, Effect::Kept));
    }
    if is_space(last) {
        return Some((scalar.len() - last.len_utf8(), Effect::Kept));
    }
    match first {
        _ if is_quote(first) && is_quote(last) || is_dash(first) => Some((0, Effect::Prose)),
        _ if !first.is_ascii() && describe(first).is_some() => Some((0, Effect::Perhaps)),
        _ => None,
    }
}

/// The position of a tab in a line's indentation.
fn tab(line: &str) -> Option<usize> {
    let spaces = line.len() - line.trim_start_matches(' ').len();
    line[spaces..].starts_with('\t').then_some(spaces)
}

/// Finds a lookalike in a line, outside its comment.
fn outside_comments(line: &str) -> Option<usize> {
    let code = line.split(" #").next().filter(|code| !code.trim_start().starts_with('#'))?;
    let mut begin = 0;
    code.split_inclusive(": ").find_map(|part| {
        let text = part.trim_start_matches([' ', '\t', '-', '[', '{', ',']);
        let at = begin + part.len() - text.len();
        begin += part.len();
        find(text.trim_end_matches([' ', '\t', '\r', ':'])).map(|(inner, _)| at + inner)
    })
}

impl fmt::Display for Lookalike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, column, code) = (self.line, self.column, u32::from(self.character));
        let (name, wanted) = describe(self.character).unwrap_or(("no character of YAML", "one belongs"));
        write!(f, "line {line}, column {column} has U+{code:04X}, {name}, where {wanted}")
    }
}
