//! Decodes a file in any Unicode encoding to a string.

use super::Error;
use std::borrow::Cow;

/// Decodes UTF-8, UTF-16 or UTF-32, dropping any byte order mark.
///
/// # Errors
/// For any other encoding. The error names the first invalid byte, its line and the likely encoding.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => utf8(rest),
        [0x00, 0x00, 0xFE, 0xFF, rest @ ..] => utf32(rest, u32::from_be_bytes),
        [0xFF, 0xFE, 0x00, 0x00, rest @ ..] => utf32(rest, u32::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        // Without a BOM the first character decides, since YAML starts with an ASCII one.
        [0, 0, 0, _, ..] => utf32(bytes, u32::from_be_bytes),
        [_, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0, _, ..] => utf16(bytes, u16::from_be_bytes),
        [_, 0, ..] => utf16(bytes, u16::from_le_bytes),
        _ => utf8(bytes),
    }
}

fn lines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count() + 1
}

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, Error> {
    let Err(error) = std::str::from_utf8(bytes) else {
        return Ok(String::from_utf8_lossy(bytes));
    };
    let at = error.valid_up_to();
    let line = lines(&String::from_utf8_lossy(&bytes[..at]));
    if error.error_len().is_none() {
        return Err(Error::new(line, "the file ends within a character: it is not complete"));
    }
    let why = format!(
        "byte {:#04x} is not UTF-8; looks like {}: save the file as UTF-8",
        bytes[at],
        guess(bytes, at)
    );
    Err(Error::new(line, why))
}

/// Guesses the encoding of a non-Unicode file from its first non-ASCII byte.
fn guess(bytes: &[u8], at: usize) -> &'static str {
    let letter = |at: Option<usize>| at.and_then(|at| bytes.get(at)).is_some_and(u8::is_ascii_alphabetic);
    let run = bytes[at..].iter().take_while(|byte| !byte.is_ascii()).count();
    match bytes[at] {
        _ if run > 2 => "a code page of another script, such as Windows-1251 or Shift-JIS",
        // The apostrophe of word processors.
        0x92 => "Windows-1252",
        // Letters in that encoding, punctuation in Windows-1252.
        0x80..=0x9F if letter(at.checked_sub(1)) && letter(Some(at + 1)) => "DOS code page 850",
        0x81 | 0x8D | 0x8F | 0x90 | 0x9D => "DOS code page 850",
        0x80..=0x9F => "Windows-1252",
        _ => "Windows-1252 or Latin-1",
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'static, str>, Error> {
    let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xD800, unit));
    collect(char::decode_utf16(units).map(Result::ok), "UTF-16")
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<Cow<'static, str>, Error> {
    let units = bytes.chunks(4).map(|four| four.try_into().ok().and_then(|four| char::from_u32(unit(four))));
    collect(units, "UTF-32")
}

/// Collects characters into a string, and fails at the first invalid one.
fn collect(
    characters: impl Iterator<Item = Option<char>>,
    encoding: &str,
) -> Result<Cow<'static, str>, Error> {
    let mut text = String::new();
    for character in characters {
        let Some(character) = character else {
            return Err(Error::new(
                lines(&text),
                format!("a character is not {encoding}: save the file as UTF-8"),
            ));
        };
        text.push(character);
    }
    Ok(text.into())
}
