//! Rewrites Go's syntax into that of `regex-syntax`. What Go would refuse is passed on for that parser to judge.

use std::fmt::Write as _;

pub(crate) struct Translation {
    pub(crate) text: String,
    /// The first pair of repetition operators that follow each other.
    pub(crate) nested_repetition: Option<String>,
    /// The number of classes such as `\pL`.
    pub(crate) unicode_classes: usize,
}

struct Translator<'p> {
    rest: &'p str,
    out: String,
    unicode_classes: usize,
}

pub(crate) fn translate(pattern: &str) -> Translation {
    let mut this =
        Translator { rest: pattern, out: String::with_capacity(pattern.len() + 16), unicode_classes: 0 };
    let (mut nested_repetition, mut previous) = (None, None);
    while !this.rest.is_empty() {
        let start = pattern.len() - this.rest.len();
        let Some(length) = repetition(this.rest) else {
            previous = None;
            this.item();
            continue;
        };
        this.copy(length);
        if let Some(previous) = previous.replace(start) {
            nested_repetition
                .get_or_insert_with(|| pattern[previous..pattern.len() - this.rest.len()].to_owned());
        }
    }
    Translation { text: this.out, nested_repetition, unicode_classes: this.unicode_classes }
}

/// Where the name of a class or the code of a character ends. Searching all of a text for each would take quadratic time.
fn end_of_name(text: &str, terminator: &str) -> Option<usize> {
    const NAME_BYTES_MAX: usize = 256;
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].find(terminator)
}

/// The length of the repetition operator that starts a text, with its `?`.
fn repetition(text: &str) -> Option<usize> {
    let length = match text.as_bytes().first()? {
        b'*' | b'+' | b'?' => 1,
        b'{' => {
            let end = 1 + text[1..].find(|c: char| !c.is_ascii_digit() && c != ',')?;
            let (least, most) = text[1..end].split_once(',').unwrap_or((&text[1..end], ""));
            let is_count = |count: &str| count == "0" || !count.starts_with('0') && !count.contains(',');
            (text[end..].starts_with('}') && !least.is_empty() && is_count(least) && is_count(most))
                .then_some(end + 1)?
        }
        _ => return None,
    };
    Some(length + usize::from(text[length..].starts_with('?')))
}

impl Translator<'_> {
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn copy(&mut self, length: usize) {
        self.out.push_str(&self.rest[..length]);
        self.rest = &self.rest[length..];
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn literal(&mut self, character: char) {
        write!(self.out, "\\x{{{:X}}}", u32::from(character)).expect("a string takes any text");
    }

    /// Translates one item outside a class.
    fn item(&mut self) {
        if self.skip("\\Q") {
            let (quoted, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            return quoted.chars().for_each(|character| self.literal(character));
        }
        // No caller reads captures, and Go allows names that Rust does not.
        let name = self.rest.strip_prefix("(?P<").or_else(|| self.rest.strip_prefix("(?<"));
        let after_name =
            name.map(|name| name.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_'));
        if let Some(rest) = after_name.and_then(|rest| rest.strip_prefix('>')) {
            self.rest = rest;
            return self.out.push_str("(?:");
        }
        for (go, rust) in
            [("\\b", "(?-u:\\b)"), ("\\B", "(?-u:\\B)"), ("(?)", ""), ("(?", "(?"), ("{", "\\{")]
        {
            if self.skip(go) {
                return self.out.push_str(rust);
            }
        }
        if self.named_class() {
            return;
        }
        match self.next() {
            Some('\\') => self.escape(),
            Some('[') => self.class(),
            other => self.out.extend(other),
        }
    }

    /// Translates `\d`, `\pL` and the like, if one is next. Perl's classes are ASCII in Go.
    fn named_class(&mut self) -> bool {
        let Some(mut characters) = self.rest.strip_prefix('\\').map(str::chars) else { return false };
        let Some(letter) = characters.next() else { return false };
        let (after, mut negated) = (characters.as_str(), letter.is_ascii_uppercase());
        let members = match letter.to_ascii_lowercase() {
            'd' => "0-9",
            'w' => "0-9A-Za-z_",
            's' => "\\t\\n\\x0C\\r\\x20",
            'p' => {
                let braced = after.strip_prefix('{').and_then(|name| {
                    let end = end_of_name(name, "}")?;
                    Some((&name[..end], &name[end + 1..]))
                });
                let Some((mut name, rest)) = braced.or_else(|| after.split_at_checked(1)) else {
                    return false;
                };
                if let Some(positive) = name.strip_prefix('^') {
                    (name, negated) = (positive, !negated);
                }
                self.out.extend([if negated { "\\P{" } else { "\\p{" }, name, "}"]);
                self.unicode_classes += 1;
                self.rest = rest;
                return true;
            }
            _ => return false,
        };
        self.out.extend([if negated { "[^" } else { "[" }, members, "]"]);
        self.rest = after;
        true
    }

    /// Translates what follows a backslash and stands for one character.
    fn escape(&mut self) {
        let octal = self.rest.bytes().take(3).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
        if octal > 1 || self.rest.starts_with('0') {
            let code = self.rest[..octal].bytes().fold(0, |code, digit| code * 8 + u32::from(digit - b'0'));
            self.rest = &self.rest[octal..];
            return self.literal(char::from_u32(code).unwrap_or_default());
        }
        match self.next() {
            Some(other) if other.is_ascii() && !other.is_ascii_alphanumeric() => self.literal(other),
            other => {
                self.out.push('\\');
                self.out.extend(other);
                let digits = match other {
                    Some('x' | 'u' | 'U') if self.rest.starts_with('{') => {
                        end_of_name(self.rest, "}").map_or(0, |end| end + 1)
                    }
                    Some('x') => self.hex_digits(2),
                    Some('u') => self.hex_digits(4),
                    Some('U') => self.hex_digits(8),
                    _ => 0,
                };
                self.copy(digits);
            }
        }
    }

    fn hex_digits(&self, most: usize) -> usize {
        self.rest.bytes().take(most).take_while(u8::is_ascii_hexdigit).count()
    }

    /// Translates what follows `[`. Go has no nested classes and no set operators, and a `-` that cannot form a range
    /// is a literal.
    fn class(&mut self) {
        let negated = self.skip("^");
        self.out.push_str(if negated { "[^" } else { "[" });
        let mut first = true;
        while !self.rest.is_empty() {
            if !std::mem::take(&mut first) && self.skip("]") {
                return self.out.push(']');
            }
            if let Some(length) = self.rest.strip_prefix("[:").and_then(|name| end_of_name(name, ":]")) {
                self.copy(length + 4);
            } else if !self.named_class() {
                self.class_member();
                if !self.rest.starts_with("-]") && self.skip("-") {
                    self.out.push('-');
                    self.class_member();
                }
            }
        }
    }

    fn class_member(&mut self) {
        match self.next() {
            Some('\\') => self.escape(),
            Some(character) => self.literal(character),
            None => {}
        }
    }
}
