//! Scalars that JSON encodes as formatted strings: quantities, times and bytes.
//!
//! Error texts are those of upstream's unmarshallers, since clients show them.
//!
//! A quantity is always stored in its canonical spelling, where upstream keeps some spellings as they were sent, such
//! as `1.100` and `+1`. Unlike upstream, a time with a one-digit hour is refused, since the time library cannot parse
//! it.

use crate::Value;
use crate::quantity::Quantity;
use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};

/// Go ignores the unused bits of the last character.
const WITH_SPARE_BITS: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Text that is not a value of its format.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Quantity(#[from] <Quantity as std::str::FromStr>::Err),
    #[error("illegal base64 data at input byte {offset}")]
    Base64 { offset: usize },
    #[error("parsing time {text:?} as {layout:?}: cannot parse {part:?} as \"2006\"")]
    Time { text: String, layout: &'static str, part: String },
}

/// Canonical form of a quantity.
pub(crate) fn quantity(text: &str) -> Result<Value, Error> {
    Ok(Value::from(text.trim().parse::<Quantity>()?.to_string()))
}

/// Canonical form of base64 text.
pub(crate) fn bytes(text: &str) -> Result<Value, Error> {
    // Upstream's decoder skips line breaks.
    let joined: std::borrow::Cow<'_, str> = match text.contains(['\n', '\r']) {
        true => text.replace(['\n', '\r'], "").into(),
        false => text.into(),
    };
    match STANDARD.decode(joined.as_bytes()) {
        Ok(_) => Ok(Value::from(joined)),
        Err(base64::DecodeError::InvalidLastSymbol(at, _)) => match WITH_SPARE_BITS.decode(joined.as_bytes())
        {
            Ok(bytes) => Ok(Value::from(to_base64(&bytes))),
            Err(_) => Err(Error::Base64 { offset: at }),
        },
        Err(base64::DecodeError::InvalidByte(at, _)) => Err(Error::Base64 { offset: at }),
        Err(_) => Err(Error::Base64 { offset: joined.len() - joined.len() % 4 }),
    }
}

/// Bytes of canonical base64 text; anything else is empty.
pub(crate) fn from_base64(text: &str) -> Vec<u8> {
    STANDARD.decode(text).unwrap_or_default()
}

/// Base64 text of bytes.
pub(crate) fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Canonical form of a time with seconds; the zero time is null.
pub(crate) fn time(text: &str) -> Result<Value, Error> {
    if is_canonical_time(text) {
        return Ok(if text == ZERO_TIME { Value::Null } else { Value::from(text) });
    }
    let (seconds, _) = parts(parse_time(text, "2006-01-02T15:04:05Z07:00")?);
    Ok(format_time(seconds))
}

/// Canonical form of a time with microseconds; the zero time is null.
pub(crate) fn micro_time(text: &str) -> Result<Value, Error> {
    let (seconds, nanos) = parts(parse_time(text, "2006-01-02T15:04:05.000000Z07:00")?);
    Ok(format_micro_time(seconds, nanos))
}

const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Seconds of [`ZERO_TIME`].
pub(crate) const ZERO_TIME_SECONDS: i64 = -62_135_596_800;

fn is_canonical_time(text: &str) -> bool {
    let bytes = text.as_bytes();
    let shape = b"0000-00-00T00:00:00Z";
    let fits = |(byte, wanted): (&u8, &u8)| {
        if *wanted == b'0' { byte.is_ascii_digit() } else { byte == wanted }
    };
    bytes.len() == shape.len()
        && bytes.iter().zip(shape).all(fits)
        && ("01"..="12").contains(&&text[5..7])
        && ("01"..="28").contains(&&text[8..10])
        && ("00"..="23").contains(&&text[11..13])
        && ("00"..="59").contains(&&text[14..16])
        && ("00"..="59").contains(&&text[17..19])
}

fn parse_time(text: &str, layout: &'static str) -> Result<jiff::Timestamp, Error> {
    let bytes = text.as_bytes();
    let shaped =
        bytes.len() >= 20 && bytes[10] == b'T' && bytes[4] == b'-' && bytes[13] == b':' && bytes[16] == b':';
    let parsed = if shaped { crate::duration::parse_time(text) } else { None };
    parsed.ok_or_else(|| {
        let part = &text[text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len()..];
        Error::Time { text: text.to_owned(), layout, part: part.to_owned() }
    })
}

/// A time by its seconds since 1970; null for the zero time.
pub(crate) fn format_time(seconds: i64) -> Value {
    match jiff::Timestamp::from_second(seconds.min(jiff::Timestamp::MAX.as_second())) {
        Ok(timestamp) if seconds != ZERO_TIME_SECONDS => Value::from(timestamp.to_string()),
        _ => Value::Null,
    }
}

/// A time with microseconds; null for the zero time.
pub(crate) fn format_micro_time(seconds: i64, nanos: i32) -> Value {
    match jiff::Timestamp::new(seconds.min(jiff::Timestamp::MAX.as_second()), nanos) {
        Ok(timestamp) if seconds != ZERO_TIME_SECONDS => {
            Value::from(timestamp.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string())
        }
        _ => Value::Null,
    }
}

/// Seconds and nanoseconds of a canonical time.
pub(crate) fn time_parts(text: &str) -> Option<(i64, i32)> {
    text.parse().ok().map(parts)
}

/// As in Go and protobuf, the nanoseconds are not negative before 1970 either.
fn parts(timestamp: jiff::Timestamp) -> (i64, i32) {
    match (timestamp.as_second(), timestamp.subsec_nanosecond()) {
        (seconds, nanos @ ..0) => (seconds - 1, nanos + 1_000_000_000),
        parts => parts,
    }
}
