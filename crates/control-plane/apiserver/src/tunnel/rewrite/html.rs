//! Rewrites links in a streamed HTML page.
//!
//! Only the attributes that upstream rewrites are changed; all other bytes are preserved. At most one tag is buffered.
//! The page's encoding must be ASCII-compatible.

use std::ops::Range;

use super::links::Links;

/// Maximum size of a tag that is rewritten; inline images make large ones. Larger tags pass unchanged.
const TAG_BYTES_MAX: usize = 1 << 20;

/// Elements with links, and the attributes that hold them.
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// Raw text elements, whose content has no tags other than their end tag.
const RAW: &[&str] =
    &["iframe", "noembed", "noframes", "plaintext", "script", "style", "textarea", "title", "xmp"];

/// The state of the HTML tokenizer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    Text,
    /// After `<`.
    Opening,
    /// After `<!`, and after its first dash.
    Markup {
        dash: bool,
    },
    /// In a comment, after so many dashes.
    Comment {
        dashes: usize,
    },
    /// In something that ends with the next `>`.
    Other,
    /// In the text of a raw element, after so many bytes of its end.
    Raw {
        name: &'static str,
        matched: usize,
    },
    /// In the name of a start tag.
    Element,
    /// Between its attributes.
    Tag,
    /// In the name of an attribute.
    Attribute,
    /// After the `=` of an attribute.
    Equals,
    /// In a value, up to a quote if it has begun with one.
    Value {
        quote: Option<u8>,
    },
}

/// A streaming HTML rewriter for one page.
#[derive(Debug)]
pub(super) struct Page {
    links: Links,
    place: ParserState,
    /// The tag that is held back.
    tag: Vec<u8>,
    /// Where its last attribute has its name.
    attribute: Range<usize>,
    /// Where its attributes have their names and values.
    attributes: Vec<(Range<usize>, Range<usize>)>,
}

impl Page {
    pub(super) fn new(links: Links) -> Self {
        Self { links, place: ParserState::Text, tag: Vec::new(), attribute: 0..0, attributes: Vec::new() }
    }

    /// Consumes the next bytes and returns those that can be sent.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(bytes.len() + self.tag.len());
        for &byte in bytes {
            self.step(byte, &mut out);
        }
        out
    }

    /// The rest of a page that ends within a tag.
    pub(super) fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.tag)
    }

    fn step(&mut self, byte: u8, out: &mut Vec<u8>) {
        if let ParserState::Element
        | ParserState::Tag
        | ParserState::Attribute
        | ParserState::Equals
        | ParserState::Value { .. } = self.place
        {
            self.tag.push(byte);
            self.place = self.within_tag(byte, out);
            if self.tag.len() > TAG_BYTES_MAX {
                out.append(&mut self.tag);
                self.attributes.clear();
                self.place = ParserState::Other;
            }
            return;
        }
        self.place = match (self.place, byte) {
            (ParserState::Opening, b'a'..=b'z' | b'A'..=b'Z') => {
                // The `<` has already been sent; the buffer has what follows it.
                self.tag.push(byte);
                self.attribute = 0..0;
                self.place = ParserState::Element;
                return;
            }
            (ParserState::Text | ParserState::Opening, b'<') => ParserState::Opening,
            (ParserState::Text, _) => ParserState::Text,
            (ParserState::Opening, b'!') => ParserState::Markup { dash: false },
            (ParserState::Opening, b'/' | b'?') => ParserState::Other,
            (ParserState::Opening, _) => ParserState::Text,
            (ParserState::Markup { dash: false }, b'-') => ParserState::Markup { dash: true },
            // `<!-->` is a whole comment.
            (ParserState::Markup { dash: true }, b'-') => ParserState::Comment { dashes: 2 },
            (ParserState::Markup { .. } | ParserState::Other, b'>') => ParserState::Text,
            (ParserState::Markup { .. } | ParserState::Other, _) => ParserState::Other,
            (ParserState::Comment { dashes }, b'-') => ParserState::Comment { dashes: dashes + 1 },
            (ParserState::Comment { dashes: 2.. }, b'>') => ParserState::Text,
            (ParserState::Comment { .. }, _) => ParserState::Comment { dashes: 0 },
            (ParserState::Raw { name, matched }, _) => raw(name, matched, byte),
            (in_tag, _) => in_tag,
        };
        out.push(byte);
    }

    fn within_tag(&mut self, byte: u8, out: &mut Vec<u8>) -> ParserState {
        let at = self.tag.len() - 1;
        match (self.place, byte) {
            (ParserState::Value { quote: Some(quote) }, _) if byte != quote => self.place,
            (ParserState::Value { quote: Some(_) }, _) => self.end_value(at),
            (ParserState::Value { quote: None }, b'>') => {
                self.end_value(at);
                self.end_tag(out)
            }
            (ParserState::Value { quote: None }, _) if !byte.is_ascii_whitespace() => self.place,
            (ParserState::Value { quote: None }, _) => self.end_value(at),
            (_, b'>') => self.end_tag(out),
            (ParserState::Element, _) if !(byte == b'/' || byte.is_ascii_whitespace()) => {
                ParserState::Element
            }
            (ParserState::Equals, _) if byte.is_ascii_whitespace() => ParserState::Equals,
            (ParserState::Equals, b'"' | b'\'') => self.begin_value(at + 1, Some(byte)),
            (ParserState::Equals, _) => self.begin_value(at, None),
            (_, b'=') if !self.attribute.is_empty() => ParserState::Equals,
            // A space may follow the name, and then the `=`.
            (_, b'/') => ParserState::Tag,
            (_, _) if byte.is_ascii_whitespace() => ParserState::Tag,
            (ParserState::Attribute, _) => {
                self.attribute.end = at + 1;
                ParserState::Attribute
            }
            (_, _) => {
                self.attribute = at..at + 1;
                ParserState::Attribute
            }
        }
    }

    fn begin_value(&mut self, at: usize, quote: Option<u8>) -> ParserState {
        self.attributes.push((std::mem::take(&mut self.attribute), at..at));
        ParserState::Value { quote }
    }

    fn end_value(&mut self, at: usize) -> ParserState {
        if let Some((_, value)) = self.attributes.last_mut() {
            value.end = at;
        }
        ParserState::Tag
    }

    /// Emits the tag with its links rewritten.
    fn end_tag(&mut self, out: &mut Vec<u8>) -> ParserState {
        let tag = std::mem::take(&mut self.tag);
        let length = tag.iter().take_while(|b| !b.is_ascii_whitespace() && !b"/>".contains(b)).count();
        let element = &tag[..length];
        let named = |name: &str| element.eq_ignore_ascii_case(name.as_bytes());
        let with_links = LINKS.iter().find(|(name, _)| named(name)).map_or(&[][..], |(_, names)| names);
        let mut done = 0;
        for (name, value) in self.attributes.drain(..) {
            if !with_links.iter().any(|known| tag[name.clone()].eq_ignore_ascii_case(known.as_bytes())) {
                continue;
            }
            let link = std::str::from_utf8(&tag[value.clone()]).ok().and_then(|v| self.links.attribute(v));
            if let Some(link) = link {
                out.extend_from_slice(&tag[done..value.start]);
                out.extend_from_slice(link.as_bytes());
                done = value.end;
            }
        }
        out.extend_from_slice(&tag[done..]);
        match RAW.iter().find(|name| named(name)) {
            Some(name) => ParserState::Raw { name, matched: 0 },
            None => ParserState::Text,
        }
    }
}

