//! Protobuf messages whose first field is the checksum: a `fixed32` with the highest field number.

use crate::checksummed::Mismatch;

const TAG: [u8; 5] = [0xfd, 0xff, 0xff, 0xff, 0x0f];

/// Puts the checksum before an encoded message.
#[must_use]
pub fn with_checksum(message: &[u8]) -> Vec<u8> {
    [&TAG[..], &crc32c::crc32c(message).to_le_bytes(), message].concat()
}

/// The encoded message in a file.
///
/// # Errors
/// It differs from its checksum, or the file is empty, which would decode as a message without fields.
pub fn verified(file: &[u8]) -> Result<&[u8], Mismatch> {
    // With a damaged tag, the checksum could be decoded as a part of the message.
    let is_tag = |start: &[u8; 5]| start.iter().zip(TAG).filter(|(found, tag)| **found != *tag).count() <= 1;
    match file.split_first_chunk().filter(|(start, _)| is_tag(start)) {
        Some((_, rest)) => match rest.split_first_chunk() {
            Some((stated, message)) if u32::from_le_bytes(*stated) == crc32c::crc32c(message) => Ok(message),
            _ => Err(Mismatch),
        },
        None if TAG.starts_with(file) => Err(Mismatch),
        None => Ok(file),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &[u8] = b"\x0a\x03web\x10\x7b";

    #[test]
    fn no_flipped_bit_and_no_cut_gives_another_message() {
        let intact = with_checksum(MESSAGE);
        assert_eq!(verified(&intact), Ok(MESSAGE));
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(verified(&damaged).ok().is_none_or(|message| message == MESSAGE), "bit {bit}");
            assert_eq!(verified(&intact[..bit / 8]), Err(Mismatch), "{} bytes", bit / 8);
        }
    }

    #[test]
    fn a_message_without_a_checksum_is_read_as_it_is() {
        assert_eq!(verified(MESSAGE), Ok(MESSAGE));
    }
}
