//! A minimal XML reader for S3 responses: elements, and text with entities or CDATA. Attributes and namespace
//! prefixes are ignored.
//!
//! Input is untrusted; anything unrecognized is skipped.

/// The contents of all elements with this name, at any depth. They must not be nested in each other.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let mut found = Vec::new();
    let mut rest = xml;
    while let Some((content, after)) = next(rest, name) {
        found.push(content);
        rest = after;
    }
    found
}

/// The text of the first element of a name.
pub(crate) fn text(xml: &str, name: &str) -> Option<String> {
    let (content, _) = next(xml, name)?;
    let literal = content.trim().strip_prefix("<![CDATA[").and_then(|rest| rest.strip_suffix("]]>"));
    Some(literal.map_or_else(|| unescape(content), str::to_owned))
}

/// The same without the white space of an indented document, unless that leaves nothing.
pub(crate) fn value(xml: &str, name: &str) -> Option<String> {
    text(xml, name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// A key in a part of a listing. Some servers URL-encode keys unasked.
pub(crate) fn key(is_encoded: bool, part: &str, name: &str) -> Option<String> {
    let key = text(part, name).filter(|key| !key.is_empty())?;
    if !is_encoded {
        return Some(key);
    }
    Some(percent_encoding::percent_decode_str(&key.replace('+', " ")).decode_utf8_lossy().into_owned())
}

fn next<'a>(xml: &'a str, name: &str) -> Option<(&'a str, &'a str)> {
    let mut rest = xml;
    loop {
        let (_, after) = rest.split_once('<')?;
        rest = after;
        let (qualified, tag) = after.split_at(after.find(['>', '<', '/', ' ', '\n', '\t', '\r'])?);
        if qualified.rsplit(':').next() != Some(name) {
            continue;
        }
        let (head, content) = tag.split_once('>')?;
        if head.ends_with('/') {
            return Some(("", content));
        }
        return content.split_once(&format!("</{qualified}>"));
    }
}

fn unescape(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('&') {
        plain.push_str(before);
        // The search ends at the next `&`, or many of them would take quadratic time.
        let known = after
            .find([';', '&'])
            .and_then(|end| Some((character(&after[..end])?, after[end..].strip_prefix(';')?)));
        match known {
            Some((character, after)) => {
                plain.push(character);
                rest = after;
            }
            None => {
                plain.push('&');
                rest = after;
            }
        }
    }
    plain.push_str(rest);
    plain
}

fn character(entity: &str) -> Option<char> {
    match entity {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => {
            let number = entity.strip_prefix('#')?;
            let code = match number.strip_prefix(['x', 'X']) {
                Some(digits) => u32::from_str_radix(digits, 16),
                None => number.parse(),
            };
            char::from_u32(code.ok()?)
        }
    }
}

/// Escapes text for XML.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
        <ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>b</Name>
        <KeyCount>2</KeyCount><IsTruncated>true</IsTruncated><Delimiter/>
        <Contents><Key>a&amp;b&#x41;&#66;</Key><Size>17</Size></Contents>
        <Contents><Key>c</Key><Size>1</Size></Contents></ListBucketResult>"#;

    #[test]
    fn bucket_listing_elements_are_extracted_and_unescaped() {
        let contents = elements(LIST, "Contents");
        assert_eq!(contents.len(), 2);
        assert_eq!(text(contents[0], "Key").as_deref(), Some("a&bAB"));
        assert_eq!(text(contents[1], "Size").as_deref(), Some("1"));
        assert_eq!(text(LIST, "IsTruncated").as_deref(), Some("true"));
        assert_eq!(text(LIST, "Delimiter").as_deref(), Some(""));
        assert_eq!(text(LIST, "NextContinuationToken"), None);
        assert_eq!(text(LIST, "Key").as_deref(), Some("a&bAB"), "and not KeyCount");
    }

    #[test]
    fn malformed_xml_and_unknown_entities_are_tolerated() {
        for bad in ["", "<", "<Key", "<Key>", "<Key>a</Ke", "Key", "<<Key>>", "é<Key é", "<Key/"] {
            assert!(elements(bad, "Key").len() <= 1, "{bad}");
            let _ = text(bad, "Key");
        }
        assert_eq!(
            unescape("a&b &nope; &#x110000; &#99999999999; &"),
            "a&b &nope; &#x110000; &#99999999999; &"
        );
        let ampersands = "&".repeat(2 << 20);
        assert!(unescape(&format!("{ampersands}&amp&lt;")) == format!("{ampersands}&amp<"));
        assert_eq!(unescape(&escape(r#"<a "b"> & c"#)), r#"<a "b"> & c"#);
    }

    #[test]
    fn prefixes_cdata_indentation_and_url_encoding_are_understood() {
        let list = "<s3:Contents><s3:Key><![CDATA[a+%2B&]]></s3:Key><s3:Size>\n 1\n</s3:Size></s3:Contents>";
        let object = elements(list, "Contents")[0];
        assert_eq!(value(object, "Size").as_deref(), Some("1"));
        assert_eq!(key(false, object, "Key").as_deref(), Some("a+%2B&"));
        assert_eq!(key(true, object, "Key").as_deref(), Some("a +&"));
    }
}
