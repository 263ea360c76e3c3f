//! Tar header blocks and PAX records, accepted as Go's `archive/tar` accepts them: V7, ustar, star, GNU and PAX.

use std::collections::BTreeMap;
use std::ops::Range;

use nix::sys::time::TimeSpec;

use crate::Error;

pub(super) const BLOCK_BYTES: usize = 512;
pub(super) type Block = [u8; BLOCK_BYTES];

const CHECKSUM: Range<usize> = 148..156;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    HardLink,
    Symlink,
    CharDevice,
    BlockDevice,
    Directory,
    Fifo,
    GnuSparse,
    GnuLongName,
    GnuLongLink,
    Pax,
    PaxGlobal,
    Unknown(u8),
}

/// An entry, without its content. Numbers are as the archive states them, and unchecked.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) name: Vec<u8>,
    pub(super) link: Vec<u8>,
    pub(super) size: i64,
    pub(super) mode: i64,
    pub(super) uid: i64,
    pub(super) gid: i64,
    pub(super) mtime: TimeSpec,
    pub(super) major: i64,
    pub(super) minor: i64,
    /// V7 has no type for directories: they are files whose name ends in a slash.
    pub(super) is_untyped: bool,
    pub(super) pax: Records,
}

/// PAX records by key.
pub(super) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

impl Header {
    pub(super) fn parse(block: &Block) -> Result<Self, Error> {
        verify_checksum(block)?;
        let is_ustar = &block[257..263] == b"ustar\0";
        let is_gnu = &block[257..265] == b"ustar  \0";
        let has_times =
            || [345..357, 357..369].into_iter().all(|at| block[at.start] == 0 || number(&block[at]).is_ok());
        let prefix = match () {
            () if is_ustar && &block[508..] == b"tar\0" => text(&block[345..476]),
            // Go before 1.8 wrote a prefix where GNU has times.
            () if is_ustar || is_gnu && !has_times() => text(&block[345..500]),
            () => &[],
        };
        let name = text(&block[..100]);
        let device = |at: Range<usize>| if is_ustar || is_gnu { number(&block[at]) } else { Ok(0) };
        Ok(Self {
            kind: kind(block[156]),
            name: if prefix.is_empty() { name.to_vec() } else { [prefix, b"/", name].concat() },
            link: text(&block[157..257]).to_vec(),
            mode: number(&block[100..108])?,
            uid: number(&block[108..116])?,
            gid: number(&block[116..124])?,
            size: number(&block[124..136])?,
            mtime: TimeSpec::new(number(&block[136..148])?, 0),
            major: device(329..337)?,
            minor: device(337..345)?,
            is_untyped: block[156] == 0,
            pax: Records::new(),
        })
    }

    /// Overrides fields by PAX records.
    pub(super) fn merge(&mut self, pax: Records) -> Result<(), Error> {
        for (key, value) in pax.iter().filter(|(_, value)| !value.is_empty()) {
            match key.as_slice() {
                b"path" => self.name.clone_from(value),
                b"linkpath" => self.link.clone_from(value),
                b"uid" => self.uid = decimal(value)?,
                b"gid" => self.gid = decimal(value)?,
                b"size" => self.size = decimal(value)?,
                b"mtime" => self.mtime = time(value)?,
                _ => {}
            }
        }
        self.pax = pax;
        Ok(())
    }

    /// The value of a PAX record; an empty one counts as none.
    pub(super) fn record(&self, key: &str) -> Option<&[u8]> {
        self.pax.get(key.as_bytes()).map(Vec::as_slice).filter(|value| !value.is_empty())
    }

    /// How many bytes follow the header in the archive, without padding.
    pub(super) fn stored_bytes(&self) -> Result<u64, Error> {
        use Kind::{BlockDevice, CharDevice, Directory, Fifo, HardLink, Symlink};
        match self.kind {
            HardLink | Symlink | CharDevice | BlockDevice | Directory | Fifo => Ok(0),
            _ => u64::try_from(self.size).map_err(|_| Error::invalid("negative size in a tar header")),
        }
    }
}

