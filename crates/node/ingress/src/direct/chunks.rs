//! Decodes chunked bodies (RFC 9112, section 7.1). Extensions and trailers are dropped.

/// Size limit of chunk extensions and trailers.
const EXTRA_BYTES_MAX: usize = 16 * 1024;

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    /// The size so far, and its digits.
    Size(u64, u8),
    Extension(u64),
    SizeEnd(u64),
    Data(u64),
    DataReturn,
    DataEnd,
    /// In the trailers; holds whether this is the start of a line.
    Trailer(bool),
    /// After a carriage return in the trailers; holds whether the line was empty.
    TrailerEnd(bool),
    Done,
}

/// A decoder for a chunked body.
#[derive(Debug)]
pub(super) struct Chunks {
    state: State,
    extra: usize,
}

/// The chunked encoding is malformed.
#[derive(Debug, PartialEq)]
pub(super) struct InvalidChunk;

impl Chunks {
    pub(super) fn new() -> Self {
        Self { state: State::Size(0, 0), extra: 0 }
    }

    pub(super) fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Consumes `input` up to the next data and returns it. `None` when the input is exhausted or the body is complete.
    pub(super) fn next<'b>(&mut self, input: &mut &'b [u8]) -> Result<Option<&'b [u8]>, InvalidChunk> {
        while self.state != State::Done {
            if let State::Data(left) = self.state {
                let count = input.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                if count == 0 {
                    return Ok(None);
                }
                let (data, rest) = input.split_at(count);
                *input = rest;
                let left = left - count as u64;
                self.state = if left == 0 { State::DataReturn } else { State::Data(left) };
                return Ok(Some(data));
            }
            let Some((byte, rest)) = input.split_first() else { return Ok(None) };
            *input = rest;
            self.state = self.after(*byte).ok_or(InvalidChunk)?;
        }
        Ok(None)
    }

    fn after(&mut self, byte: u8) -> Option<State> {
        let extra = |chunks: &mut Self, state| {
            chunks.extra += 1;
            (chunks.extra <= EXTRA_BYTES_MAX && byte != b'\n').then_some(state)
        };
        match (self.state, byte) {
            (State::Size(size, digits @ 0..16), b'0'..=b'9' | b'a'..=b'f' | b'A'..=b'F') => {
                let digit = char::from(byte).to_digit(16)?;
                Some(State::Size(size << 4 | u64::from(digit), digits + 1))
            }
            (State::Size(size, 1..), b'\r') => Some(State::SizeEnd(size)),
            (State::Size(size, 1..), b';' | b' ' | b'\t') => Some(State::Extension(size)),
            (State::Extension(size), b'\r') => Some(State::SizeEnd(size)),
            (State::Extension(_), _) => extra(self, self.state),
            (State::SizeEnd(0), b'\n') => Some(State::Trailer(true)),
            (State::SizeEnd(size), b'\n') => Some(State::Data(size)),
            (State::DataReturn, b'\r') => Some(State::DataEnd),
            (State::DataEnd, b'\n') => Some(State::Size(0, 0)),
            (State::Trailer(begins), b'\r') => Some(State::TrailerEnd(begins)),
            (State::Trailer(_), _) => extra(self, State::Trailer(false)),
            (State::TrailerEnd(true), b'\n') => Some(State::Done),
            (State::TrailerEnd(false), b'\n') => Some(State::Trailer(true)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a body that arrives `step` bytes at a time. `None` if it is malformed.
    fn read(body: &str, step: usize) -> Option<(String, bool)> {
        let (mut chunks, mut data) = (Chunks::new(), Vec::new());
        for mut piece in body.as_bytes().chunks(step) {
            while let Some(found) = chunks.next(&mut piece).ok()? {
                data.extend_from_slice(found);
            }
        }
        Some((String::from_utf8(data).unwrap(), chunks.is_done()))
    }

    #[test]
    fn chunked_bodies_decode_the_same_however_they_are_split() {
        for (body, want) in [
            ("0\r\n\r\n", Some(("", true))),
            ("3\r\nabc\r\n0\r\n\r\n", Some(("abc", true))),
            (
                "3\r\nabc\r\nA;x=\"y\"\r\n0123456789\r\n00\r\nx: y\r\nz: \r\n\r\n",
                Some(("abc0123456789", true)),
            ),
            ("3\r\nabc\r\n", Some(("abc", false))),
            ("5\r\nab", Some(("ab", false))),
            ("0\r\nx: y\r\n", Some(("", false))),
            ("\r\n", None),
            ("zz\r\n", None),
            ("-1\r\n", None),
            ("3\nabc\r\n", None),
            ("3\r\nabcd\r\n", None),
            ("3;a\nb\r\nabc\r\n", None),
            ("00000000000000001\r\na\r\n", None),
        ] {
            for step in [1, 2, 3, 100] {
                let got = read(body, step);
                assert_eq!(got.as_ref().map(|(text, done)| (&text[..], *done)), want, "{body:?} by {step}");
            }
        }
        assert_eq!(read(&format!("0\r\nx: {}\r\n\r\n", "y".repeat(EXTRA_BYTES_MAX)), 100), None);
    }

    #[test]
    fn bytes_after_a_chunked_body_are_not_consumed() {
        let (mut chunks, mut input) = (Chunks::new(), &b"0\r\n\r\nHTTP/1.1"[..]);
        assert_eq!((chunks.next(&mut input), input), (Ok(None), &b"HTTP/1.1"[..]));
    }
}
