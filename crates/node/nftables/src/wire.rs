//! Framing of nfnetlink messages, independent of the subsystem.
//!
//! A message is a header, four bytes with the address family, and attributes. An attribute is a length, a type and a
//! value, which may nest further attributes. Lengths are in host byte order and exclude the padding to four bytes.
//! Parsing stops at malformed data.

/// Flag of a request.
pub const REQUEST: u16 = 0x1;
/// `NLM_F_ACK`: acknowledge success too.
pub const ACK: u16 = 0x4;
/// `NLM_F_DUMP`: list all entries.
pub const DUMP: u16 = 0x300;
/// `NLM_F_CREATE`: create the object if it does not exist.
pub const CREATE: u16 = 0x400;
/// `NLM_F_DUMP_INTR`: the table changed during the dump.
pub const DUMP_INTERRUPTED: u16 = 0x10;

/// Bytes of a message before its attributes.
const HEADER_BYTES: usize = 20;

/// In an attribute's type: the value is attributes.
const NESTED: u16 = 0x8000;
const TYPE_MASK: u16 = 0x3fff;

/// A message that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// Subsystem and message number.
    pub kind: u16,
    /// Flags.
    pub flags: u16,
    /// The sequence number of the corresponding request.
    pub sequence: u32,
    /// The port ID of the socket that sent that request.
    pub port: u32,
    /// All after the header; the attributes begin at byte 4.
    pub body: &'a [u8],
}

impl<'a> Message<'a> {
    /// The attributes.
    #[must_use]
    pub fn attributes(&self) -> &'a [u8] {
        self.body.get(4..).unwrap_or(&[])
    }
}

/// Writes a request; `resource` is 0 in all but those that begin and end a batch.
pub fn message(
    out: &mut Vec<u8>,
    (kind, flags, sequence): (u16, u16, u32),
    (family, resource): (u8, u16),
    attributes: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend([0; 4]);
    out.extend(kind.to_ne_bytes());
    out.extend((REQUEST | flags).to_ne_bytes());
    out.extend(sequence.to_ne_bytes());
    out.extend([0; 4]); // the kernel knows who sends
    out.extend([family, 0]);
    out.extend(resource.to_be_bytes());
    attributes(out);
    let length = u32::try_from(out.len() - start).expect("a message under 4 GiB");
    out[start..start + 4].copy_from_slice(&length.to_ne_bytes());
}

/// Writes an attribute whose value `write` adds. A value over 65,531 bytes is a broken invariant.
pub fn attribute(out: &mut Vec<u8>, kind: u16, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 2]);
    out.extend(kind.to_ne_bytes());
    write(out);
    let length = u16::try_from(out.len() - start).expect("an attribute under 64 KiB");
    out[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    out.resize(out.len().next_multiple_of(4), 0);
}

/// Adds flags to the message at the start of `message`, if there is one.
pub fn add_flags(message: &mut [u8], flags: u16) {
    message.iter_mut().skip(6).zip(flags.to_ne_bytes()).for_each(|(byte, flag)| *byte |= flag);
}

/// Writes a string attribute.
pub fn text(out: &mut Vec<u8>, kind: u16, text: &str) {
    attribute(out, kind, |out| out.extend(text.bytes().chain([0])));
}

/// Writes a 32-bit attribute in network byte order.
pub fn number(out: &mut Vec<u8>, kind: u16, value: u32) {
    attribute(out, kind, |out| out.extend(value.to_be_bytes()));
}

/// Writes an attribute made of attributes.
pub fn nested(out: &mut Vec<u8>, kind: u16, write: impl FnOnce(&mut Vec<u8>)) {
    attribute(out, kind | NESTED, write);
}

/// Splits what was received into messages.
pub fn messages(mut data: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(data.get(..4)?.try_into().ok()?) as usize;
        let half = |at: usize| Some(u16::from_ne_bytes(data.get(at..at + 2)?.try_into().ok()?));
        let message = Message {
            kind: half(4)?,
            flags: half(6)?,
            sequence: u32::from_ne_bytes(data.get(8..12)?.try_into().ok()?),
            port: u32::from_ne_bytes(data.get(12..16)?.try_into().ok()?),
            body: data.get(HEADER_BYTES - 4..length)?,
        };
        data = data.get(length.next_multiple_of(4)..).unwrap_or(&[]);
        Some(message)
    })
}

/// Splits attributes: type without flags, and value.
pub fn attributes(mut data: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(data.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(data.get(2..4)?.try_into().ok()?) & TYPE_MASK;
        let value = data.get(4..length)?;
        data = data.get(length.next_multiple_of(4)..).unwrap_or(&[]);
        Some((kind, value))
    })
}

/// The value of the first attribute of a type.
#[must_use]
pub fn find(data: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(data).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// The value at a path of nested attributes.
#[must_use]
pub fn dig<'a>(data: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(data, |data, kind| find(data, *kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        let mut out = Vec::new();
        message(&mut out, (0x0a0c, ACK, 7), (2, 0), |out| {
            attribute(out, 1, |out| out.extend(b"odd"));
            nested(out, 3, |out| attribute(out, 2, |out| out.extend([1, 2, 3, 4, 5])));
        });
        message(&mut out, (0x11, 0, 8), (0, 10), |_| {});
        out
    }

    #[test]
    fn netlink_messages_and_attributes_round_trip() {
        let data = sample();
        let all: Vec<_> = messages(&data).collect();
        let [first, last] = all[..] else { panic!("{all:?}") };
        assert_eq!((first.kind, first.flags, first.sequence), (0x0a0c, REQUEST | ACK, 7));
        assert_eq!(find(first.attributes(), 1), Some(&b"odd"[..]));
        assert_eq!(dig(first.attributes(), &[3, 2]), Some(&[1, 2, 3, 4, 5][..]));
        assert_eq!(dig(first.attributes(), &[3, 4]), None);
        assert_eq!((last.kind, last.body), (0x11, &[0, 0, 0, 10][..]));
    }

    #[test]
    fn truncated_netlink_messages_do_not_panic_or_loop() {
        let data = sample();
        for cut in 0..data.len() {
            for message in messages(&data[..cut]) {
                let _ = dig(message.attributes(), &[3, 2]);
            }
            // A zero length must not cause an endless loop.
            assert!(attributes(&data[cut..]).count() <= data.len());
            assert!(messages(&data[cut..]).count() <= data.len());
        }
    }
}
