//! The wire format of the usual address query and its response, for the [fast path](crate::resolve::fast). Pure.
//!
//! A response has the bytes that [`encode`] writes for it, name compression included.

use crate::cache::{CacheKey, Dnssec};
use crate::encode::{HEADER_BYTES, POINTER, encode};
use crate::forward::UDP_PAYLOAD_BYTES;
use crate::resolve::{PAYLOAD_BYTES_MIN, is_same_address_set};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use std::net::IpAddr;
use std::ops::Range;

const NAME_BYTES_MAX: usize = 255;
/// A record's TTL and the length of its data, which follows them.
const TTL_AND_LENGTH_BYTES: usize = 6;

/// Bits of the header's third byte.
const RESPONSE: u8 = 0x80;
const AUTHORITATIVE: u8 = 0x04;
const RECURSION_DESIRED: u8 = 0x01;
/// Bits of its fourth byte, whose lower half is the response code.
const RECURSION_AVAILABLE: u8 = 0x80;
const AUTHENTIC_DATA: u8 = 0x20;
const CHECKING_DISABLED: u8 = 0x10;
/// The bit in the first byte of the EDNS flags.
const DNSSEC_OK: u8 = 0x80;

/// The SOA's refresh, retry and expiry times, in seconds.
pub(crate) const SOA_TIMES: [i32; 3] = [7200, 1800, 86_400];

/// A query for the A or AAAA records of a host name in lower case, with no EDNS option but a cookie.
pub(crate) struct AddressQuery<'a> {
    /// The header and the question.
    start: &'a [u8],
    /// The name as text, with its final dot, and the rest of the question.
    pub(crate) key: &'a CacheKey,
    /// The UDP payload size, if the client uses EDNS.
    payload: Option<u16>,
}

impl<'a> AddressQuery<'a> {
    /// `None` for any other message. `key` is only a buffer.
    pub(crate) fn parse(request: &'a [u8], key: &'a mut CacheKey) -> Option<Self> {
        let &[_, _, flags, more_flags, 0, 1, 0, 0, 0, 0, 0, additionals, ref question @ ..] = request else {
            return None;
        };
        let rest = read_name(question, &mut key.0).filter(|_| flags & !RECURSION_DESIRED == 0)?;
        let (wanted, rest) = match rest {
            [0, 1, 0, 1, rest @ ..] => (RecordType::A, rest),
            [0, 28, 0, 1, rest @ ..] => (RecordType::AAAA, rest),
            _ => return None,
        };
        let (payload, wants_records) = match (additionals, rest) {
            (0, []) => (None, false),
            (1, &[0, 0, 41, high, low, 0, 0, flags, _, 0, length, ref options @ ..])
                if usize::from(length) == options.len() && (options.is_empty() || is_cookie(options)) =>
            {
                (Some(u16::from_be_bytes([high, low])), flags & DNSSEC_OK != 0)
            }
            _ => return None,
        };
        (key.1, key.2) =
            (wanted, Dnssec { wants_records, checking_disabled: more_flags & CHECKING_DISABLED != 0 });
        Some(Self { start: &request[..request.len() - rest.len()], key, payload })
    }

    /// Writes a response with these addresses. `None` if it is too long.
    pub(crate) fn write_addresses(&self, ips: &[IpAddr], ttl: u32, out: &mut Vec<u8>) -> Option<()> {
        self.begin(AUTHORITATIVE, 0, [u16::try_from(ips.len()).ok()?, 0, 0], out);
        for ip in ips {
            let mut write = |octets: &[u8]| {
                write_record_start(pointer(0), self.key.1, ttl, octets.len(), out);
                out.extend_from_slice(octets);
            };
            match ip {
                IpAddr::V4(ip) => write(&ip.octets()),
                IpAddr::V6(ip) => write(&ip.octets()),
            }
            // So that a large Service does not grow the buffer.
            self.fits(out)?;
        }
        self.end(out)
    }

    /// Writes a response with only the SOA of the zone whose name begins at `zone_at` in the text of the query's name.
    pub(crate) fn write_denial(
        &self,
        code: ResponseCode,
        zone_at: usize,
        serial: u32,
        ttl: u32,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        const NAMES: [&[u8]; 2] = [b"\x02ns\x03dns", b"\x0ahostmaster"];
        let zone = pointer(zone_at);
        self.begin(AUTHORITATIVE, code.low(), [0, 1, 0], out);
        let length = NAMES.iter().map(|name| name.len() + zone.len()).sum::<usize>() + 5 * size_of::<u32>();
        write_record_start(zone, RecordType::SOA, ttl, length, out);
        for name in NAMES {
            out.extend_from_slice(name);
            out.extend(zone);
        }
        out.extend(serial.to_be_bytes());
        SOA_TIMES.iter().for_each(|seconds| out.extend(seconds.to_be_bytes()));
        out.extend(ttl.to_be_bytes());
        self.end(out)
    }

