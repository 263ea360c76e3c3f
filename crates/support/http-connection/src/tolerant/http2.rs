//! Finds each `:path` that the `h2` crate would refuse, and moves it to the [`CARRIER`] header. For gRPC servers it drops
//! such an `:authority` instead: etcdctl 3.4 sends a whole URL, and most clients of a Unix socket its path.
//!
//! A placeholder of the same length takes its place, so the HPACK tables of both ends keep the same sizes. A client may
//! later refer to that entry by its index, which follows from the number of entries that were added since.

use std::collections::VecDeque;
use std::ops::Range;

use super::target::{CARRIER, escaped, is_unusual};
use super::{Step, huffman};

// RFC 9113, section 6.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const FRAME_HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
/// The defaults of HTTP/2, which the servers do not raise.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
const TABLE_BYTES_MAX: usize = 4 << 10;
/// What an entry of the table costs besides its name and value (RFC 7541, section 4.1).
const ENTRY_BYTES: usize = 32;
const FIRST_DYNAMIC_INDEX: usize = 62;
/// Frames of a header block that need not be full. `h2` allows a few, and ends the connection at more.
const SHORT_FRAMES_MAX: usize = 8;

/// The pseudo-header that a connection repairs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PseudoHeader {
    Path,
    Authority,
}

/// The position in the frames of a connection.
pub(super) struct Frames {
    repairs: PseudoHeader,
    /// The bytes to pass on before the next frame.
    left: usize,
    /// The number of entries that the client has added to its table.
    added: usize,
    /// The entries that are placeholders here: the value of `added` after each, and the path.
    placeholders: VecDeque<(usize, Vec<u8>)>,
}

/// A refused value, and where its string is in the header block, unless an index stands for it.
struct Refused {
    value: Vec<u8>,
    literal: Option<Range<usize>>,
}

impl Frames {
    pub(super) fn after(preface: &[u8], repairs: PseudoHeader) -> Self {
        Self { repairs, left: preface.len(), added: 0, placeholders: VecDeque::new() }
    }

    /// Whether the connection would serve a placeholder if the rest of it were left unchanged.
    pub(super) fn has_placeholders(&self) -> bool {
        !self.placeholders.is_empty()
    }

    /// `input` is not empty.
    pub(super) fn step(&mut self, input: &[u8]) -> Step {
        if self.left == 0 {
            let Some((length, kind, _)) = frame_head(input) else { return Step::Incomplete };
            if kind == HEADERS {
                return self.headers(input).unwrap_or(Step::Invalid);
            }
            self.left = FRAME_HEAD_BYTES + length;
        }
        let count = self.left.min(input.len());
        self.left -= count;
        Step::Pass(count)
    }

    /// `None` if the frames are malformed.
    fn headers(&mut self, input: &[u8]) -> Option<Step> {
        let (mut end, mut count) = (0, 0);
        loop {
            let Some((length, kind, flags)) = frame_head(&input[end..]) else {
                return Some(Step::Incomplete);
            };
            if length > PAYLOAD_BYTES_MAX
                || count > 0 && kind != CONTINUATION
                || count > SHORT_FRAMES_MAX + 2 * end / PAYLOAD_BYTES_MAX
            {
                return None;
            }
            (end, count) = (end + FRAME_HEAD_BYTES + length, count + 1);
            if end > input.len() {
                return Some(Step::Incomplete);
            } else if flags & END_HEADERS != 0 {
                break;
            }
        }
        let (length, _, flags) = frame_head(input)?;
        let (first, mut rest) = input[FRAME_HEAD_BYTES..end].split_at(length);
        let mut block = std::borrow::Cow::Borrowed(fragment(flags, first)?);
        while let Some((length, ..)) = frame_head(rest) {
            let (payload, after) = rest[FRAME_HEAD_BYTES..].split_at(length);
            block.to_mut().extend(payload);
            rest = after;
        }
        let Some(Refused { value, literal }) = self.search(&block)? else { return Some(Step::Pass(end)) };
        let mut block = block.into_owned();
        if let Some(literal) = literal {
            let mut placeholder = vec![b'X'; value.len()];
            if self.repairs == PseudoHeader::Path {
                placeholder.fill(b'_');
                placeholder[0] = b'/';
            }
            block.splice(literal, plain_string(&placeholder));
        }
        if self.repairs == PseudoHeader::Path {
            block.push(0);
            block.extend([CARRIER.as_str().as_bytes(), &value].into_iter().flat_map(plain_string));
        }
        Some(Step::Replace(end, frames(&block, flags & END_STREAM, &input[5..FRAME_HEAD_BYTES])))
    }

