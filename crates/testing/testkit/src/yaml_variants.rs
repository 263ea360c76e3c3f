//! Variants of YAML text as editors and other systems save it.

use std::fmt::Debug;

/// A text as a file.
pub struct Saved {
    /// How it was saved.
    pub way: &'static str,
    /// What the file holds.
    pub bytes: Vec<u8>,
    /// What a reader names that refuses the file; without it the file is refused by none.
    cause: Option<&'static str>,
}

impl Saved {
    /// Checks that a reader parsed the file as the original text, or reported what is wrong with it.
    pub fn check<T: PartialEq + Debug>(&self, read: Result<T, String>, want: &T) {
        match (read, self.cause) {
            (Ok(read), _) => assert_eq!(&read, want, "{}", self.way),
            (Err(error), Some(cause)) if error.contains(cause) => {}
            (Err(error), _) => panic!("{}: {error}", self.way),
        }
    }
}

/// The text saved in many ways. It has a letter `é` between others, a number, and one `name: value` a line.
pub fn saved(text: &str) -> Vec<Saved> {
    let mark = "\u{FEFF}";
    let marked = format!("{mark}{text}");
    let same = |way, bytes| Saved { way, bytes, cause: None };
    let odd = |way, text: String, cause| Saved { way, bytes: text.into(), cause: Some(cause) };
    let old = |way, letter: &[u8], cause| {
        let bytes = text.split('é').map(str::as_bytes).collect::<Vec<_>>().join(letter);
        Saved { way, bytes, cause: Some(cause) }
    };
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
    let utf32 = |text: &str, unit: fn(u32) -> [u8; 4]| text.chars().flat_map(|c| unit(c.into())).collect();
    vec![
        same("as it is", text.into()),
        same("a mark", marked.clone().into()),
        same("CRLF", text.replace('\n', "\r\n").into()),
        same("a mark and CRLF", marked.replace('\n', "\r\n").into()),
        same("CR", text.replace('\n', "\r").into()),
        same("spaces at the ends", text.replace('\n', "  \n").into()),
        same("tabs at the ends", text.replace('\n', "\t\n").into()),
        same("tabs after colons", text.replace(": ", ":\t").into()),
        same("no last line end", text.trim_end().into()),
        same("a first ---", format!("---\n{text}").into()),
        same("a last ---", format!("{text}---\n").into()),
        same("a last ...", format!("{text}...\n").into()),
        same("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
        same("UTF-16LE and CRLF", utf16(&marked.replace('\n', "\r\n"), u16::to_le_bytes)),
        same("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
        same("UTF-16LE without a mark", utf16(text, u16::to_le_bytes)),
        same("UTF-16BE without a mark", utf16(text, u16::to_be_bytes)),
        same("UTF-32LE", utf32(&marked, u32::to_le_bytes)),
        same("UTF-32BE", utf32(&marked, u32::to_be_bytes)),
        old("Windows-1252", b"\xe9", "looks like Windows-1252 or Latin-1: save the file as UTF-8"),
        old("DOS", b"\x82", "looks like DOS code page 850: save the file as UTF-8"),
        old("Windows-1251", b"\xcf\xf0\xe8\xe2\xe5\xf2", "looks like a code page of another script"),
        old("half a character", b"\xc3", "is not UTF-8"),
        odd("non-breaking spaces at the ends", text.replace('\n', "\u{A0}\n"), "U+00A0"),
        odd("non-breaking spaces after colons", text.replace(": ", ":\u{A0}"), "U+00A0"),
        odd("non-breaking spaces in front", text.replace("\n  ", "\n\u{A0} "), "U+00A0"),
        odd("tabs in front", text.replace("\n  ", "\n\t"), "U+0009, a tab"),
        odd("zero-width spaces after colons", text.replace(": ", ":\u{200B}"), "U+200B"),
        odd("zero-width spaces in front", text.replace("\n  ", "\n\u{200B}  "), "U+200B"),
        odd("ideographic spaces after colons", text.replace(": ", ":\u{3000}"), "U+3000"),
        odd("full-width colons", text.replace(": ", "："), "U+FF1A"),
        odd("one non-breaking space", text.replacen(": ", ":\u{A0}", 1), "U+00A0"),
        odd("the last non-breaking space", replace_last(text, ": ", ":\u{A0}"), "U+00A0"),
        odd("the last full-width colon", replace_last(text, ": ", "："), "U+FF1A"),
        odd("quoted numbers", quoted_numbers(text, ["\""; 2]), "cannot unmarshal string"),
        odd("curly quotes around numbers", quoted_numbers(text, ["“", "”"]), "U+201C"),
    ]
}

fn replace_last(text: &str, from: &str, to: &str) -> String {
    text.rsplit_once(from).map_or_else(|| text.to_owned(), |(before, after)| [before, to, after].concat())
}

fn quoted_numbers(text: &str, [begin, end]: [&str; 2]) -> String {
    let quoted = text.lines().map(|line| match line.split_once(": ") {
        Some((name, value)) if value.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{name}: {begin}{value}{end}\n")
        }
        _ => format!("{line}\n"),
    });
    quoted.collect()
}
