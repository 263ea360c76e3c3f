//! PEM, read as by Go's `encoding/pem`: text between blocks and malformed blocks are skipped.
//!
//! Unlike Go, and like OpenSSL, it also skips a byte order mark.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};

/// The label of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";

/// One block. It is not `Debug`, since it may be a key.
pub struct Block {
    /// The text after `BEGIN`.
    pub label: String,
    /// Whether `Name: value` lines precede the content.
    pub has_headers: bool,
    /// The decoded content.
    pub der: Vec<u8>,
}

fn lines(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    let lines = text.split(|byte| *byte == b'\n');
    lines.map(|line| line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii_end())
}

/// The well-formed blocks of a text.
pub fn blocks(text: &[u8]) -> Vec<Block> {
    let mut found = Vec::new();
    let mut label: Option<&[u8]> = None;
    let mut body: Vec<&[u8]> = Vec::new();
    for line in lines(text) {
        if let Some(rest) = line.strip_prefix(BEGIN) {
            label = rest.strip_suffix(b"-----");
            body.clear();
        } else if let Some(rest) = line.strip_prefix(END) {
            let label = label.take().filter(|label| Some(*label) == rest.strip_suffix(b"-----"));
            found.extend(label.and_then(|label| block(label, &body)));
        } else if label.is_some() {
            body.push(line);
        }
    }
    found
}

fn block(label: &[u8], body: &[&[u8]]) -> Option<Block> {
    let headers = body.iter().take_while(|line| line.contains(&b':')).count();
    let mut encoded = body[headers..].concat();
    encoded.retain(|byte| !matches!(*byte, b' ' | b'\t' | b'\r'));
    let der = BASE64.decode(encoded).ok()?;
    Some(Block { label: String::from_utf8_lossy(label).into_owned(), has_headers: headers > 0, der })
}

/// Whether the text ends inside a block, as a file does while it is written.
pub(crate) fn is_cut_off(text: &[u8]) -> bool {
    let last = lines(text).rfind(|line| line.starts_with(BEGIN) || line.starts_with(END));
    last.is_some_and(|line| line.starts_with(BEGIN) || !line.ends_with(b"-----"))
}

/// Encodes one block.
pub fn encode(label: &str, der: &[u8]) -> String {
    // 48 bytes are one line of 64 characters.
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