    /// Follows a header block (RFC 7541, section 6). `None` if it is malformed.
    fn search(&mut self, block: &[u8]) -> Option<Option<Refused>> {
        let (mut rest, mut found) = (block, None);
        // Its name, and its indexes in the static table.
        let (wanted, indexes) = match self.repairs {
            PseudoHeader::Path => (&b":path"[..], 4..=5),
            PseudoHeader::Authority => (&b":authority"[..], 1..=1),
        };
        let refused = if self.repairs == PseudoHeader::Path { refused_path } else { refused_authority };
        while let Some(&first) = rest.first() {
            let is_added = match first {
                0x80.. => {
                    let age = integer(&mut rest, 0x7f)?.checked_sub(FIRST_DYNAMIC_INDEX);
                    let mut known = self.placeholders.iter();
                    if let Some((_, path)) = known.find(|(added, _)| Some(self.added - added) == age) {
                        found = found.or_else(|| Some(Refused { value: path.clone(), literal: None }));
                    }
                    continue;
                }
                0x40.. => true,
                0x20.. => {
                    integer(&mut rest, 0x1f)?;
                    continue;
                }
                _ => false,
            };
            let is_wanted = match integer(&mut rest, if is_added { 0x3f } else { 0xf })? {
                0 => match string(&mut rest)? {
                    (name, true) => huffman::decode(name).eq(wanted.iter().copied()),
                    (name, false) => name == wanted,
                },
                index => indexes.contains(&index),
            };
            let start = block.len() - rest.len();
            let (value, is_coded) = string(&mut rest)?;
            self.added += usize::from(is_added);
            if is_wanted
                && found.is_none()
                && let Some(path) = refused(value, is_coded)
            {
                if is_added && self.repairs == PseudoHeader::Path {
                    self.remember(path.clone());
                }
                found = Some(Refused { value: path, literal: Some(start..block.len() - rest.len()) });
            }
        }
        Some(found)
    }

    fn remember(&mut self, path: Vec<u8>) {
        self.placeholders.push_back((self.added, path));
        // What these entries alone push out of the table, the client has evicted too.
        while self.placeholders.iter().map(|(_, path)| ENTRY_BYTES + path.len()).sum::<usize>()
            > TABLE_BYTES_MAX
        {
            self.placeholders.pop_front();
        }
    }
}

fn refused_path(value: &[u8], is_coded: bool) -> Option<Vec<u8>> {
    let path: Vec<u8> = if is_coded {
        huffman::decode(value).any(is_unusual).then(|| huffman::decode(value).collect())?
    } else {
        value.iter().copied().any(is_unusual).then(|| value.to_vec())?
    };
    (path.starts_with(b"/") && escaped(&path).is_some()).then_some(path)
}

fn refused_authority(value: &[u8], is_coded: bool) -> Option<Vec<u8>> {
    let authority: Vec<u8> = if is_coded { huffman::decode(value).collect() } else { value.to_vec() };
    hyper::http::uri::Authority::try_from(&authority[..]).is_err().then_some(authority)
}

/// The length, type and flags of a frame.
fn frame_head(input: &[u8]) -> Option<(usize, u8, u8)> {
    let &[a, b, c, kind, flags, ..] = input.first_chunk::<FRAME_HEAD_BYTES>()?;
    Some((u32::from_be_bytes([0, a, b, c]) as usize, kind, flags))
}

/// The payload of a HEADERS frame without padding and priority.
fn fragment(flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    payload.get(if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES }..)
}

fn frames(block: &[u8], mut flags: u8, stream: &[u8]) -> Vec<u8> {
    let (mut frames, mut kind) = (Vec::new(), HEADERS);
    let mut payloads = block.chunks(PAYLOAD_BYTES_MAX).peekable();
    while let Some(payload) = payloads.next() {
        let end = if payloads.peek().is_none() { END_HEADERS } else { 0 };
        frames.extend(
            [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags | end], stream, payload].concat(),
        );
        (kind, flags) = (CONTINUATION, 0);
    }
    frames
}

/// Takes an integer whose first byte has the bits of `mask`.
fn integer(input: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(*input.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Takes a string, and says whether it has the Huffman code.
fn string<'a>(input: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let is_coded = *input.first()? >= 0x80;
    let length = integer(input, 0x7f)?;
    Some((input.split_off(..length)?, is_coded))
}

fn plain_string(text: &[u8]) -> Vec<u8> {
    let mut string = vec![text.len().min(0x7f) as u8];
    if let Some(mut rest) = text.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            string.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        string.push(rest as u8);
    }
    string.extend(text);
    string
}
