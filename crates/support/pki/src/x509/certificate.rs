//! Parses a certificate of version 1, 2 or 3 (RFC 5280, section 4.1).

use jiff::civil;

use super::extensions::Extensions;
use super::{AlternativeNames, X509Error};
use crate::der::{GENERALIZED_TIME, INTEGER, PRINTABLE_STRING, Reader, SEQUENCE, SET, UTC_TIME, UTF8_STRING};
use crate::key::{KeyError, PublicKey};

const VERSION: u8 = 0xa0;
const ISSUER_UNIQUE_ID: u8 = 0x81;
const SUBJECT_UNIQUE_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;

/// A parsed certificate. Nothing in it is trusted until [`Roots::verify`](super::Roots::verify) says so.
pub struct Certificate<'a> {
    /// Whom it names.
    pub subject: Name<'a>,
    /// Who issued it.
    pub issuer: Name<'a>,
    /// The start of its validity, in Unix seconds.
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// `None` for a type of key that is not supported.
    pub public_key: Option<PublicKey>,
    pub(super) der: &'a [u8],
    pub(super) spki: &'a [u8],
    pub(super) version: i64,
    pub(super) extensions: Extensions<'a>,
    pub(super) signed: Signed<'a>,
}

/// The three parts of a certificate or a CSR.
pub(super) struct Signed<'a> {
    /// A whole element.
    pub(super) body: &'a [u8],
    /// The content of the AlgorithmIdentifier.
    pub(super) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut outer = Reader(der);
        let mut parts = outer.nested(SEQUENCE)?;
        let (body, algorithm) = (parts.whole(SEQUENCE)?, parts.content(SEQUENCE)?);
        let signature = parts.bytes_of_bits()?;
        outer.is_empty().then_some(Self { body, algorithm, signature })
    }
}

impl<'a> Certificate<'a> {
    /// Parses one certificate in DER.
    ///
    /// # Errors
    /// It is malformed, or something follows it.
    pub fn parse(der: &'a [u8]) -> Result<Self, X509Error> {
        use X509Error::Malformed;
        let signed = Signed::parse(der).ok_or(Malformed("certificate"))?;
        let mut fields = Reader(signed.body).nested(SEQUENCE).ok_or(Malformed("certificate"))?;
        let version = version(&mut fields).ok_or(Malformed("version"))?;
        // It may be negative, as in OpenSSL, and in Go before 1.23 or with `x509negativeserial=1`.
        fields.integer(INTEGER).ok_or(Malformed("serial number"))?;
        if fields.content(SEQUENCE) != Some(signed.algorithm) || Reader(signed.algorithm).oid().is_none() {
            return Err(Malformed("signature algorithm identifier"));
        }
        let issuer = Name::read(&mut fields).ok_or(Malformed("issuer"))?;
        let mut validity = fields.nested(SEQUENCE).ok_or(Malformed("validity"))?;
        let (not_before, not_after) =
            time(&mut validity).zip(time(&mut validity)).ok_or(Malformed("validity"))?;
        let subject = Name::read(&mut fields).ok_or(Malformed("subject"))?;
        let spki = fields.whole(SEQUENCE).ok_or(Malformed("public key"))?;
        let public_key = match PublicKey::from_spki(spki) {
            Ok(key) => Some(key),
            Err(KeyError::UnsupportedType) => None,
            Err(error) => return Err(X509Error::Key(error)),
        };
        let extensions = match version {
            3 => Extensions::parse(extension_list(fields).ok_or(Malformed("extensions"))?)?,
            _ => Extensions::default(),
        };
        Ok(Self {
            subject,
            issuer,
            not_before,
            not_after,
            public_key,
            der,
            spki,
            version,
            extensions,
            signed,
        })
    }

    /// Parses certificates that follow each other.
    ///
    /// # Errors
    /// One is malformed.
    pub fn parse_all(der: &'a [u8]) -> Result<Vec<Self>, X509Error> {
        let (mut rest, mut all) = (Reader(der), Vec::new());
        while !rest.is_empty() {
            all.push(Self::parse(rest.whole(SEQUENCE).ok_or(X509Error::Malformed("certificate"))?)?);
        }
        Ok(all)
    }

    /// Whether its basic constraints make it a CA.
    pub fn is_ca(&self) -> bool {
        self.extensions.is_ca == Some(true)
    }

    /// Its subject alternative names.
    pub fn names(&self) -> &AlternativeNames<'a> {
        &self.extensions.names
    }
}

fn version(fields: &mut Reader<'_>) -> Option<i64> {
    let encoded = if fields.has(VERSION) { fields.nested(VERSION)?.small(INTEGER)? } else { 0 };
    (0..=2).contains(&encoded).then(|| encoded + 1)
}

