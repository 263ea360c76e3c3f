//! Assembles envelopes, lists and watch events from already encoded messages.

use super::{MAGIC, wire};

/// The field of an envelope that holds the message, and that of a list that holds the items.
const CONTENT: u16 = 2;

/// The protobuf envelope, which names the kind of the message that it wraps.
#[derive(Clone, Debug)]
pub struct Envelope(Vec<u8>);

impl Envelope {
    /// The bytes after the message: empty content encoding and content type.
    pub const CLOSE: &[u8] = b"\x1a\x00\x22\x00";

    /// The envelope for messages of one kind.
    pub fn new(api_version: &str, kind: &str) -> Envelope {
        let mut head = Vec::with_capacity(64);
        head.extend_from_slice(MAGIC);
        wire::message(&mut head, 1, |out| {
            wire::string(out, 1, api_version);
            wire::string(out, 2, kind);
        });
        Envelope(head)
    }

    /// Appends the bytes that precede a message of `length` bytes.
    pub fn open(&self, out: &mut Vec<u8>, length: usize) {
        out.extend_from_slice(&self.0);
        wire::begin(out, CONTENT, length);
    }

    /// Wraps a message in the envelope.
    pub fn wrap(&self, message: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.document_len(message));
        self.write(&mut out, message);
        out
    }

    /// Wraps the message that a closure writes.
    pub(super) fn around(self, message: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::with_capacity(2048);
        out.extend_from_slice(&self.0);
        wire::message(&mut out, CONTENT, message);
        out.extend_from_slice(Self::CLOSE);
        out
    }

    fn document_len(&self, message: &[u8]) -> usize {
        self.0.len() + wire::field_len(message.len()) + Self::CLOSE.len()
    }

    fn write(&self, out: &mut Vec<u8>, message: &[u8]) {
        self.open(out, message.len());
        out.extend_from_slice(message);
        out.extend_from_slice(Self::CLOSE);
    }

    /// Appends a watch event whose object is `message`.
    pub fn event(&self, out: &mut Vec<u8>, name: &str, message: &[u8]) {
        open_event(out, name, self.document_len(message));
        self.write(out, message);
    }
}

/// Appends a watch event whose object is already wrapped in an envelope.
pub fn event(out: &mut Vec<u8>, name: &str, document: &[u8]) {
    open_event(out, name, document.len());
    out.extend_from_slice(document);
}

/// Appends a length-prefixed `metav1.WatchEvent`, up to the start of its document.
fn open_event(out: &mut Vec<u8>, name: &str, document: usize) {
    let extension = wire::field_len(document);
    let whole = wire::field_len(name.len()) + wire::field_len(extension);
    out.reserve(size_of::<u32>() + whole);
    out.extend_from_slice(&u32::try_from(whole).unwrap_or(u32::MAX).to_be_bytes());
    wire::string(out, 1, name);
    wire::begin(out, 2, extension);
    wire::begin(out, 1, document);
}

/// Appends an item to the message of a list.
pub fn item(out: &mut Vec<u8>, message: &[u8]) {
    wire::bytes(out, CONTENT, message);
}

/// The encoded size of a list item, in bytes.
pub fn item_len(message: &[u8]) -> usize {
    wire::field_len(message.len())
}

#[cfg(test)]
mod tests {
    use super::super::{encode, encode_message};
    use super::*;
    use crate::{facts, json, object};

    /// Lengths on both sides of each varint size boundary.
    fn lengths() -> impl Iterator<Item = usize> {
        (0..140).chain(16_300..16_400)
    }

    #[test]
    fn every_list_kind_encodes_as_metadata_followed_by_items() {
        let facts = facts::builtin();
        let mut lists = 0;
        for resource in facts.resources() {
            let kind = |name: &str| facts.kind(&resource.group, &resource.version, name);
            let (Some(one), Some(many)) = (kind(&resource.kind), kind(&format!("{}List", resource.kind)))
            else {
                continue;
            };
            let (first, mut list) =
                (json!({"metadata": {"name": "a"}}), json!({"metadata": {"continue": "c"}}));
            let mut message = encode_message(&many.schema, &list);
            item(&mut message, &encode_message(&one.schema, &first));
            list["items"] = json!([first]);
            let envelope = Envelope::new(&object::api_version(many.group, many.version), many.kind);
            assert_eq!(envelope.wrap(&message), encode(many, &list), "{}", many.kind);
            lists += 1;
        }
        assert!(lists > 50, "{lists}");
    }

    #[test]
    fn precomputed_lengths_match_the_encoded_bytes() {
        let envelope = Envelope::new("v1", "Pod");
        for message in lengths().map(|length| vec![7; length]) {
            let mut written = Vec::new();
            item(&mut written, &message);
            assert_eq!(written.len(), item_len(&message));

            let document = envelope.clone().around(|out| out.extend_from_slice(&message));
            let mut expected = Vec::new();
            wire::string(&mut expected, 1, "ADDED");
            wire::message(&mut expected, 2, |out| wire::bytes(out, 1, &document));
            let expected = [&u32::try_from(expected.len()).unwrap().to_be_bytes()[..], &expected].concat();
            let (mut of_message, mut of_document) = (Vec::new(), Vec::new());
            envelope.event(&mut of_message, "ADDED", &message);
            event(&mut of_document, "ADDED", &document);
            assert!(of_message == expected && of_document == expected, "{}", message.len());
        }
    }
}
