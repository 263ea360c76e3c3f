//! Reads and writes DER. The reader is as strict as Go's: lengths and integers are minimal, and tags have one byte.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const PRINTABLE_STRING: u8 = 0x13;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// A whole element.
pub(crate) const NULL: &[u8] = &[0x05, 0x00];

/// The elements that are left to read. Each method returns `None` if the next one is malformed or of another type.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// The tag and the content of the next element.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], mut rest) = self.0.split_first_chunk::<2>()?;
        let mut length = usize::from(first);
        if first >= 0x80 {
            let (digits, after) = rest.split_at_checked(length & 0x7f)?;
            if !matches!(digits, [0x80..=0xff] | [1..=0xff, _] | [1..=0xff, _, _]) {
                return None;
            }
            length = digits.iter().fold(0, |length, digit| (length << 8) | usize::from(*digit));
            rest = after;
        }
        let (content, rest) = rest.split_at_checked(length).filter(|_| tag & 0x1f != 0x1f)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// The content of the next element.
    pub(crate) fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }

    /// The next element with its tag and length.
    pub(crate) fn whole(&mut self, tag: u8) -> Option<&'a [u8]> {
        let before = self.0;
        self.content(tag)?;
        Some(&before[..before.len() - self.0.len()])
    }

    pub(crate) fn nested(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.content(tag).map(Reader)
    }

    /// The elements inside the next one if it has this tag, and otherwise none.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Reader<'a>> {
        if self.has(tag) { self.nested(tag) } else { Some(Reader(&[])) }
    }

    /// A signed big-endian number.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.content(tag)
            .filter(|number| !matches!(**number, [] | [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..]))
    }

    /// A number that is not negative, without leading zeros.
    pub(crate) fn unsigned(&mut self) -> Option<&'a [u8]> {
        self.integer(INTEGER).filter(|number| number[0] < 0x80).map(without_leading_zeros)
    }

    pub(crate) fn small(&mut self, tag: u8) -> Option<i64> {
        let number = self.integer(tag).filter(|number| number.len() <= 8)?;
        let sign: i64 = if number[0] < 0x80 { 0 } else { -1 };
        Some(number.iter().fold(sign, |value, byte| (value << 8) | i64::from(*byte)))
    }

    /// A boolean that is false when it is left out.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        if !self.has(BOOLEAN) {
            return Some(false);
        }
        match self.content(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// A bit string of whole bytes, as keys and signatures are.
    pub(crate) fn bytes_of_bits(&mut self) -> Option<&'a [u8]> {
        self.content(BIT_STRING)?.split_first().filter(|(unused, _)| **unused == 0).map(|(_, bytes)| bytes)
    }

    /// An object identifier. Its encoding is minimal, so identifiers can be compared as bytes.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.content(OID)?;
        let is_minimal = oid.split_inclusive(|byte| *byte < 0x80).all(|arc| arc[0] != 0x80);
        (is_minimal && *oid.last()? < 0x80).then_some(oid)
    }
}

pub(crate) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// A big-endian number in exactly `length` bytes; `None` if it does not fit.
pub(crate) fn padded(number: &[u8], length: usize) -> Option<Vec<u8>> {
    let number = without_leading_zeros(number);
    let mut bytes = vec![0; length.checked_sub(number.len())?];
    bytes.extend_from_slice(number);
    Some(bytes)
}

/// Encodes an element.
pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let mut out = vec![tag];
    if content.len() < 0x80 {
        out.push(content.len() as u8);
    } else {
        let digits = without_leading_zeros(&length);
        out.push(0x80 | digits.len() as u8);
        out.extend_from_slice(digits);
    }
    out.extend_from_slice(content);
    out
}

pub(crate) fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    element(SEQUENCE, &parts.concat())
}

/// Encodes a big-endian number. Integers are signed, so a set top bit needs a zero byte before it.
pub(crate) fn unsigned(number: &[u8]) -> Vec<u8> {
    let number = without_leading_zeros(number);
    let sign: &[u8] = if number.first().is_some_and(|first| *first < 0x80) { &[] } else { &[0] };
    element(INTEGER, &[sign, number].concat())
}

/// Encodes a bit string of whole bytes.
pub(crate) fn bits(bytes: &[u8]) -> Vec<u8> {
    let unused: &[u8] = &[0];
    element(BIT_STRING, &[unused, bytes].concat())
}
