//! The lexer.

use crate::faults::Faults;

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    Identifier,
    /// An identifier in backquotes.
    Quoted,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    /// An operator, a bracket or a keyword.
    Symbol(&'static str),
    End,
}

/// A token and its position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token {
    pub(super) word: Word,
    pub(super) start: u32,
    pub(super) end: u32,
}

/// Longer ones first.
const SYMBOLS: [&str; 25] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":",
    "+", "*", "/", "%", "in",
];
const WORDS: [&str; 4] = ["in", "true", "false", "null"];

/// Splits an expression into tokens, and reports lexical errors.
pub(super) fn words(source: &str, faults: &mut Faults<'_>) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut at = 0;
    loop {
        at += blank(&source[at..]);
        let rest = &source[at..];
        let place = |offset: usize| (at + offset) as u32;
        if rest.is_empty() {
            tokens.push(Token { word: Word::End, start: place(0), end: place(0) });
            return tokens;
        }
        match word(rest) {
            Ok((word, length)) => {
                tokens.push(Token { word, start: place(0), end: place(length) });
                at += length;
            }
            Err(length) => {
                faults.add(
                    place(0),
                    format!("Syntax error: token recognition error at: '{}'", &rest[..length]),
                );
                at += length;
            }
        }
    }
}

/// Bytes of white space and comments at the beginning.
fn blank(text: &str) -> usize {
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', '\u{c}']);
        if !rest.starts_with("//") {
            return text.len() - rest.len();
        }
        rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
    }
}

/// The first token and its length, or the length of the invalid input.
fn word(text: &str) -> Result<(Word, usize), usize> {
    let first = text.chars().next().unwrap_or_default();
    let bytes = text.as_bytes();
    let is_digit = |at: usize| bytes.get(at).is_some_and(u8::is_ascii_digit);
    if is_digit(0) || first == '.' && is_digit(1) {
        return Ok(number(text));
    }
    let prefix = bytes.iter().take_while(|byte| matches!(byte, b'b' | b'B' | b'r' | b'R')).count();
    if matches!(bytes.get(prefix), Some(b'"' | b'\''))
        && let Some((is_bytes, is_raw)) = prefixed(&bytes[..prefix])
    {
        let length = quoted(&text[prefix..], is_raw).map_err(|length| prefix + length)?;
        return Ok((if is_bytes { Word::Bytes } else { Word::String }, prefix + length));
    }
    if first.is_ascii_alphabetic() || first == '_' {
        let length = bytes.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
        let known = WORDS.into_iter().find(|word| *word == &text[..length]);
        return Ok((known.map_or(Word::Identifier, Word::Symbol), length));
    }
    if first == '`' {
        let inside = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_.-/ ".contains(byte);
        let length = 1 + bytes[1..].iter().take_while(inside).count();
        let is_closed = length > 1 && bytes.get(length) == Some(&b'`');
        return if is_closed { Ok((Word::Quoted, length + 1)) } else { Err(through(text, length)) };
    }
    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        return Ok((Word::Symbol(symbol), symbol.len()));
    }
    // The error for an incomplete operator includes the following character.
    let halves = matches!(first, '=' | '&' | '|');
    Err(if halves { through(text, 1) } else { first.len_utf8() })
}

/// The length up to and including the character at a byte offset.
fn through(text: &str, at: usize) -> usize {
    text[at..].chars().next().map_or(text.len(), |c| at + c.len_utf8())
}

/// Parses the prefix of a string literal: whether it is bytes, and whether it is raw.
fn prefixed(letters: &[u8]) -> Option<(bool, bool)> {
    match letters.to_ascii_lowercase().as_slice() {
        [] => Some((false, false)),
        b"r" => Some((false, true)),
        b"b" => Some((true, false)),
        b"br" => Some((true, true)),
        _ => None,
    }
}

fn number(text: &str) -> (Word, usize) {
    let bytes = text.as_bytes();
    let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let unsigned = |length: usize| match bytes.get(length) {
        Some(b'u' | b'U') => (Word::Uint, length + 1),
        _ => (Word::Int, length),
    };
    if text.starts_with("0x") {
        let hex = bytes[2..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        if hex > 0 {
            return unsigned(2 + hex);
        }
    }
    let whole = digits(0);
    let mut length = whole;
    if bytes.get(whole) == Some(&b'.') && digits(whole + 1) > 0 {
        length = whole + 1 + digits(whole + 1);
    }
    if matches!(bytes.get(length), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(length + 1), Some(b'+' | b'-')));
        let from = (length + 1 + sign).min(bytes.len());
        if digits(from) > 0 {
            length = from + digits(from);
        }
    }
    if length > whole { (Word::Double, length) } else { unsigned(length) }
}

/// The length of a string literal, or of the input consumed before an error.
fn quoted(text: &str, is_raw: bool) -> Result<usize, usize> {
    let mark = &text[..1];
    let triple = mark.repeat(3);
    let (close, is_long) = if text.starts_with(&triple) { (&*triple, true) } else { (mark, false) };
    let mut at = close.len();
    loop {
        let rest = &text[at..];
        if rest.starts_with(close) {
            return Ok(at + close.len());
        }
        match rest.chars().next() {
            None => return Err(text.len()),
            Some('\n' | '\r') if !is_long => return Err(at + 1),
            Some('\\') if !is_raw => at += escape(rest).map_err(|length| at + length)?,
            Some(plain) => at += plain.len_utf8(),
        }
    }
}

/// The length of an escape sequence, or of the input consumed before an error.
fn escape(text: &str) -> Result<usize, usize> {
    let bytes = text.as_bytes();
    let all =
        |count: usize, is: fn(&u8) -> bool| match bytes[2..].iter().take(count).take_while(|b| is(b)).count()
        {
            right if right == count => Ok(2 + count),
            right => Err(through(text, 2 + right)),
        };
    match bytes.get(1) {
        None => Err(1),
        Some(b'a' | b'b' | b'f' | b'n' | b'r' | b't' | b'v' | b'"' | b'\'' | b'\\' | b'?' | b'`') => Ok(2),
        Some(b'x' | b'X') => all(2, u8::is_ascii_hexdigit),
        Some(b'u') => all(4, u8::is_ascii_hexdigit),
        Some(b'U') => all(8, u8::is_ascii_hexdigit),
        Some(b'0'..=b'3') => all(2, |byte| (b'0'..=b'7').contains(byte)),
        Some(_) => Err(through(text, 1)),
    }
}
