//! Peer message framing: a four-byte length, then the message. A zero length is a probe, which the receiver echoes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::member::{MessageError, PeerMessage};

/// Largest message that is read, in bytes: an append carries half a megabyte, or one entry, which is bounded by the
/// largest record of the log.
const MESSAGE_MAX_BYTES: usize = crate::config::MAX_RECORD_BYTES + (1 << 20);
/// The size of the length prefix.
const HEAD_BYTES: usize = 4;
/// The size of the read buffer, in bytes.
const READ_BYTES: usize = 64 << 10;
/// The buffer grows when it has less free space than this, in bytes.
const READ_BYTES_MIN: usize = 4 << 10;

/// A probe, and its answer.
pub(super) const PROBE: [u8; HEAD_BYTES] = [0; HEAD_BYTES];

/// Appends a framed message, and returns its size.
pub(super) fn append(message: &PeerMessage, buffer: &mut BytesMut) -> usize {
    let length = message.encoded_len();
    buffer.reserve(HEAD_BYTES + length);
    buffer.put_u32(u32::try_from(length).expect("messages are bounded"));
    message.encode_raw(buffer);
    HEAD_BYTES + length
}

/// Encodes a framed message.
pub(crate) fn encode(message: &PeerMessage) -> Bytes {
    let mut frame = BytesMut::new();
    append(message, &mut frame);
    frame.freeze()
}

/// An invalid frame.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("invalid message length: {0} bytes")]
    TooLarge(usize),
    #[error(transparent)]
    Message(#[from] MessageError),
}

/// Splits a byte stream into messages.
#[derive(Default)]
pub(crate) struct Frames {
    buffer: BytesMut,
    probes: usize,
}

impl Frames {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The buffer to read into.
    pub(super) fn room(&mut self) -> &mut BytesMut {
        let begun = self.length().map_or(0, |length| HEAD_BYTES + length);
        let missing = begun.saturating_sub(self.buffer.len());
        if self.buffer.capacity() - self.buffer.len() < missing.max(READ_BYTES_MIN) {
            self.buffer.reserve(missing.max(READ_BYTES));
        }
        &mut self.buffer
    }

    /// The length of the next message, if its prefix has arrived.
    fn length(&self) -> Option<usize> {
        Some(self.buffer.get(..HEAD_BYTES)?.get_u32() as usize)
    }

    /// Returns the next complete message and its size.
    ///
    /// # Errors
    /// The frame is too large or malformed. The stream must then be closed.
    pub(crate) fn next(&mut self) -> Result<Option<(PeerMessage, usize)>, FrameError> {
        while let Some(length) = self.length() {
            if length > MESSAGE_MAX_BYTES {
                return Err(FrameError::TooLarge(length));
            }
            if self.buffer.len() < HEAD_BYTES + length {
                return Ok(None);
            }
            self.buffer.advance(HEAD_BYTES);
            if length > 0 {
                let message = self.buffer.split_to(length).freeze();
                return Ok(Some((PeerMessage::decode(message)?, length)));
            }
            self.probes += 1;
        }
        Ok(None)
    }

    /// Returns the number of probes since the last call.
    pub(super) fn take_probes(&mut self) -> usize {
        std::mem::take(&mut self.probes)
    }

    /// What follows the messages found so far.
    pub(crate) fn rest(self) -> Bytes {
        self.buffer.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_frames_are_buffered_and_oversized_frames_refused() {
        let mut frames = Frames::default();
        frames.push(&[0, 0]);
        assert_eq!(frames.next(), Ok(None));
        frames.push(&[0, 3, 1]);
        assert_eq!(frames.next(), Ok(None));
        frames.push(&[2, 3]);
        assert!(frames.next().is_err(), "not a message");
        let mut frames = Frames::default();
        frames.push(&u32::MAX.to_be_bytes());
        assert!(frames.next().is_err());
    }

    #[test]
    fn probes_are_counted_between_messages() {
        let message = PeerMessage::new(
            1,
            2,
            crate::member::wire::Body::KeepAlive(crate::member::wire::PeerLeaseRequest {
                sequence: 3,
                lease: 4,
            }),
        );
        let mut frames = Frames::default();
        for piece in [&PROBE[..], &encode(&message), &PROBE, &PROBE[..2]] {
            frames.push(piece);
        }
        assert_eq!(frames.next().map(|found| found.map(|(message, _)| message)), Ok(Some(message)));
        assert_eq!(frames.next(), Ok(None));
        assert_eq!((frames.take_probes(), frames.take_probes()), (2, 0));
    }

    /// The buffer grows to the full size of a partial message, so that it is not copied repeatedly.
    #[test]
    fn read_buffer_grows_to_the_announced_frame_size() {
        let mut frames = Frames::default();
        assert!(frames.room().capacity() >= READ_BYTES);
        frames.push(&(1u32 << 20).to_be_bytes());
        assert!(frames.room().capacity() >= 1 << 20);
    }
}