/// Looks for `</name` and what ends the name.
fn raw(name: &'static str, matched: usize, byte: u8) -> ParserState {
    let expected = match matched {
        0 => Some(&b'<'),
        1 => Some(&b'/'),
        _ => name.as_bytes().get(matched - 2),
    };
    match expected {
        Some(expected) if byte.eq_ignore_ascii_case(expected) => {
            ParserState::Raw { name, matched: matched + 1 }
        }
        None if byte == b'>' => ParserState::Text,
        None if byte == b'/' || byte.is_ascii_whitespace() => ParserState::Other,
        _ => ParserState::Raw { name, matched: usize::from(byte == b'<') },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page() -> Page {
        let links = Links { prefix: "/P".into(), backend: vec!["10.0.0.1".into()], host: "h".into() };
        Page::new(links)
    }

    fn rewrite(text: &str, piece: usize) -> String {
        let mut page = page();
        let mut out: Vec<u8> = text.as_bytes().chunks(piece).flat_map(|bytes| page.push(bytes)).collect();
        out.extend(page.finish());
        String::from_utf8(out).unwrap()
    }

    /// `@` stands for the proxy's path: without it, the text is what the server sent.
    fn check(expected: &str) {
        let sent = expected.replace('@', "");
        for piece in [1, 2, 7, usize::MAX] {
            assert_eq!(rewrite(&sent, piece), expected.replace('@', "/P"), "in pieces of {piece}");
        }
    }

    #[test]
    fn links_are_rewritten_in_every_attribute_syntax() {
        check(r#"<!DOCTYPE html><html lang=en><link rel="x" href="@/a.css"/><a href='@/b'>/b</a>"#);
        check("<A\n CLASS='x'\tHREF = \"@/b>c\" id=1>b</A><img alt=\">\" src=@/i.png><img src=@/j/>");
        check(
            r#"<a href="c">c</a><a name="/d">d</a><p href="/e">e</p><a href="http://x/f">f</a><a href>g</a>"#,
        );
        check(
            r#"<form method=post action=@/go><input formaction="@/stay" value="/v"></form><a href="">h</a>"#,
        );
        check("<a title=it's href=@/x>1 < 2 <3 <</a><br/><a/href=@/y>");
        check("<video poster='@/p' src='@/s' title='/t'>");
    }

    #[test]
    fn comments_raw_text_and_unclosed_tags_are_not_rewritten() {
        check(
            "<!-- <a href=/a> --><a href=@/b><!--><a href=@/c><!---><a href=@/d><!-- - -- --> <a href=@/e>",
        );
        check("<script src=@/s>x = '<a href=/a>' </scripty> </ script></SCRIPT ><a href=@/b>");
        check("<title></title><a href=@/b><style>a{}</style><a href=@/b><textarea><a href=/a></textarea>");
        check("</a href=/a><?a href=/b?><![CDATA[<a href=/c>]]><a href=@/d>");
        check("<a href=/never-closed");
        check("<a href='/never-closed>");
    }

    #[test]
    fn unterminated_tag_is_buffered_only_up_to_a_limit() {
        let mut page = page();
        let mut kept = 0;
        let mut passed = page.push(b"<a href='").len();
        for _ in 0..3 * TAG_BYTES_MAX / 1024 {
            passed += page.push(&[b'x'; 1024]).len();
            kept = kept.max(page.tag.len());
        }
        assert!(kept <= TAG_BYTES_MAX && passed > TAG_BYTES_MAX, "{kept} {passed}");
    }
}
