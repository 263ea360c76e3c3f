//! SQLite's integers and its record format: a header of column types, followed by the columns' content.

/// A column of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column<'a> {
    /// `NULL`.
    Null,
    /// An integer of any width.
    Integer(i64),
    /// A floating-point number, which is not decoded.
    Real,
    /// Text or a blob.
    Bytes(&'a [u8]),
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Takes a variable-length integer from the front: up to eight bytes of seven bits, then one of eight.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        value = (value << 7) | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some((value << 8) | u64::from(*bytes.split_off_first()?))
}

/// Decodes a record, which its columns must fill exactly.
pub(super) fn columns(record: &[u8]) -> Option<Vec<Column<'_>>> {
    let mut rest = record;
    let header_bytes = usize::try_from(varint(&mut rest)?).ok()?;
    let mut types = record.get(record.len() - rest.len()..header_bytes)?;
    let mut content = &record[header_bytes..];
    let mut columns = Vec::new();
    while !types.is_empty() {
        columns.push(match usize::try_from(varint(&mut types)?).ok()? {
            0 => Column::Null,
            length @ 1..=4 => integer(content.split_off(..length)?),
            5 => integer(content.split_off(..6)?),
            6 => integer(content.split_off(..8)?),
            7 => content.split_off(..8).map(|_| Column::Real)?,
            8 => Column::Integer(0),
            9 => Column::Integer(1),
            10 | 11 => return None,
            code => Column::Bytes(content.split_off(..(code - 12) / 2)?),
        });
    }
    content.is_empty().then_some(columns)
}

/// A big-endian integer in two's complement.
fn integer(bytes: &[u8]) -> Column<'static> {
    let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) { -1 } else { 0 };
    Column::Integer(bytes.iter().fold(sign, |value, byte| (value << 8) | i64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_have_up_to_nine_bytes() {
        assert_eq!(varint(&mut &[0x81, 0x00][..]), Some(128));
        assert_eq!(varint(&mut &[0xff; 9][..]), Some(u64::MAX));
        assert_eq!(varint(&mut &[0x81][..]), None);
    }

    #[test]
    fn columns_must_fill_the_record() {
        let record = [5, 0, 2, 9, 17, 0xff, 0xfe, b'h', b'i'];
        let expected = vec![Column::Null, Column::Integer(-2), Column::Integer(1), Column::Bytes(b"hi")];
        assert_eq!(columns(&record), Some(expected));
        assert_eq!(columns(&record[..8]), None);
        assert_eq!(columns(&[&record[..], &[0]].concat()), None);
        assert_eq!(columns(&[0]), None);
    }
}