    /// Writes a response that has been in the cache for `age` seconds, rotated by `turn`. `None` if it is too long.
    pub(crate) fn write_cached(
        &self,
        cached: &EncodedRecords,
        age: u32,
        turn: usize,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        self.begin(0, cached.more_flags, cached.counts, out);
        let start = out.len();
        out.extend_from_slice(&cached.bytes);
        // The owner names stay in place, since later ones may point to the first.
        for set in &cached.address_sets {
            let ttls = &cached.ttls[set.clone()];
            for (to, from) in ttls.iter().zip(ttls.iter().cycle().skip(turn % ttls.len())) {
                let record = &cached.bytes[usize::from(*from)..];
                let length = TTL_AND_LENGTH_BYTES + usize::from(record[TTL_AND_LENGTH_BYTES - 1]);
                out[start + usize::from(*to)..][..length].copy_from_slice(&record[..length]);
            }
        }
        for at in &cached.ttls {
            let ttl = out[start + usize::from(*at)..].first_chunk_mut()?;
            *ttl = u32::from_be_bytes(*ttl).saturating_sub(age).to_be_bytes();
        }
        self.end(out)
    }

    fn begin(&self, flags: u8, more_flags: u8, mut counts: [u16; 3], out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(self.start);
        out[2] |= RESPONSE | flags;
        out[3] = out[3] & CHECKING_DISABLED | RECURSION_AVAILABLE | more_flags;
        counts[2] += u16::from(self.payload.is_some());
        out[6..HEADER_BYTES].copy_from_slice(counts.map(u16::to_be_bytes).as_flattened());
    }

    fn end(&self, out: &mut Vec<u8>) -> Option<()> {
        if self.payload.is_some() {
            let [high, low] = UDP_PAYLOAD_BYTES.to_be_bytes();
            let flags = if self.key.2.wants_records { DNSSEC_OK } else { 0 };
            out.extend([0, 0, 41, high, low, 0, 0, flags, 0, 0, 0]);
        }
        self.fits(out)
    }

    fn fits(&self, out: &[u8]) -> Option<()> {
        let limit = self.payload.unwrap_or_default().clamp(PAYLOAD_BYTES_MIN, UDP_PAYLOAD_BYTES);
        (out.len() <= usize::from(limit)).then_some(())
    }
}

/// The records of a response, as they follow its question.
pub(crate) struct EncodedRecords {
    more_flags: u8,
    counts: [u16; 3],
    bytes: Box<[u8]>,
    /// The offset of each record's TTL.
    ttls: Box<[u16]>,
    /// The records of each set of several addresses among the answers.
    address_sets: Box<[Range<usize>]>,
}

impl EncodedRecords {
    /// Of a response with one question and no EDNS. `None` if it is too long for UDP.
    pub(crate) fn new(response: &Message) -> Option<Self> {
        let message =
            encode(response, usize::MAX).filter(|bytes| bytes.len() <= usize::from(UDP_PAYLOAD_BYTES))?;
        let number = |at: usize| Some(u16::from_be_bytes(*message.get(at..)?.first_chunk()?));
        let counts = [number(6)?, number(8)?, number(10)?];
        // A question has a type and a class. A record also has a TTL, and the length of its data.
        let start = name_end(&message, HEADER_BYTES)? + 4;
        let (mut at, mut ttls) = (start, Vec::new());
        while at < message.len() {
            let ttl = name_end(&message, at)? + 4;
            ttls.push(u16::try_from(ttl - start).ok()?);
            at = ttl + TTL_AND_LENGTH_BYTES + usize::from(number(ttl + 4)?);
        }
        let (mut first, mut sets) = (0, Vec::new());
        for set in response.answers.chunk_by(is_same_address_set) {
            if set.len() > 1 {
                sets.push(first..first + set.len());
            }
            first += set.len();
        }
        let more_flags = message[3] & AUTHENTIC_DATA | response.metadata.response_code.low();
        Some(Self {
            more_flags,
            counts,
            bytes: message[start..].into(),
            ttls: ttls.into(),
            address_sets: sets.into(),
        })
    }

    /// The memory that it takes.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.ttls) + size_of_val(&*self.address_sets)
    }
}

/// Reads an uncompressed name whose text needs no escapes and has no upper case, and returns what follows it.
fn read_name<'a>(mut bytes: &'a [u8], text: &mut String) -> Option<&'a [u8]> {
    text.clear();
    while text.len() < NAME_BYTES_MAX {
        let (&length, rest) = bytes.split_first()?;
        if length == 0 {
            return (!text.is_empty()).then_some(rest);
        }
        let (label, rest) = rest.split_at_checked(length.into()).filter(|_| length < 64)?;
        if !label.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_')) {
            return None;
        }
        text.push_str(std::str::from_utf8(label).ok()?);
        text.push('.');
        bytes = rest;
    }
    None
}

/// The offset after the name at `at`.
fn name_end(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            length @ 1..64 => at += 1 + usize::from(length),
            _ => return Some(at + 2),
        }
    }
}

/// Whether EDNS options are one cookie (RFC 7873), as from dig and c-ares. This server ignores it.
fn is_cookie(options: &[u8]) -> bool {
    matches!(options, [0, 10, 0, length @ 8..=40, cookie @ ..] if usize::from(*length) == cookie.len())
}

/// Points into the question. A label has the same offset in the name's text as its length has in the name's bytes.
fn pointer(at: usize) -> [u8; 2] {
    (POINTER | (HEADER_BYTES + at) as u16).to_be_bytes()
}

fn write_record_start(name: [u8; 2], kind: RecordType, ttl: u32, length: usize, out: &mut Vec<u8>) {
    const CLASS_IN: [u8; 2] = [0, 1];
    out.extend_from_slice([name, u16::from(kind).to_be_bytes(), CLASS_IN].as_flattened());
    out.extend(ttl.to_be_bytes());
    out.extend((length as u16).to_be_bytes());
}