fn kind(flag: u8) -> Kind {
    match flag {
        0 | b'0' | b'7' => Kind::File,
        b'1' => Kind::HardLink,
        b'2' => Kind::Symlink,
        b'3' => Kind::CharDevice,
        b'4' => Kind::BlockDevice,
        b'5' => Kind::Directory,
        b'6' => Kind::Fifo,
        b'S' => Kind::GnuSparse,
        b'L' => Kind::GnuLongName,
        b'K' => Kind::GnuLongLink,
        b'x' => Kind::Pax,
        b'g' => Kind::PaxGlobal,
        other => Kind::Unknown(other),
    }
}

/// The sum of all bytes, which some writers take as signed.
fn verify_checksum(block: &Block) -> Result<(), Error> {
    let mut block_with_blanks = *block;
    block_with_blanks[CHECKSUM].fill(b' ');
    let sum = |value: fn(u8) -> i32| i64::from(block_with_blanks.iter().copied().map(value).sum::<i32>());
    match number(&block[CHECKSUM]) {
        Ok(stated) if stated == sum(i32::from) || stated == sum(|byte| byte.cast_signed().into()) => Ok(()),
        _ => Err(Error::invalid("invalid checksum in a tar header")),
    }
}

/// A field up to its first NUL.
pub(super) fn text(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn invalid_number() -> Error {
    Error::invalid("invalid number in a tar header")
}

/// A numeric field of at most 12 bytes: octal and padded with spaces or NULs, blank for zero, or GNU's base 256.
pub(super) fn number(field: &[u8]) -> Result<i64, Error> {
    if let [first @ 0x80..=0xff, rest @ ..] = field {
        // Two's complement, without the bit that marks the encoding.
        let high = i128::from((first << 1).cast_signed() >> 1);
        let value = rest.iter().fold(high, |value, byte| value << 8 | i128::from(*byte));
        return i64::try_from(value).map_err(|_| invalid_number());
    }
    let start = field.iter().position(|byte| !b" \0".contains(byte)).unwrap_or(field.len());
    text(&field[start..]).trim_ascii_end().iter().try_fold(0, |value, digit| match digit {
        b'0'..=b'7' => Ok(value * 8 + i64::from(digit - b'0')),
        _ => Err(invalid_number()),
    })
}

pub(super) fn decimal(digits: &[u8]) -> Result<i64, Error> {
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or_else(invalid_number)
}

/// Seconds with an optional fraction.
fn time(value: &[u8]) -> Result<TimeSpec, Error> {
    let (seconds, fraction) = split(value, b'.').unwrap_or((value, &[]));
    if !fraction.iter().all(u8::is_ascii_digit) {
        return Err(invalid_number());
    }
    let nanos: Vec<u8> = fraction.iter().copied().chain(std::iter::repeat(b'0')).take(9).collect();
    Ok(TimeSpec::new(decimal(seconds)?, decimal(&nanos)?))
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

/// The content of a PAX header. Records are `LENGTH KEY=VALUE\n`, and only the length says where one ends.
pub(super) fn records(mut bytes: &[u8]) -> Result<Records, Error> {
    let mut records = Records::new();
    while !bytes.is_empty() {
        let (key, value, rest) = record(bytes).ok_or_else(|| Error::invalid("invalid PAX record"))?;
        bytes = rest;
        if let b"GNU.sparse.offset" | b"GNU.sparse.numbytes" = key {
            // Sparse format 0.0 repeats these keys, where 0.1 has one list.
            let map = records.entry(b"GNU.sparse.map".to_vec()).or_default();
            map.extend((!map.is_empty()).then_some(b','));
            map.extend(value);
        } else {
            records.insert(key.to_vec(), value.to_vec());
        }
    }
    Ok(records)
}

/// The key and value of the first record, and what follows it.
fn record(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (digits, _) = split(bytes, b' ')?;
    let (record, rest) = bytes.split_at_checked(usize::try_from(decimal(digits).ok()?).ok()?)?;
    let (key, value) = split(record.get(digits.len() + 1..)?.strip_suffix(b"\n")?, b'=')?;
    let is_path = matches!(key, b"path" | b"linkpath");
    let is_invalid = key.is_empty() || key.contains(&0) || is_path && value.contains(&0);
    (!is_invalid).then_some((key, value, rest))
}