fn extension_list(mut fields: Reader<'_>) -> Option<Reader<'_>> {
    fields.optional(ISSUER_UNIQUE_ID)?;
    fields.optional(SUBJECT_UNIQUE_ID)?;
    if fields.has(EXTENSIONS) { fields.nested(EXTENSIONS)?.nested(SEQUENCE) } else { Some(Reader(&[])) }
}

/// Unix seconds. Like Go, this takes an offset from UTC, and a UTCTime without seconds.
fn time(fields: &mut Reader<'_>) -> Option<i64> {
    let (tag, text) = fields.any()?;
    let (digits, zone) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let offset = match zone {
        [b'Z'] => 0,
        [sign @ (b'+' | b'-'), rest @ ..] => match pairs(rest)?[..] {
            [hours @ 0..=24, minutes @ 0..=59] => {
                (i64::from(hours) * 60 + i64::from(minutes)) * if *sign == b'+' { 60 } else { -60 }
            }
            _ => return None,
        },
        _ => return None,
    };
    let mut parts = pairs(digits)?;
    match (tag, parts.len()) {
        (UTC_TIME, 5 | 6) => {
            let century = if parts[0] < 50 { 20 } else { 19 };
            parts.insert(0, century);
            parts.resize(7, 0);
        }
        (GENERALIZED_TIME, 7) => {}
        _ => return None,
    }
    let year = i16::from(parts[0]) * 100 + i16::from(parts[1]);
    let at = civil::DateTime::new(year, parts[2], parts[3], parts[4], parts[5], parts[6], 0).ok()?;
    Some(at.duration_since(civil::datetime(1970, 1, 1, 0, 0, 0, 0)).as_secs() - offset)
}

/// Numbers of two digits each.
fn pairs(digits: &[u8]) -> Option<Vec<i8>> {
    let pair = |pair: &[u8]| match *pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => i8::try_from((tens - b'0') * 10 + (ones - b'0')).ok(),
        _ => None,
    };
    digits.chunks(2).map(pair).collect()
}

/// A distinguished name.
pub struct Name<'a> {
    /// Its encoding, by which names are compared.
    pub der: &'a [u8],
    attributes: Vec<(&'a [u8], String)>,
}

impl<'a> Name<'a> {
    fn read(fields: &mut Reader<'a>) -> Option<Self> {
        let der = fields.whole(SEQUENCE)?;
        let (mut sets, mut attributes) = (Reader(der).nested(SEQUENCE)?, Vec::new());
        while !sets.is_empty() {
            let mut set = sets.nested(SET)?;
            while !set.is_empty() {
                let mut attribute = set.nested(SEQUENCE)?;
                let oid = attribute.oid()?;
                let (tag, value) = attribute.any()?;
                attributes.push((oid, text(tag, value)?));
            }
        }
        Some(Self { der, attributes })
    }

    /// The values of the attribute with this encoded object identifier, in order.
    pub fn values(&self, oid: &[u8]) -> Vec<&str> {
        self.attributes.iter().filter(|(found, _)| *found == oid).map(|(_, value)| value.as_str()).collect()
    }

    /// The common name, or an empty string. Of several, Go keeps the last, so that is the one that signers check.
    pub fn common_name(&self) -> &str {
        self.values(&[0x55, 0x04, 0x03]).pop().unwrap_or_default()
    }

    /// The organizations.
    pub fn organizations(&self) -> Vec<&str> {
        self.values(&[0x55, 0x04, 0x0a])
    }
}

fn text(tag: u8, value: &[u8]) -> Option<String> {
    const NUMERIC_STRING: u8 = 0x12;
    const T61_STRING: u8 = 0x14;
    const IA5_STRING: u8 = 0x16;
    const BMP_STRING: u8 = 0x1e;
    let is_valid = match tag {
        UTF8_STRING => true,
        IA5_STRING => value.is_ascii(),
        NUMERIC_STRING => value.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // Asterisks and ampersands are not allowed, but common.
        PRINTABLE_STRING => {
            value.iter().all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        // Read as Latin-1.
        T61_STRING => return Some(value.iter().copied().map(char::from).collect()),
        BMP_STRING => {
            let value = value.strip_suffix(b"\0\0").unwrap_or(value);
            let character = |pair: &[u8]| {
                let point = u16::from_be_bytes(pair.try_into().ok()?);
                char::from_u32(point.into()).filter(|_| !matches!(point, 0xfdd0..=0xfdef | 0xfffe..))
            };
            return value.chunks(2).map(character).collect();
        }
        _ => false,
    };
    std::str::from_utf8(value).ok().filter(|_| is_valid).map(str::to_owned)
}
